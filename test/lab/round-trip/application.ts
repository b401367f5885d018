/** Generated Compose applications that vary what real files vary. */
import { stringify } from 'yaml'
import type { ComposeVersion } from '../docker/compose.ts'
import { image } from '../engine.ts'
import type { Random } from '../random.ts'
import { hookServer, lanResolver } from './world.ts'

const proxy = '169.254.0.53'
const observing = { 'org.midonet.observe': 'true' }

const secondFiles: readonly Application['second'][] = [
  undefined,
  undefined,
  { name: 'compose.override.yml' },
  { name: 'compose.override.yaml' },
  { name: 'docker-compose.override.yml' },
  { name: 'docker-compose.override.yaml' },
  { name: 'ports.yaml', listedIn: '.env' },
  { name: 'ports.yaml', listedIn: 'shell' },
]

export interface Network {
  readonly key: string
  readonly name: string
  readonly isInternal?: boolean
}

export interface Service {
  readonly project: string
  readonly name: string
  readonly networks: readonly Network[]
  readonly replicas: number
  readonly containerName?: string
  readonly alias?: string
  readonly published?: number
  /** The service's own DNS server. */
  readonly dns?: string
  /** The fixed address of a service that is the DNS server of others. */
  readonly address?: string
  readonly hasSidecar?: boolean
  /** It has a profile, and runs only through `compose run`. */
  readonly isJob?: boolean
  /** It starts only after its hook has connected to a server. */
  readonly hasHook?: boolean
}

export interface Application {
  readonly project: string
  readonly compose: ComposeVersion
  /** Whether the user types `docker compose`. */
  readonly isPlugin: boolean
  /** `command` starts on the bridge. Otherwise the user has written the observe key at this place. */
  readonly observedBy: 'command' | 'label' | 'network' | 'endpoint'
  /** Whether the user saves the output of `policy suggest` instead of running `midonet enforce`. */
  readonly isPasted: boolean
  /** The user's second file, which has the published ports, and the place that lists it if Compose would not find it. */
  readonly second?: { readonly name: string; readonly listedIn?: '.env' | 'shell' }
  readonly style: 'json' | 'yaml'
  readonly subnet: string
  readonly services: readonly Service[]
  /** An external network, and a service of another project on it. That project is observed, or locked from the start. */
  readonly shared?: {
    readonly network: Network
    readonly neighbor: Service
    readonly isLocked: boolean
  }
}

/** Generates an application. Those of different lanes can run at the same time. */
export function generateApplication(
  random: Random,
  project: string,
  lane: number,
  compose: ComposeVersion,
): Application {
  const oneIn = (count: number) => random.below(count) === 0
  const front = {
    key: 'default',
    name: random.pick([`${project}_default`, `lan-${project}`, project]) ?? '',
  }
  const back = oneIn(2) ? [{ key: 'back', name: `${project}_back`, isInternal: oneIn(2) }] : []
  const external = oneIn(2) ? [{ key: 'edge', name: `proxy-${project}` }] : []
  const resolver = random.pick([undefined, lanResolver, `10.77.${lane}.53`])
  // Some names are keywords of YAML or of lists, or look like numbers or DNS names.
  const names = [
    'web',
    random.pick(['db', 'no', 'host', 'My.Db', '1e3']) ?? '',
    ...(oneIn(4) ? ['worker'] : []),
  ]
  const services = names.map((name, at): Service => {
    const isResolver = at === 1 && resolver !== undefined && resolver !== lanResolver
    const further = [...back, ...external].filter(() => !oneIn(3))
    const hasFront = at === 0 || isResolver || further.length === 0 || oneIn(2)
    const networks = [...(hasFront ? [front] : []), ...further]
    const isSingle = isResolver || !oneIn(5)
    return {
      project,
      name,
      networks,
      replicas: isSingle ? 1 : 2,
      ...(isSingle && oneIn(2) && { containerName: `box${at}.${project}` }),
      ...(oneIn(3) && { alias: `alias${at}` }),
      ...(isSingle && hasFront && oneIn(2) && { published: 8000 + 10 * lane + at }),
      ...(at === 0 && resolver !== undefined && { dns: resolver }),
      ...(isResolver && { address: resolver }),
      hasSidecar: isSingle && oneIn(6),
      hasHook: at === 0 && compose === '5' && oneIn(3),
    }
  })
  const neighbor = {
    project: `other-${project}`,
    name: random.pick([...names, 'traefik']) ?? '',
    networks: external,
    replicas: 1,
  }
  const place = oneIn(3) ? random.pick(['label', 'network', 'endpoint'] as const) : undefined
  // Debian's versions do not pass the options of an endpoint.
  const observedBy = (place === 'endpoint' && compose !== '5' ? undefined : place) ?? 'command'
  const isPasted = observedBy !== 'command' && oneIn(2)
  const second = isPasted ? undefined : random.pick(secondFiles)
  const job = { project, name: 'backup', networks: [front, ...back], replicas: 1, isJob: true }
  const [network] = external
  return {
    project,
    compose,
    isPlugin: compose !== '1.29' && oneIn(2),
    observedBy,
    isPasted,
    ...(second && { second }),
    style: oneIn(4) ? 'json' : 'yaml',
    subnet: `10.77.${lane}.0/24`,
    services: [...services, ...(oneIn(2) ? [job] : [])],
    ...(network && { shared: { network, neighbor, isLocked: oneIn(2) } }),
  }
}

