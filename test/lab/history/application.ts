/** A generated Compose application. */
import { manySubnets } from '../../isolation/talk.ts'
import type { Random } from '../random.ts'

export type Direction = 'ingress' | 'egress'
type List = readonly string[] | undefined

/** The policy of a network, of a service's labels, or of a service on a network. An empty list is `none`. */
export interface Options {
  readonly ingress?: List
  readonly egress?: List
  readonly isObserved?: boolean
}

export interface Network extends Options {
  readonly name: string
  readonly mtu: number
  readonly isInternal?: boolean
  readonly isDualStack?: boolean
  /** Whether the file gives it a `name`. */
  readonly isNamed?: boolean
}

export interface Service {
  readonly name: string
  /** Its MidoNet networks. */
  readonly networks: Readonly<Record<string, Options>>
  readonly bridges?: readonly string[] | undefined
  /** The first network of a container that belongs to no Compose project. */
  readonly createdOn?: string | undefined
  readonly labels?: Options | undefined
  /** The names in its label `org.midonet.unfiltered`. */
  readonly unfiltered?: readonly string[] | undefined
  /** The nearly right key that the label of one list has. */
  readonly misspelling?: { readonly direction: Direction; readonly key: string }
  /** Whether it has a `pre_start` hook, which runs until it gets SIGTERM. */
  readonly hasHook?: boolean
  /** Whether the file gives it a `container_name`. */
  readonly isNamed?: boolean
  /** Whether it resolves a name for each connection, resolves it once, or keeps idle connections. */
  readonly client: 'fresh' | 'cached' | 'idle'
  readonly replicas: number
  readonly restart: 'always' | 'unless-stopped' | 'no'
  /** The host's port for port 80. */
  readonly published?: number | undefined
}

export interface Application {
  readonly services: readonly Service[]
  readonly networks: readonly Network[]
  /** The networks of Docker's bridge driver. */
  readonly bridges?: readonly Network[]
  /** The entries of the stored lists, to which the lists refer as `@NAME`. */
  readonly storedLists?: Readonly<Record<string, readonly string[]>>
}

const networkNames = ['front', 'back', 'data']
/** The bridge network of the Compose file, one that an event creates, and Docker's default network. */
export const bridgeNames = { declared: 'edge', created: 'aux', builtIn: 'bridge' } as const
/** The network of the project in replicas.ts. */
export const replicasNetwork = 'replicas'
const allNames = [...networkNames, ...Object.values(bridgeNames), replicasNetwork]

/** The text with which the IPv4 and the IPv6 addresses of a network begin. */
function prefixesOf(network: string): readonly [string, string] {
  const number = allNames.indexOf(network) + 1
  return [network === bridgeNames.builtIn ? '172.17.0.' : `10.20.${number}.`, `fd00:20:${number}:`]
}

export function subnetsOf(network: string): readonly [string, string] {
  const [four, six] = prefixesOf(network)
  return [`${four}0/24`, `${six}:/64`]
}

export function networkOf(address: string): string | undefined {
  return allNames.find((name) => prefixesOf(name).some((prefix) => address.startsWith(prefix)))
}

/** Returns the name that a network has in Docker. */
export function dockerNameOf({ name, isNamed }: Network): string {
  return name === bridgeNames.builtIn ? name : `${isNamed ? 'own' : 'app'}_${name}`
}

export function isBridge({ bridges = [] }: Application, network: string | undefined): boolean {
  return bridges.some(({ name }) => name === network)
}

/** Returns the keys of all networks of a service. */
export function networksOf({ networks, bridges = [] }: Service): readonly string[] {
  return [...Object.keys(networks), ...bridges]
}

/** Returns the application with another definition of a service. */
export function withService(application: Application, changed: Service): Application {
  const services = application.services.map((old) => (old.name === changed.name ? changed : old))
  return { ...application, services }
}

/** Returns the key of a network in the file. */
export function networkKeyOf(dockerName: string): string {
  return dockerName.replace(/^(own|app)_/, '')
}

/** The names that lists use for a service: its alias, its first container, a renamed one, and its `container_name`. */
export function namesOf(service: string): readonly [string, string, string, string] {
  return [service, `app-${service}-1`, `${service}-renamed`, `${service}-own`]
}

/** Returns the name with which Compose creates a container. */
export function containerNameOf({ name, isNamed }: Service, number = '1'): string {
  return isNamed ? namesOf(name)[3] : `app-${name}-${number}`
}

/** @throws RangeError if there is nothing to choose */
export function choose<const T>(random: Random, from: readonly T[]): T {
  const chosen = random.pick(from)
  if (chosen === undefined) throw new RangeError('there is nothing to choose from')
  return chosen
}

const suffixes = ['', ':80', ':80', ':80', ':81', ':80-81', ':80/udp', '/udp', '/tcp', '/icmp']
const externalPeers = {
  ingress: ['internet', 'host', '44.1.9.0/24', '44.1.9.9', '192.0.2.0/24'],
  egress: [
    ...['api.example.com', 'api.example.com', 'API.example.com.', 'www.example.org'],
    ...['*.example.org', '*.example.com', 'internet', 'host'],
    ...['44.1.2.1', '44.1.2.0/23', '192.0.2.2', '192.0.2.0/24'],
  ],
} as const

