/** A generated Compose application, and its Compose file. */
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
  readonly networks: Readonly<Record<string, Options>>
  readonly labels?: Options | undefined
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
  /** The entries of the stored lists, to which the lists refer as `@NAME`. */
  readonly storedLists?: Readonly<Record<string, readonly string[]>>
}

const networkNames = ['front', 'back', 'data']

/** The text with which the IPv4 and the IPv6 addresses of a network begin. */
function prefixesOf(network: string): readonly [string, string] {
  const number = networkNames.indexOf(network) + 1
  return [`10.20.${number}.`, `fd00:20:${number}:`]
}

export function subnetsOf(network: string): readonly [string, string] {
  const [four, six] = prefixesOf(network)
  return [`${four}0/24`, `${six}:/64`]
}

export function networkOf(address: string): string | undefined {
  return networkNames.find((name) => prefixesOf(name).some((prefix) => address.startsWith(prefix)))
}

/** Returns the name that a network has in Docker. */
export function dockerNameOf({ name, isNamed }: Network): string {
  return `${isNamed ? 'own' : 'app'}_${name}`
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
    client: choose(random, ['fresh', 'cached', 'idle']),
    replicas: !isPublished && !isNamed && random.below(5) === 0 ? 2 : 1,
    restart: choose(random, ['always', 'always', 'unless-stopped', 'no']),
    published: isPublished ? 8000 + number : undefined,
  }
}

export function drawApplication(random: Random): Application {
  const networks = networkNames.slice(0, choose(random, [1, 2, 2, 3])).map((name, at) => ({
    name,
    mtu: 1500,
    isInternal: at > 0 && random.below(3) === 0,
    isDualStack: random.below(3) === 0,
    isNamed: random.below(3) === 0,
  }))
  const empty = { networks, services: [] }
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

/** Returns the driver options or the labels. */
function settingsOf({ ingress, egress, isObserved }: Options = {}) {
  return {
    'org.midonet.ingress': ingress && (ingress.join(' ') || 'none'),
    'org.midonet.egress': egress && (egress.join(' ') || 'none'),
    'org.midonet.observe': isObserved ? 'true' : undefined,
  }
}

/** Returns the DNS proxy's address if a service has an egress list or is observed. */
function dnsOf(networks: readonly Network[], service: Service): string | undefined {
  const { networks: own, labels = {} } = service
  const all = [labels, ...Object.values(own), ...networks.filter(({ name }) => name in own)]
  return all.some(({ egress, isObserved }) => egress ?? isObserved) ? '169.254.0.53' : undefined
}

/** Returns the file as JSON, which is also YAML. The replicas are arguments of `up`. `isShared` makes the networks span hosts. */
export function composeFileOf(
  { services, networks }: Application,
  image: string,
  isShared = false,
): string {
  const definitionOf = (service: Service) => ({
    image,
    container_name: service.isNamed ? containerNameOf(service) : undefined,
    command: ['sleep', '1000000'],
    environment: { SERVICE: service.name },
    restart: service.restart,
    stop_signal: 'SIGKILL',
    dns: dnsOf(networks, service),
    ports: service.published && [`${service.published}:80`],
    labels: settingsOf(service.labels),
    networks: Object.fromEntries(
      Object.entries(service.networks).map(([key, own]) => [key, { driver_opts: settingsOf(own) }]),
    ),
  })
  const network = (network: Network) => ({
    name: network.isNamed ? dockerNameOf(network) : undefined,
    driver: 'midonet',
    driver_opts: { 'org.midonet.mtu': String(network.mtu), ...settingsOf(network) },
    internal: network.isInternal,
    enable_ipv6: network.isDualStack,
    ipam: {
      ...(isShared && {
        driver: 'midonet',
        options: { 'org.midonet.network': `app_${network.name}` },
      }),
      config: subnetsOf(network.name)
        .slice(0, network.isDualStack ? 2 : 1)
        .map((subnet) => ({ subnet })),
    },
  })
  return JSON.stringify({
    services: Object.fromEntries(services.map((service) => [service.name, definitionOf(service)])),
    networks: Object.fromEntries(networks.map((declared) => [declared.name, network(declared)])),
  })
}

/** Returns the arguments of the `docker` commands that start one container of each service, as Compose would. */
export function dockerCommandsOf({ services, networks }: Application, image: string): string[][] {
  const flag = (name: string, value: unknown) => (value ? [`--${name}=${value}`] : [])
  const pairsOf = (options?: Options) =>
    Object.entries(settingsOf(options)).flatMap(([key, text]) => (text ? `${key}=${text}` : []))
  const network = (network: Network) => [
    ...['network', 'create', '--driver=midonet', dockerNameOf(network)],
    ...pairsOf(network).map((pair) => `--opt=${pair}`),
    ...flag('internal', network.isInternal),
    ...flag('ipv6', network.isDualStack),
    ...flag('subnet', subnetsOf(network.name)[0]),
    ...flag('subnet', network.isDualStack && subnetsOf(network.name)[1]),
  ]
  const commandsOf = (service: Service) => {
    const { name, networks: own, restart, published, labels } = service
    const container = containerNameOf(service)
    // Docker 20.10 creates a container with one network only.
    const [first, ...others] = networks
      .filter((network) => network.name in own)
      .map((network) => ({
        network: dockerNameOf(network),
        settings: [
          `alias=${name}`,
          ...pairsOf(own[network.name]).map((pair) => `driver-opt=${pair}`),
        ],
      }))
    const create = [
      ...['create', `--name=${container}`, `--env=SERVICE=${name}`, `--restart=${restart}`],
      ...['--stop-signal=SIGKILL', `--network=name=${first?.network},${first?.settings.join()}`],
      ...pairsOf(labels).map((pair) => `--label=${pair}`),
      ...flag('dns', dnsOf(networks, service)),
      ...flag('publish', published && `${published}:80`),
    ]
    const connects = others.map(({ network: other, settings }) => [
      ...['network', 'connect', other, container],
      ...settings.map((setting) => `--${setting}`),
    ])
    return [[...create, image, 'sleep', '1000000'], ...connects, ['start', container]]
  }
  return [...networks.map(network), ...services.flatMap(commandsOf)]
}
