/** The steps of a change: its announcement, the files, the containers, and the rollback after a failure. */
import { isDeepStrictEqual } from 'node:util'
import { join as shellLine } from 'shlex'
import type { ContainerSummary } from '../../../api/inspect-view.ts'
import { errorMessage } from '../../../values/error.ts'
import type { Client } from '../../client.ts'
import { CommandError } from '../error.ts'
import type { Change } from './change.ts'
import { withSidecars } from './config.ts'
import type { Coverage } from './coverage.ts'
import { type ConsentOptions, consents, counted, describeChange, say } from './dialog.ts'
import { isOn, nameOf, serviceOf } from './docker.ts'
import { findOutdated } from './pending.ts'
import { type Project, projectsBeside } from './project.ts'
import { checkSidecars, findMoving, recreate, release } from './recreate.ts'
import { checkUnshared } from './shared-network.ts'
import { readText, shown, type Texts, writeText } from './user-file.ts'
import { verify } from './verify.ts'

/** A command at work. */
export interface Session {
  readonly client: Client
  readonly project: Project
  readonly options: ConsentOptions
}

const signals: readonly NodeJS.Signals[] = ['SIGHUP', 'SIGINT', 'SIGTERM']

/** Returns the hosts of a project if it also runs on others. This command cannot deploy there. */
export async function findHosts({ client, project }: Session): Promise<readonly string[]> {
  const all = (await client.call('GET', '/containers?all=true')) as readonly ContainerSummary[]
  const own = all.filter((one) => one.project === project.name)
  const hosts = [...new Set(own.map(({ host }) => host))].sort()
  const local = new Set(project.engine.containers.map(nameOf))
  const isRemote = own.length > 0 && own.every(({ name }) => !local.has(name))
  return hosts.length > 1 || isRemote ? hosts : []
}

/**
 * Carries out a change after showing `notes` and getting consent. Returns whether the containers now have it.
 * @throws CommandError after restoring the former state
 */
export async function deploy(
  session: Session,
  change: Change,
  covered: Coverage['services'],
  notes: readonly string[],
): Promise<boolean> {
  const { client, project, options } = session
  const hosts = await findHosts(session)
  const isManual = project.isStack || hosts.length > 0
  const services = isManual ? [] : await findAffected(project, change)
  const actions = [
    ...describeChange(change),
    ...(services.length > 0 ? [`recreates ${counted(services.length, 'service')}`] : []),
  ]
  say(...notes, ...describeProject(project))
  if (actions.length > 0) {
    const loss =
      services.length > 0 ? ' Volumes are kept, but files outside of volumes are lost.' : ''
    say(`This ${new Intl.ListFormat('en').format(actions)}.${loss}`)
  }
  if (!(await consents(change, options, actions.length > 0 ? 'Continue?' : undefined))) return false
  writeChange(project, change)
  if (isManual) {
    await release(client, project.name, project.config, change.config)
    say(...describeManual(project, change, hosts))
    return false
  }
  await uninterrupted((signal) => switchOver(session, change, { covered, services, signal }))
  say(...describeStart(project, change))
  return true
}

/** Writes the files of a change, or none of them. @throws CommandError */
export function writeChange({ list, stored }: Project, { texts, former }: Change): void {
  const expected = new Map([...stored, ...former])
  const edited = [...expected.keys()].find((path) => readText(path) !== expected.get(path))
  if (edited !== undefined)
    throw new CommandError(`${shown(edited)} has changed in the meantime; run the command again`)
  const written = new Map<string, string | undefined>()
  try {
    for (const [path, text] of texts) {
      writeText(path, text, list.paths[0] ?? '')
      written.set(path, former.get(path))
    }
  } catch (error) {
    restore(list.paths[0] ?? '', written)
    throw error
  }
}

/** Gives files their former texts. @throws CommandError */
export function restore(model: string, former: Texts): void {
  for (const [path, text] of former) writeText(path, text, model)
}

/** Returns the steps that deploy a change where this command cannot. */
export function describeManual(
  project: Project,
  { list, config }: Change,
  hosts: readonly string[],
): readonly string[] {
  const { name, isStack, compose, nameOption, engine } = project
  const moving = findMoving(project, config, engine.networks).map(({ Name }) => Name)
  const command = compose.commandFor(list, nameOption)
  const removal = isStack
    ? [`docker stack rm ${name}`, ...moving.map(awaitRemoval)]
    : [`${command} stop`, shellLine(['docker', 'network', 'rm', ...moving])]
  const steps = [
    ...(moving.length > 0 ? removal : []),
    isStack
      ? shellLine([
          'docker',
          'stack',
          'deploy',
          ...list.paths.flatMap((path) => ['-c', shown(path)]),
          name,
        ])
      : `${command} up -d${moving.length > 0 ? ' --force-recreate' : ''}`,
  ]
  const place = isStack
    ? `${name} is a stack, so run`
    : `${name} runs on ${hosts.join(', ')}. Copy the files to each host, and run there`
  return [`The files are written, but not deployed. ${place}:`, ...steps.map((step) => `  ${step}`)]
}

