/** Generated Compose applications that vary what real files vary. */
import type { ComposeVersion } from '../docker/compose.ts'
import { image } from '../engine.ts'
import type { Random } from '../random.ts'
import { lanResolver } from './world.ts'

const proxy = '169.254.0.53'
const observing = { 'org.midonet.observe': 'true' }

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
}

export interface Application {
  readonly project: string
  readonly compose: ComposeVersion
  /** The place of the observe key: labels in a separate file, or a place in the application's own file. */
  readonly observedBy: 'file' | 'label' | 'network' | 'endpoint'
  readonly subnet: string
  readonly services: readonly Service[]
  /** An external network, and a service of another project on it. That project is observed, but never locked down. */
  readonly shared?: { readonly network: Network; readonly neighbor: Service }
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
    }
  })
  const neighbor = {
    project: `other-${project}`,
    name: random.pick([...names, 'traefik']) ?? '',
    networks: external,
    replicas: 1,
  }
  const place = random.pick(['file', 'label', 'network', 'endpoint'] as const) ?? 'file'
  // Debian's versions do not pass the options of an endpoint.
  const observedBy = place === 'endpoint' && compose !== '5' ? 'file' : place
  const [network] = external
  return {
    project,
    compose,
    observedBy,
    subnet: `10.77.${lane}.0/24`,
    services,
    ...(network && { shared: { network, neighbor } }),
  }
}

/** Returns the file of some services. `isRemoved` selects the endpoint options that the user has been asked to remove. */
export function composeFile(
  { observedBy, compose, subnet, shared }: Application,
  services: readonly Service[],
  isRemoved: (service: Service, network: Network) => boolean = () => false,
): string {
  const base = { image, command: 'sleep 600', stop_signal: 'SIGKILL' }
  const definitions = services.flatMap((service) => {
    const { name, dns, alias, address, published } = service
    // Compose 1 cannot put the proxy before a server of another file.
    const hasProxy = observedBy !== 'file' || (compose === '1.29' && dns !== undefined)
    const attachments = service.networks.map((network) => [
      network.key,
      {
        ...(alias && { aliases: [alias] }),
        ...(network.key === 'default' && { ipv4_address: address }),
        ...(observedBy === 'endpoint' &&
          !isRemoved(service, network) && { driver_opts: observing }),
      },
    ])
    const definition = {
      ...base,
      container_name: service.containerName,
      deploy: { replicas: service.replicas },
      dns: hasProxy ? [proxy, ...(dns ? [dns] : [])] : dns,
      labels: ['tier=test', ...(observedBy === 'label' ? ['org.midonet.observe=true'] : [])],
      ports: published && [`${published}:80`],
      networks: Object.fromEntries(attachments),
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
            driver: 'midonet',
            internal: isInternal,
            ...(!name.endsWith(`_${key}`) && { name }),
            ...(key === 'default' && { ipam: { config: [{ subnet }] } }),
            ...(observedBy === 'network' && { driver_opts: observing }),
          },
    ])
  return JSON.stringify({
    services: Object.fromEntries(definitions),
    networks: Object.fromEntries(networks),
  })
}

/** Returns the file that the tutorial adds to observe an application. */
export function observeFile({ compose, services }: Application): string {
  const lines = services.map(({ name, dns }) => {
    const servers = dns === undefined || compose === '1.29' ? proxy : `!override [${proxy}, ${dns}]`
    return `  "${name}": { dns: ${servers}, labels: ${JSON.stringify(observing)} }`
  })
  return ['services:', ...lines].join('\n')
}
