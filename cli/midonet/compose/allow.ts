/** The command `midonet allow`. It changes the labels in the files, and the lists of the existing containers. */
import {
  type Allowance,
  allowCommand,
  type Denial,
  type Plan,
  type PlannedService,
  type WrittenLists,
} from '../../../api/plan.ts'
import { policyOptionNames } from '../../../names/option-names.ts'
import { table } from '../../../text/table.ts'
import { type Direction, directions } from '../../../topology/policy/entry.ts'
import { errorMessage } from '../../../values/error.ts'
import { CommandError } from '../error.ts'
import { changeFor } from './change.ts'
import { networkKeysOf } from './config.ts'
import {
  describeManual,
  describeProject,
  describeStart,
  findHosts,
  restore,
  type Session,
  writeChange,
} from './deploy.ts'
import { ask, consents, counted, hasTerminal, say } from './dialog.ts'
import { serviceOf } from './docker.ts'
import {
  declare,
  labelling,
  networksWithOption,
  readPlan,
  readPolicies,
  writtenOf,
} from './lists.ts'
import { formatNotes } from './plan-view.ts'
import { needsName, type Project } from './project.ts'

/** Lists the denials of a project, and allows those that the user chooses. */
export async function allowDenied(session: Session): Promise<void> {
  const { client, project, options } = session
  const { denials } = await readPlan(client, {
    project: project.name,
    services: servicesOf(project),
  })
  if (denials.length === 0) return say(`Nothing that ${project.name} has tried is denied.`)
  for (const line of formatDenials(denials)) console.log(line)
  say(...denials.flatMap(({ warning }, at) => (warning ? `${at + 1}: ${warning}` : [])))
  if (!hasTerminal() || options.dryRun === true)
    return say(
      'To allow one, run its command:',
      ...denials.map((denial) => commandOf(project, denial)),
    )
  const allowances: Allowance[] = []
  for (const { service, direction, entry, lacksPort } of chosen(
    denials,
    await ask('Allow which? (numbers, or Enter for none)'),
  )) {
    const port = lacksPort ? `:${(await ask(`Port of ${entry}? [443]`)) || '443'}` : ''
    allowances.push({ service, direction, entry: entry + port })
  }
  if (allowances.length > 0) await allow(session, allowances)
}

/** Adds entries to the lists of services, and to those at the other ends. */
export async function allow(session: Session, allowances: readonly Allowance[]): Promise<void> {
  const { client, project, options } = session
  for (const allowance of allowances) checkAllowance(project, allowance)
  const request = { project: project.name, allow: allowances }
  const plan = await readPlan(client, { ...request, services: servicesOf(project) })
  const changed = changedServices(plan)
  for (const { name, ...lists } of changed)
    for (const direction of directions)
      if (lists[direction]?.added.length) checkLabel(project, name, direction)
  const change = await changeFor(
    project,
    labelling(project, { ...plan, services: changed.map(withAddedOnly) }),
  )
  const hosts = await findHosts(session)
  const isManual = project.isStack || hosts.length > 0
  // The files may have further edits, which this command must not deploy.
  const live = await readLiveLists(session)
  const services = servicesOf(project).map((service) => ({ ...service, ...live.get(service.name) }))
  const amended = isManual ? [] : changedServices(await readPlan(client, { ...request, services }))
  const notes = formatNotes(plan, ({ name, notes }) =>
    notes.flatMap(({ code, message }) => (code === 'no-list' ? [] : `${name}: ${message}`)),
  )
  if (changed.length + amended.length === 0)
    return say(...describeNeedless(project, plan, allowances), ...notes)
  say(...describeProject(project))
  if (!(await consents(change, options))) return say(...notes)
  writeChange(project, change)
  if (isManual) return say(...describeManual(project, change, hosts), ...notes)
  await amend(session, amended.map(withAddedOnly), live).catch((error) => {
    restore(project.list.paths[0] ?? '', change.former)
    throw new CommandError(`${errorMessage(error)}\nNothing was changed.`)
  })
  const recreated = changed
    .map(({ name }) => name)
    .filter((name) => project.containers.some((one) => serviceOf(one) === name))
  say(
    ...(changed.length > 0 ? changed : amended)
      .toSorted(namedFirst(allowances))
      .flatMap(describeAdded),
    ...(recreated.length > 0
      ? [`No container was restarted. The next "up" recreates ${recreated.join(', ')}.`]
      : []),
    ...describeStart(project, change),
    ...notes,
  )
}

function servicesOf(project: Project) {
  const { services } = project.config
  return declare(
    project,
    Object.keys(services).filter((name) => networkKeysOf(services[name] ?? {}).length > 0),
  )
}