/** Returns the files of some services. `isRemoved` selects the endpoint options that the user has been asked to remove. */
export function composeFiles(
  { observedBy, subnet, shared, second, style }: Application,
  services: readonly Service[],
  isRemoved: (service: Service, network: Network) => boolean = () => false,
): Record<string, string> {
  const base = { image, command: 'sleep 600', stop_signal: 'SIGKILL' }
  const isOnBridge = observedBy === 'command'
  const portsOf = ({ published }: Service) => published && [`${published}:80`]
  const definitions = services.flatMap((service) => {
    const { name, dns, alias, address } = service
    const attachments = service.networks.map((network) => [
      network.key,
      {
        ...(alias && { aliases: [alias] }),
        ...(network.key === 'default' && { ipv4_address: address }),
        ...(observedBy === 'endpoint' &&
          !isRemoved(service, network) && { driver_opts: observing }),
      },
    ])
    const isLocked = service === shared?.neighbor && shared.isLocked
    const policy = isLocked ? ['egress=none', 'observe=false'] : ['observe=true']
    const definition = {
      ...base,
      container_name: service.containerName,
      deploy: { replicas: service.replicas },
      dns: isOnBridge ? dns : [proxy, ...(dns ? [dns] : [])],
      labels: [
        'tier=test',
        ...(observedBy === 'label' ? policy.map((label) => `org.midonet.${label}`) : []),
      ],
      ports: second ? undefined : portsOf(service),
      networks: Object.fromEntries(attachments),
      ...(service.isJob && { profiles: ['tools'] }),
      ...(service.hasHook && {
        pre_start: [{ command: ['nc', '-w', '5', hookServer, '80', '-e', 'true'] }],
      }),
    }
    const sidecar = [`${name}-sidecar`, { ...base, network_mode: `service:${name}` }]
    return [[name, definition], ...(service.hasSidecar ? [sidecar] : [])]
  })
  const networks = services
    .flatMap((service) => service.networks)
    .map(({ key, name, isInternal }) => [
      key,
      key === shared?.network.key
        ? { name, external: true }
        : {
            driver: isOnBridge ? undefined : 'midonet',
            internal: isInternal,
            ...(!name.endsWith(`_${key}`) && { name }),
            ...(key === 'default' && { ipam: { config: [{ subnet }] } }),
            ...(observedBy === 'network' && { driver_opts: observing }),
          },
    ])
  const format = (value: object) =>
    style === 'json' ? JSON.stringify(value) : `# Mine\n${stringify(value, { compat: 'yaml-1.1' })}`
  const own = services.map((service) => [
    service.name,
    { ports: portsOf(service), labels: { own: 'x' } },
  ])
  return {
    'compose.yaml': format({
      services: Object.fromEntries(definitions),
      networks: Object.fromEntries(networks),
    }),
    ...(second && { [second.name]: format({ services: Object.fromEntries(own) }) }),
    ...(second?.listedIn === '.env' && { '.env': `COMPOSE_FILE=compose.yaml:${second.name}\n` }),
  }
}
