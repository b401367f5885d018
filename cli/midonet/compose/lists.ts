/** The lists in a project's labels: what the planner learns of them, and the labels that carry out its plan. */
import type {
  DeclaredService,
  Plan,
  PlannedList,
  PlanRequest,
  WrittenLists,
} from '../../../api/plan.ts'
import type { PolicyInForce } from '../../../api/policy.ts'
import { policyOptionNames, readBoolean } from '../../../names/option-names.ts'
import { directions, EntryError } from '../../../topology/policy/entry.ts'
import { formatList, parseList } from '../../../topology/policy/list.ts'
import type { Client } from '../../client.ts'
import { CommandError } from '../error.ts'
import { type Intent, setting } from './change.ts'
import { type Config, labelOf, networkKeysOf, publishedOf, type ServiceConfig } from './config.ts'
import type { Coverage } from './coverage.ts'
import type { Project } from './project.ts'

/** A longer list gets one line for each entry. */
const lineLengthMax = 40

/** Returns the lists of a service. Without a label, it has the list that is the default of all its networks. */
export function listsOf(config: Config, name: string): WrittenLists {
  const service = config.services[name] ?? {}
  const lists = directions.flatMap((direction) => {
    const key = policyOptionNames[direction]
    const defaults = new Set(
      networkKeysOf(service).map((network) => config.networks?.[network]?.driver_opts?.[key]),
    )
    const text = labelOf(service, key) ?? (defaults.size === 1 ? [...defaults][0] : undefined)
    try {
      return text === undefined ? [] : [[direction, parseList(String(text), direction)]]
    } catch (error) {
      if (!(error instanceof EntryError)) throw error
      throw new CommandError(`${key} of service ${name}: ${error.message}`)
    }
  })
  return Object.fromEntries(lists)
}

/** Returns the keys of the networks on which an option of a service takes precedence over one of its labels. */
export function networksWithOption(
  { networks = {} }: ServiceConfig,
  key: string,
): readonly string[] {
  return Object.keys(networks).filter(
    (network) => networks[network]?.driver_opts?.[key] !== undefined,
  )
}

/** Returns the mode that the labels of a service ask for, if any. */
export function modeOf(service: ServiceConfig | undefined): PolicyInForce['mode'] | undefined {
  const observes = readBoolean(labelOf(service, policyOptionNames.observe) ?? '')
  const hasList = directions.some(
    (direction) => labelOf(service, policyOptionNames[direction]) !== undefined,
  )
  return observes === true ? 'observe' : observes === false && hasList ? 'enforce' : undefined
}

/** Returns the settings that start or end observe mode, whatever the options of a network or an endpoint say. */
export function observing(
  { config }: Project,
  { services }: Coverage,
  isOn: boolean,
): readonly Intent[] {
  const key = policyOptionNames.observe
  return [...services.keys()].flatMap((name) => [
    { ...setting(['services', name, 'labels', key], String(isOn)), isInPlace: true },
    ...networksWithOption(config.services[name] ?? {}, key).map((network) =>
      setting(['services', name, 'networks', network, 'driver_opts', key], String(isOn)),
    ),
  ])
}

/** Returns the services as the planner needs them. */
export function declare({ config }: Project, names: Iterable<string>): readonly DeclaredService[] {
  return Array.from(names, (name) => ({
    name,
    ...listsOf(config, name),
    published: publishedOf(config.services[name] ?? {}).map(({ isFixed, ...port }) => port),
  }))
}

/** Asks the planner. */
export async function readPlan(client: Client, request: PlanRequest): Promise<Plan> {
  return (await client.call('POST', '/policy/plan', { all: true, ...request })) as Plan
}

/** Returns the policies of a project's running containers, on all hosts. */
export async function readPolicies(
  client: Client,
  project: string,
): Promise<readonly PolicyInForce[]> {
  return ((await client.call('GET', '/policy')) as readonly PolicyInForce[]).filter(
    (one) => one.project === project,
  )
}

/** Returns the lists in force as labels would spell them. */
export function writtenOf(policy: PolicyInForce): WrittenLists {
  const lists = directions.flatMap((direction) => {
    const own = policy[direction]?.filter(
      ({ from, storedList }) => (from ?? storedList) === undefined,
    )
    const references = policy.storedLists?.[direction].map((name) => `@${name}`) ?? []
    return own === undefined ? [] : [[direction, [...own.map(({ entry }) => entry), ...references]]]
  })
  return Object.fromEntries(lists)
}

/** Returns the labels for the lists of a project's own services. */
export function labelling(project: Project, plan: Plan): readonly Intent[] {
  return plan.services
    .filter(
      (service) =>
        service.project === project.name && Object.hasOwn(project.config.services, service.name),
    )
    .flatMap((service) =>
      directions.flatMap((direction): Intent[] => {
        const list = service[direction]
        const path = ['services', service.name, 'labels', policyOptionNames[direction]]
        return list === undefined
          ? []
          : [{ path, update: (present) => extended(present, list), isInPlace: true }]
      }),
    )
}

/** Appends the new entries to the user's text, which may have variables and comments. */
function extended(present: unknown, { entries, added }: PlannedList): unknown {
  if (present !== undefined && added.length === 0) return present
  const text = String(present ?? '').trim()
  const isKept = present !== undefined && entries.length > added.length && !/^["']/.test(text)
  const parts = isKept ? [text, ...added.map(({ entry }) => entry)] : [formatList(entries)]
  const line = parts.join(' ')
  if (text.includes('\n') && isKept) return `${parts.join('\n')}\n`
  const isShort = line.length <= lineLengthMax || !line.includes(' ') || line.includes('$')
  return isShort ? line : `${line.split(' ').join('\n')}\n`
}