function changedServices({ project, services }: Plan): readonly PlannedService[] {
  return services.filter(
    (one) =>
      one.project === project && directions.some((direction) => one[direction]?.added.length),
  )
}

function withAddedOnly({ ingress, egress, ...service }: PlannedService): PlannedService {
  return {
    ...service,
    ...(ingress?.added.length && { ingress }),
    ...(egress?.added.length && { egress }),
  }
}

function checkAllowance(project: Project, { service, direction }: Allowance): void {
  const mode = project.config.services[service]?.network_mode
  const owner = /^service:(.+)/.exec(mode ?? '')?.[1]
  if (owner !== undefined)
    throw new CommandError(`${service} has the lists of ${owner}; name that service`)
  if (mode !== undefined)
    throw new CommandError(`${service} has no lists, because it has "network_mode: ${mode}"`)
  checkLabel(project, service, direction)
}

function checkLabel({ config }: Project, name: string, direction: Direction): void {
  const [network] = networksWithOption(config.services[name] ?? {}, policyOptionNames[direction])
  if (network !== undefined)
    throw new CommandError(
      `the ${direction} list of ${name} is in its driver_opts on ${network}; edit it there, or use a label`,
    )
}

/** Returns the lists that the containers have now. A stopped container has those of the files. */
async function readLiveLists({
  client,
  project,
}: Session): Promise<ReadonlyMap<string, WrittenLists>> {
  const replicas = new Set(project.containers.flatMap(({ Names }) => Names))
  const policies = (await readPolicies(client, project.name)).filter(
    (policy) => policy.interface === undefined && replicas.has(`/${policy.container}`),
  )
  return new Map(policies.map((policy) => [policy.service ?? '', writtenOf(policy)]))
}

/** Gives the containers of some services their new lists, or leaves all with their former ones. */
async function amend(
  { client, project }: Session,
  services: readonly PlannedService[],
  former: ReadonlyMap<string, WrittenLists>,
) {
  const send = (service: string, lists: WrittenLists = {}) =>
    client.call('POST', '/policy/amend', { project: project.name, service, ...lists })
  const done: string[] = []
  try {
    for (const { name, ingress, egress } of services) {
      await send(name, {
        ...(ingress && { ingress: ingress.entries }),
        ...(egress && { egress: egress.entries }),
      })
      done.push(name)
    }
  } catch (error) {
    for (const name of done) await send(name, former.get(name))
    throw error
  }
}

function namedFirst(allowances: readonly Allowance[]) {
  const rankOf = ({ name }: PlannedService) =>
    Number(!allowances.some(({ service }) => service === name))
  return (a: PlannedService, b: PlannedService) => rankOf(a) - rankOf(b)
}

function describeAdded(service: PlannedService): readonly string[] {
  return directions.toReversed().flatMap((direction) => {
    const added = service[direction]?.added.map(({ entry }) => entry).join(' ')
    return added
      ? `${service.name} ${direction === 'egress' ? 'may now reach' : 'now accepts'} ${added}.`
      : []
  })
}

function describeNeedless(
  { name: project }: Project,
  { services }: Plan,
  allowances: readonly Allowance[],
) {
  return allowances.map(({ service, direction, entry }) =>
    services.some(
      (one) => one.project === project && one.name === service && one[direction] !== undefined,
    )
      ? `The ${direction} list of ${service} already allows ${entry}.`
      : `${service} has no ${direction} list, so ${entry} is not denied there.`,
  )
}

function formatDenials(denials: readonly Denial[]): readonly string[] {
  const today = new Date().toISOString().slice(0, 10)
  const since = (time: string) => (time.startsWith(today) ? time.slice(11, 16) : time.slice(0, 10))
  return table(
    ['', 'SERVICE', 'DENIED', 'COUNT', 'SINCE (UTC)'],
    denials.map(({ service, direction, entry, count, unit, first }, at) => [
      String(at + 1),
      service,
      `${direction === 'ingress' ? 'from ' : ''}${entry}`,
      counted(count, unit.slice(0, -1)),
      since(first),
    ]),
  )
}

function commandOf(project: Project, denial: Denial): string {
  const entry = denial.lacksPort ? `${denial.entry}:PORT` : denial.entry
  return `  ${allowCommand({ ...denial, entry }, needsName(project) ? project.name : undefined)}`
}

function chosen(denials: readonly Denial[], answer: string): readonly Denial[] {
  return [...new Set(answer.split(/[\s,]+/).filter(Boolean))].map((word) => {
    const denial = denials[Number(word) - 1]
    if (denial !== undefined) return denial
    throw new CommandError(
      `${JSON.stringify(word)} is not a number from 1 to ${denials.length}; nothing was changed`,
    )
  })
}
