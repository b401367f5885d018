/** A generated application on the machine: its containers, and the traffic that they can have. */
import { ComposeFolder } from '../docker/compose-folder.ts'
import { EngineError, hostAddress } from '../engine.ts'
import { ports } from '../history/station.ts'
import type { Random } from '../random.ts'
import type { Application, Service } from './application.ts'
import {
  Client,
  chooseTraffic,
  externalProbes,
  lookupProbe,
  type Probe,
  portText,
  reaches,
  type Traffic,
} from './probe.ts'
import { createResolver, privateName, type RoundTripWorld } from './world.ts'

interface Listed {
  readonly Id: string
  readonly Labels: Readonly<Record<string, string>>
}

const titleOf = ({ project, name }: Service) => `${project}/${name}`

export class Deployment {
  readonly #world: RoundTripWorld
  readonly #application: Application
  readonly #services: readonly Service[]
  readonly #clients = new Map<Service, Client>()
  readonly #resolver = createResolver(privateName)

  constructor(world: RoundTripWorld, application: Application) {
    const { services, shared } = application
    this.#world = world
    this.#application = application
    this.#services = [...services, ...(shared ? [shared.neighbor] : [])]
  }

  /** Returns the folder of a project. */
  folderOf(project: string): ComposeFolder {
    const { compose, isPlugin } = this.#application
    return new ComposeFolder(this.#world.engine, project, compose, isPlugin)
  }

  /** Opens the sockets of one replica of each service while `work` runs. The jobs run for that time. */
  async attached<Result>(
    folder: ComposeFolder,
    replica: 'first' | 'last',
    work: () => Promise<Result>,
  ): Promise<Result> {
    const jobs = this.#services.filter(({ isJob }) => isJob)
    try {
      for (const { name } of jobs) await folder.compose(`run -d ${name}`)
      const containers = await this.#containers()
      const numberOf = ({ Labels }: Listed) => Number(Labels['com.docker.compose.container-number'])
      for (const service of this.#services) {
        const id = containers
          .filter(({ Labels }) => Labels['com.docker.compose.project'] === service.project)
          .filter(({ Labels }) => Labels['com.docker.compose.service'] === service.name)
          .sort((a, b) => numberOf(a) - numberOf(b))
          .at(replica === 'first' ? 0 : -1)?.Id
        if (id === undefined) throw new EngineError(`${titleOf(service)} has no container`)
        const client = new Client(id, await this.#world.engine.namespaceOf(id))
        this.#clients.set(service, client)
        client.serve('0.0.0.0')
        if (service.address) await this.#resolver.listen(service.address, 53, client.namespace)
      }
      return await work()
    } finally {
      this.#resolver.close()
      for (const [{ isJob }, client] of this.#clients) {
        client.close()
        if (isJob) await this.#world.engine.mustDocker('rm', '-f', client.id)
      }
      this.#clients.clear()
    }
  }

  /** `unused` must pass although it is not observed. `denied` is the part of `used` that the neighbor's list denies. */
  chooseTraffic(random: Random): Traffic & Record<'unused' | 'denied', readonly Probe[]> {
    const { services, shared } = this.#application
    const external = (service: Service) =>
      service.networks.every(({ isInternal }) => isInternal)
        ? []
        : externalProbes(titleOf(service), () => this.#clientOf(service))
    const published = services.flatMap((service) => this.#publishedProbes(service))
    const all = [
      ...services.flatMap(external),
      ...published,
      ...this.#services.flatMap((from) =>
        this.#services.flatMap((to) => this.#peerProbes(from, to)),
      ),
    ]
    const always = [
      ...services
        .filter(({ dns }) => dns !== undefined)
        .map((service) =>
          lookupProbe(titleOf(service), () => this.#clientOf(service), privateName),
        ),
      ...(shared && !shared.isLocked ? chooseTraffic(random, external(shared.neighbor)).used : []),
    ]
    const { used, others } = chooseTraffic(random, all, always)
    const isPublished = (probe: Probe) => published.includes(probe)
    // A published port stays open to all clients, so only a client's own list denies it.
    const open = services.flatMap((to) =>
      shared && !shared.isLocked && to.published
        ? `${titleOf(shared.neighbor)} to ${titleOf(to)}:80/tcp`
        : [],
    )
    return {
      used,
      unused: published.filter((probe) => !used.includes(probe)),
      denied: used.filter(
        ({ title }) => shared?.isLocked && title.startsWith(`${titleOf(shared.neighbor)} `),
      ),
      others: others.filter((probe) => !isPublished(probe) && !open.includes(probe.needs[0] ?? '')),
    }
  }

  /** Removes everything without Compose, which may have rejected the files. */
  async remove(): Promise<void> {
    const { engine } = this.#world
    const ids = (await this.#containers()).map(({ Id }) => Id)
    if (ids.length > 0) await engine.mustDocker('rm', '-f', ...ids)
    const own = this.#services.flatMap(({ networks }) => networks.map(({ name }) => name))
    const existing = await engine.askDocker<{ Name: string }[]>('/networks')
    const names = existing.map(({ Name }) => Name).filter((name) => own.includes(name))
    if (names.length > 0) await engine.mustDocker('network', 'rm', ...names)
  }

  async #containers(): Promise<readonly Listed[]> {
    const all = await this.#world.engine.askDocker<Listed[]>('/containers/json?all=1')
    return all.filter(({ Labels }) =>
      this.#services.some(({ project }) => project === Labels['com.docker.compose.project']),
    )
  }

  #clientOf(service: Service): Client {
    const client = this.#clients.get(service)
    if (client === undefined) throw new EngineError(`${titleOf(service)} is not attached`)
    return client
  }

  #peerProbes(from: Service, to: Service): readonly Probe[] {
    const common =
      from === to || to.isJob
        ? []
        : from.networks.filter((network) => to.networks.includes(network))
    return common.flatMap(({ name }) =>
      ports.map((port): Probe => {
        const need = `${titleOf(from)} to ${titleOf(to)}:${portText(port)}`
        const passes = async (withinMs: number) => {
          const address = await this.#world.engine.address(this.#clientOf(to).id, name)
          return reaches(this.#clientOf(from), address, port, withinMs)
        }
        return { title: `${need} on ${name}`, needs: [need], passes }
      }),
    )
  }

  #publishedProbes(service: Service): readonly Probe[] {
    const { host, outside } = this.#world
    if (service.published === undefined) return []
    const port = { number: service.published, protocol: 'tcp' } as const
    const probe = (clients: string, passes: Probe['passes']) => {
      const title = `${clients} to the published port of ${titleOf(service)}`
      return { title, needs: [title], passes }
    }
    // The public clients of the repetition are new ones.
    let visitors = 0
    return [
      probe('the host', (withinMs) => reaches(host, hostAddress, port, withinMs)),
      probe('the LAN', (withinMs) => reaches(outside, hostAddress, port, withinMs, '10.38.0.9')),
      probe('the public', async (withinMs) => {
        const visit = () => reaches(outside, hostAddress, port, withinMs, `44.1.9.${++visitors}`)
        return (await Promise.all(Array.from({ length: 24 }, visit))).every(Boolean)
      }),
    ]
  }
}