/** Swarm removes a network some time after its stack. */
function awaitRemoval(network: string): string {
  return `while ${shellLine(['docker', 'network', 'inspect', network])} >/dev/null 2>&1; do sleep 1; done`
}

/** Returns the sentences about the files that every command prints. */
export function describeProject(project: Project): readonly string[] {
  const others = projectsBeside(project)
  return [
    ...project.goneServices.map(
      (name) => `The service ${name} no longer exists, so its lines are removed.`,
    ),
    ...(others.length > 0
      ? [`These files also belong to ${others.join(', ')}, whose next "up" gets the same lines.`]
      : []),
  ]
}

/** Returns the new command of a project whose files must be typed, or which has no container yet. */
export function describeStart(
  { compose, nameOption, containers, list: former }: Project,
  { list }: Change,
): readonly string[] {
  const command = `  ${compose.commandFor(list, nameOption)} up -d`
  if (containers.length === 0) return ['The project has no containers yet. Start it with:', command]
  const isNew = list.source === 'typed' && !isDeepStrictEqual(list.paths, former.paths)
  return isNew ? ['From now on, give Compose these files, also in COMPOSE_FILE:', command] : []
}

/** Returns the services that must be recreated. @throws CommandError if that would deploy or break something else */
async function findAffected(project: Project, { config }: Change): Promise<readonly string[]> {
  const { containers, engine } = project
  const moving = findMoving(project, config, engine.networks)
  for (const network of moving) checkUnshared(project, network)
  const isChanged = (service: string) =>
    !isDeepStrictEqual(config.services[service], project.config.services[service])
  const changed = containers.filter(
    (one) => isChanged(serviceOf(one)) || moving.some(({ Name }) => isOn(one, Name)),
  )
  const existing = new Set(containers.map(serviceOf))
  const all = withSidecars(config, [...changed.map(serviceOf), ...(await findOutdated(project))])
  const affected = all.filter((service) => existing.has(service))
  checkSidecars(project, affected)
  return affected
}

/** Runs some work to its end. A signal of the terminal only aborts the steps that can be taken back. */
async function uninterrupted(work: (signal: AbortSignal) => Promise<void>): Promise<void> {
  const controller = new AbortController()
  const abort = () => controller.abort()
  for (const signal of signals) process.on(signal, abort)
  try {
    await work(controller.signal)
  } finally {
    for (const signal of signals) process.off(signal, abort)
  }
}

interface Switch {
  readonly covered: Coverage['services']
  readonly services: readonly string[]
  readonly signal: AbortSignal
}

async function switchOver(
  { client, project }: Session,
  change: Change,
  { covered, services, signal }: Switch,
) {
  const { name, containers, compose, list, nameOption } = project
  let touched: readonly string[] = []
  try {
    await release(client, name, project.config, change.config)
    touched = services
    await recreate(project, change, services, signal)
    // The entries of `midonet allow` that the files no longer have end with a container, or here.
    const kept = new Set(containers.map(serviceOf).filter((service) => !services.includes(service)))
    await Promise.all(
      [...kept].map((service) => client.call('POST', '/policy/amend', { project: name, service })),
    )
    await verify(client, project, change.config, covered)
  } catch (error) {
    const cause = errorMessage(error)
    say('That has failed. Restoring the files and the containers.')
    try {
      restore(list.paths[0] ?? '', change.former)
      // The agent may be the cause, and the bridge does not need it.
      await release(client, name, change.config, project.config).catch((failure) =>
        say(
          `The agent may still expect the new lists: ${errorMessage(failure)}`,
          `  midonet policy release ${name}`,
        ),
      )
      await recreate(project, project, touched)
    } catch (second) {
      throw new CommandError(
        `${cause}\nThe rollback has failed too: ${errorMessage(second)}\n` +
          'The volumes are kept. Fix the cause, and run:\n' +
          `  ${compose.commandFor(list, nameOption)} up -d`,
      )
    }
    throw new CommandError(`${cause}\nThe files and the containers are as they were before.`)
  }
}
