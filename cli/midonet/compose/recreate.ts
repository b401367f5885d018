/** The recreation of a project's containers, which keeps their anonymous volumes, their number and their state. */
import { policyOptionNames } from '../../../names/option-names.ts'
import { groupBy } from '../../../topology/group-by.ts'
import { directions } from '../../../topology/policy/entry.ts'
import type { Client } from '../../client.ts'
import { CliError } from '../../error.ts'
import { CommandError } from '../error.ts'
import { type Config, labelOf, ownersOf, usedNetworks } from './config.ts'
import { isMidonet } from './coverage.ts'
import { isStarted, type Network, serviceOf } from './docker.ts'
import type { FileList } from './file-list.ts'
import type { Project } from './project.ts'

/** A state of the files on the disk. */
export interface State {
  readonly list: FileList
  readonly config: Config
}

/** Returns the networks that have another driver than in some files. `up` would keep them. */
export function findMoving(
  project: Project,
  config: Config,
  existing: readonly Network[],
): readonly Network[] {
  const own = usedNetworks(config, project.name).filter(({ external }) => !external)
  return existing.filter(({ Name, Driver }) =>
    own.some(({ name, driver }) => name === Name && isMidonet(driver) !== isMidonet(Driver)),
  )
}

/** Lets the services that lose a list start without it. */
export async function release(
  client: Client,
  project: string,
  from: Config,
  to: Config,
): Promise<void> {
  const keys = directions.map((direction) => policyOptionNames[direction])
  const losing = Object.keys(from.services).filter((name) =>
    keys.some(
      (key) =>
        labelOf(from.services[name], key) !== undefined &&
        labelOf(to.services[name], key) === undefined,
    ),
  )
  const releaseOne = (service: string) =>
    client.call('POST', '/policy/release', { project, service }).catch((error) => {
      // The agent has no record of a service that has never had a container.
      if (!(error instanceof CliError) || error.cause !== 'NOT_FOUND') throw error
    })
  await Promise.all(losing.map(releaseOne))
}

/**
 * Recreates some services. `down` would orphan their anonymous volumes, so only the networks are removed. All are
 * created before any is started, so that a failed start leaves no service with two containers.
 */
export async function recreate(
  project: Project,
  { list, config }: State,
  services: readonly string[],
  signal?: AbortSignal,
): Promise<void> {
  const { compose, docker, containers } = project
  const moving = findMoving(project, config, await docker.networks())
  const replicas = groupBy(containers, serviceOf)
  const up = (names: readonly string[], ...flags: readonly string[]) => [
    ...[
      'up',
      '--no-deps',
      '--no-build',
      ...(compose.isFirstGeneration ? [] : ['--pull', 'never']),
      ...flags,
    ],
    ...names.flatMap((name) => ['--scale', `${name}=${replicas.get(name)?.length}`]),
    ...names,
  ]
  if (services.length > 0) await compose.run({ list }, ['stop', ...services])
  for (const network of moving) await docker.removeNetwork(network)
  const hasRun = (name: string) => replicas.get(name)?.some(isStarted) === true
  for (const round of roundsOf(project, config, services)) {
    await compose.run({ list }, up(round, '--no-start', '--force-recreate'))
    const started = round.filter(hasRun)
    if (started.length > 0)
      await compose.run({ list }, up(started, '--detach', '--no-recreate'), { signal })
  }
}

/** Compose 1 puts a sidecar on Docker's bridge if its owner is not running when it is created. */
function roundsOf(
  project: Project,
  config: Config,
  services: readonly string[],
): readonly (readonly string[])[] {
  if (services.length === 0) return []
  const waits = (name: string) =>
    project.compose.isFirstGeneration &&
    ownersOf(config.services[name]).some((owner) => services.includes(owner))
  return [
    services.filter((name) => !waits(name)),
    ...roundsOf(project, config, services.filter(waits)),
  ]
}

/** Rejects a recreation that `roundsOf` cannot make safe. @throws CommandError */
export function checkSidecars(
  { compose, config, containers }: Project,
  services: readonly string[],
): void {
  const isStopped = (owner: string) =>
    !containers.some((one) => serviceOf(one) === owner && isStarted(one))
  for (const name of compose.isFirstGeneration ? services : []) {
    const owner = ownersOf(config.services[name]).find(isStopped)
    if (owner !== undefined)
      throw new CommandError(
        `Compose 1 can recreate ${name} only while ${owner} runs; start that service`,
      )
  }
}
