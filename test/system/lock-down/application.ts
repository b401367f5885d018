/** A Compose application on a test machine, as Docker sees it. */
import type { ComposeFolder } from '../../lab/docker/compose-folder.ts'
import type { RoundTripWorld } from '../../lab/round-trip/world.ts'

export class Application {
  readonly world: RoundTripWorld
  readonly folder: ComposeFolder
  readonly project: string

  constructor(world: RoundTripWorld, folder: ComposeFolder, project: string) {
    this.world = world
    this.folder = folder
    this.project = project
  }

  /** Returns the containers of the project, sorted by their services. */
  async containers() {
    const all = await this.world.engine.askDocker<Listed[]>('/containers/json?all=1')
    return all
      .filter(({ Labels }) => Labels['com.docker.compose.project'] === this.project)
      .map(({ Id, Labels, State, Mounts }) => ({
        id: Id,
        service: Labels['com.docker.compose.service'] ?? '',
        isRunning: State === 'running',
        labels: Labels,
        volumes: Mounts.flatMap(({ Name }) => Name ?? []).sort(),
      }))
      .sort((a, b) => `${a.service} ${a.volumes}`.localeCompare(`${b.service} ${b.volumes}`))
  }

  /** Returns what every command must keep. */
  async shape() {
    return (await this.containers()).map(({ id, labels, ...kept }) => kept)
  }

  async ids(): Promise<readonly string[]> {
    return (await this.containers()).map(({ id }) => id)
  }

  async exec(service: string, ...command: string[]) {
    const container = (await this.containers()).find((one) => one.service === service)
    return this.world.engine.exec(container?.id ?? service, ...command)
  }

  /** Returns whether a server greets a service. */
  async reaches(service: string, host: string, port = 80): Promise<boolean> {
    const { stdout } = await this.exec(
      service,
      'sh',
      '-c',
      `sleep 1 | timeout 3 nc ${host} ${port} | head -c 1`,
    )
    return stdout !== ''
  }

  async driver(key = 'default'): Promise<string> {
    return (
      await this.world.engine.askDocker<{ Driver: string }>(`/networks/${this.project}_${key}`)
    ).Driver
  }

  async remove(): Promise<void> {
    const ids = await this.ids()
    if (ids.length > 0) await this.world.engine.docker('rm', '-fv', ...ids)
    await this.world.engine.docker('network', 'prune', '-f')
  }
}

interface Listed {
  readonly Id: string
  readonly State: string
  readonly Labels: Readonly<Record<string, string>>
  readonly Mounts: readonly { readonly Name?: string }[]
}
