/** The services of a project to which a policy can apply, and the settings that move their networks to the driver. */
import { acceptsBridgeOption } from '../../../driver/model/options/docker-option.ts'
import {
  containerOptionNames,
  readUnfiltered,
  unfilteredLabel,
} from '../../../names/option-names.ts'
import { dnsProxyAddress, dnsProxyAddress6 } from '../../../topology/policy/list.ts'
import { fieldsOf } from '../../../values/fields.ts'
import { CommandError } from '../error.ts'
import { type Intent, setting } from './change.ts'
import {
  labelOf,
  networkKeysOf,
  type ServiceConfig,
  type UsedNetwork,
  usedNetworks,
  withSidecars,
} from './config.ts'
import type { Project } from './project.ts'
import { describeExternal } from './shared-network.ts'

/** What a policy of a project can cover. */
export interface Coverage {
  /** The services that get labels, each with the networks on which those apply. */
  readonly services: ReadonlyMap<string, readonly UsedNetwork[]>
  /** The number of those services and their sidecars, and of all services. */
  readonly covered: number
  readonly total: number
  /** The settings that any policy needs. */
  readonly intents: readonly Intent[]
  /** The sentences about all that is left out or dropped. */
  readonly notes: readonly string[]
}

/** Swarm finds a driver only under the alias of the managed plugin. */
const driverFor = ({ isStack }: Project) => (isStack ? 'midonet:swarm' : 'midonet')

/** Returns whether a driver is MidoNet. The managed plugin has the name and the tag of an image. */
export function isMidonet(name: string | undefined): boolean {
  return /(^|\/)midonet(:|$)/.test(name ?? '')
}

/** `open` names the networks that the user leaves unfiltered. @throws CommandError if a network cannot move */
export function coverageOf(project: Project, open: readonly string[]): Coverage {
  const { config } = project
  const networks = usedNetworks(config, project.name)
  const unknown = open.find((name) => !networks.some((network) => isNamed(network, [name])))
  if (unknown !== undefined)
    throw new CommandError(
      `--unfiltered: no service has the network ${unknown}; choose from: ${networks.map(({ name }) => name).join(' ')}`,
    )
  const services = new Map<string, readonly UsedNetwork[]>()
  const intents: Intent[] = []
  const notes = Object.keys(config.jobs ?? {}).map((job) => `The job ${job} gets no policy.`)
  if (project.unreadProfiles.length > 0)
    notes.push(
      `Compose cannot read these profiles, so their services get no policy: ${project.unreadProfiles.join(' ')}`,
    )
  for (const [name, service] of Object.entries(config.services)) {
    const own = networks.filter(({ key }) => networkKeysOf(service).includes(key))
    const listed = readUnfiltered(labelOf(service, unfilteredLabel))
    const filtered = own.filter((network) => !isNamed(network, [...listed, ...open]))
    const reason = findExclusion(service, filtered)
    if (reason !== undefined) {
      notes.push(`${name} ${reason}.`)
      continue
    }
    services.set(name, filtered)
    const opened = own.filter((network) => !filtered.includes(network))
    const added = opened
      .filter((network) => !isNamed(network, listed))
      .map((network) => network.name)
    if (added.length > 0)
      intents.push(
        setting(['services', name, 'labels', unfilteredLabel], [...listed, ...added].join(' ')),
      )
    if (opened.length > 0)
      notes.push(`${name} stays open on ${opened.map((one) => one.name).join(', ')}.`)
    intents.push(proxyFirst(name, filtered))
  }
  for (const network of new Set([...services.values()].flat())) {
    checkMovable(project, network)
    if (network.external || isMidonet(network.driver)) continue
    const dropped = droppedOptions(network)
    intents.push(
      setting(['networks', network.key, 'driver'], driverFor(project)),
      ...without(network, dropped),
    )
    notes.push(
      ...dropped.map(
        (key) => `Network ${network.name} loses the option ${key}, which MidoNet lacks.`,
      ),
    )
  }
  const covered = withSidecars(config, [...services.keys()]).length
  return { services, covered, total: Object.keys(config.services).length, intents, notes }
}

function isNamed({ key, name }: UsedNetwork, names: readonly string[]): boolean {
  return names.includes(key) || names.includes(name)
}

function findExclusion(
  service: ServiceConfig,
  filtered: readonly UsedNetwork[],
): string | undefined {
  const { network_mode: mode, provider } = service
  const owner = /^(?:service|container):(.+)/.exec(mode ?? '')?.[1]
  if (owner !== undefined) return `shares the network of ${owner}, and so its lists`
  if (mode === 'none') return 'has no network, and needs no policy'
  if (mode !== undefined) return `stays open, because it has "network_mode: ${mode}"`
  if (provider !== undefined) return 'has no container, and gets no policy'
  if (labelOf(service, containerOptionNames.securityGroups) !== undefined)
    return 'keeps its security groups, and gets no lists'
  return filtered.length === 0 ? 'stays open, because all its networks are unfiltered' : undefined
}

function proxyFirst(service: string, networks: readonly UsedNetwork[]): Intent {
  const proxy = networks.every(({ enable_ipv4 }) => enable_ipv4 === false)
    ? dnsProxyAddress6
    : dnsProxyAddress
  return {
    path: ['services', service, 'dns'],
    update: (present) => {
      const own = [present ?? []].flat()
      return own[0] === proxy ? own : [proxy, ...own.filter((server) => server !== proxy)]
    },
    isMerged: true,
  }
}

function droppedOptions(network: UsedNetwork): readonly string[] {
  return Object.entries(network.driver_opts ?? {}).flatMap(([key, value]) =>
    acceptsBridgeOption(key, String(value), network.internal) ? [] : key,
  )
}

function without({ key }: UsedNetwork, dropped: readonly string[]): readonly Intent[] {
  const update = (present: unknown) =>
    Object.fromEntries(
      Object.entries(fieldsOf(present)).filter(([option]) => !dropped.includes(option)),
    )
  return dropped.length === 0
    ? []
    : [{ path: ['networks', key, 'driver_opts'], update, isMerged: true }]
}

function checkMovable(project: Project, network: UsedNetwork): void {
  const { name, external } = network
  const actual = project.engine.networks.find(({ Name }) => Name === name)
  const usual = project.isStack ? 'overlay' : 'bridge'
  const present = (external ? actual?.Driver : network.driver) ?? usual
  const leave = `To leave that network open instead, add: --unfiltered ${name}`
  if (external && actual === undefined)
    throw new CommandError(
      `the external network ${name} does not exist; run: docker network create -d ${driverFor(project)} ${name}`,
    )
  if (!isMidonet(present) && present !== usual)
    throw new CommandError(
      `network ${name} has the driver ${present}, on which no list applies. ${leave}`,
    )
  if (actual !== undefined && external && !isMidonet(present))
    throw new CommandError(`${describeExternal(project, actual, driverFor(project))}\n${leave}`)
}