/** Draws a list for a network. */
export function drawList(
  random: Random,
  application: Application,
  direction: Direction,
  network: Network,
): readonly string[] {
  const kind = random.below(12)
  if (kind < 2) return kind === 0 ? [] : ['any']
  const [four, six] = subnetsOf(network.name)
  const named = application.services
    .flatMap(({ name, networks }) => (network.name in networks ? name : []))
    .filter(() => random.below(2) === 0)
    .map((peer) =>
      choose(random, [peer, peer, `${peer}@${dockerNameOf(network)}`, ...namesOf(peer)]),
    )
  const subnets = [four, `[${six}]`, subnetsOf(choose(random, networkNames))[0]]
  const others = Array.from({ length: 1 + random.below(3) }, () =>
    choose(random, random.below(5) === 0 ? subnets : externalPeers[direction]),
  )
  // The services of a real application share dependencies, so that their lookups and connections interact.
  const shared = direction === 'egress' && kind > 5 ? ['api.example.com:80'] : []
  const entries = [...named, ...others].map((peer) => `${peer}${choose(random, suffixes)}`)
  // A provider's published ranges make a long list with many prefix lengths.
  if (kind === 3)
    entries.push(...manySubnets(20 + random.below(170)).map((subnet) => `${subnet}:80`))
  return [...new Set([...entries, ...(kind === 2 ? ['any:81'] : shared)])]
}

/** Returns entries that mean the same on every network, in one spelling each. */
export function forAllNetworks(entries: readonly string[]): readonly string[] {
  return [...new Set(entries.map((entry) => entry.toLowerCase().replace(/@\w+|(?<=com)\./, '')))]
}

/**
 * Draws new lists for a service. A quarter of the egress lists and half of the ingress lists are missing. Half of the
 * services have labels, which an option replaces on a quarter of their networks.
 */
export function withNewLists(random: Random, application: Application, service: Service): Service {
  const draw = (network: Network): Options => ({
    ingress: random.below(2) === 0 ? undefined : drawList(random, application, 'ingress', network),
    egress: random.below(4) === 0 ? undefined : drawList(random, application, 'egress', network),
    isObserved: random.below(16) === 0,
  })
  const own = application.networks.filter(({ name }) => name in service.networks)
  const hasLabels = random.below(2) === 0
  const { ingress, egress, isObserved = false } = draw(choose(random, own))
  const labels = {
    ingress: ingress && forAllNetworks(ingress),
    egress: egress && forAllNetworks(egress),
    isObserved,
  }
  const optionsOn = (network: Network) => (hasLabels && random.below(4) > 0 ? {} : draw(network))
  return {
    ...service,
    labels: hasLabels ? labels : undefined,
    networks: Object.fromEntries(own.map((network) => [network.name, optionsOn(network)])),
  }
}

/** Draws the names of an `unfiltered` label: a network of the service, and both names of a bridge that may come later. */
function drawUnfiltered(random: Random, own: Network): readonly string[] {
  const later = [false, true].map((isNamed) =>
    dockerNameOf({ name: bridgeNames.created, mtu: 1500, isNamed }),
  )
  return [
    ...(random.below(6) === 0 ? [choose(random, [own.name, dockerNameOf(own)])] : []),
    ...(random.below(5) === 0 ? later : []),
  ]
}

/** Draws the service `sNUMBER`, without lists. */
export function drawService(random: Random, application: Application, number: number): Service {
  const draws = random.below(2) === 0 ? 2 : 1
  const own = Array.from({ length: draws }, () => choose(random, application.networks))
  const isPublished = random.below(3) === 0 && own.some(({ isInternal }) => !isInternal)
  const isNamed = random.below(4) === 0
  return {
    name: `s${number}`,
    isNamed,
    networks: Object.fromEntries(own.map(({ name }) => [name, {}])),
    bridges: application.bridges?.flatMap(({ name }) => (random.below(3) === 0 ? name : [])),
    unfiltered: drawUnfiltered(random, choose(random, own)),
    client: choose(random, ['fresh', 'cached', 'idle']),
    replicas: !isPublished && !isNamed && random.below(5) === 0 ? 2 : 1,
    restart: choose(random, ['always', 'always', 'unless-stopped', 'no']),
    published: isPublished ? 8000 + number : undefined,
  }
}

export function drawBridge(random: Random, name: string): Network {
  if (name === bridgeNames.builtIn) return { name, mtu: 1500 }
  // The name and IPv6 decide which network has the default route.
  return { name, mtu: 1500, isNamed: random.below(2) === 0, isDualStack: random.below(4) === 0 }
}

/** A bridge network does not span hosts, so the application of a cluster has none. */
export function drawApplication(random: Random, isCluster = false): Application {
  const networks = networkNames.slice(0, choose(random, [1, 2, 2, 3])).map((name, at) => ({
    name,
    mtu: 1500,
    isInternal: at > 0 && random.below(3) === 0,
    isDualStack: random.below(3) === 0,
    isNamed: random.below(3) === 0,
  }))
  const hasBridge = !isCluster && random.below(2) === 0
  const bridges = hasBridge ? [drawBridge(random, bridgeNames.declared)] : []
  const empty = { networks, bridges, services: [] }
  // Small applications are more likely, because the number of probes grows with the square of the size.
  const length = 3 + Math.min(random.below(8), random.below(8))
  const services = Array.from({ length }, (_, at) => drawService(random, empty, at))
  const open = { ...empty, services }
  const listed = services.map((service) => withNewLists(random, open, service))
  // Half of the applications have only idle clients, so that a fault of the other kinds cannot always come first.
  const isIdle = random.below(2) === 0
  return {
    ...open,
    services: isIdle ? listed.map((service) => ({ ...service, client: 'idle' })) : listed,
  }
}
