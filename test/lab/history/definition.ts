/** The Compose files and the `docker` commands that define an application. */
import { image, outsideAddress } from '../engine.ts'
import {
  type Application,
  bridgeNames,
  containerNameOf,
  dockerNameOf,
  isBridge,
  type Network,
  networksOf,
  type Options,
  type Service,
  subnetsOf,
} from './application.ts'

/** The texts are JSON, which is also YAML. */
export interface ComposeFiles {
  readonly base: string
  readonly override?: string
}

/** Returns the service whose program has sent a query as its first packet. */
export function senderOfFirstPacket(query: string): string | undefined {
  return /^(s\d+)\.first\.test\b/.exec(query)?.[1]
}

/** The probes find a container only some time after its start, so its program sends the first packet itself. */
function programOf({ name }: Service, rest = 'exec sleep 1000000'): readonly string[] {
  const query = `nslookup -type=a -retry=1 -timeout=1 ${name}.first.test. ${outsideAddress}`
  return ['sh', '-c', `env -i /bin/${query} >/dev/null 2>&1 & ${rest}`]
}

/** Returns the driver options or the labels. */
function settingsOf({ ingress, egress, isObserved }: Options = {}) {
  return {
    'org.midonet.ingress': ingress && (ingress.join(' ') || 'none'),
    'org.midonet.egress': egress && (egress.join(' ') || 'none'),
    'org.midonet.observe': isObserved ? 'true' : undefined,
  }
}

function labelsOf({ name, labels, unfiltered = [], misspelling }: Service) {
  const separator = Number(name.slice(1)) % 2 === 0 ? ',' : ' '
  const all = {
    ...settingsOf(labels),
    'org.midonet.unfiltered': unfiltered.join(separator) || undefined,
  }
  if (misspelling === undefined) return all
  const meant = `org.midonet.${misspelling.direction}` as const
  return { ...all, [meant]: undefined, [misspelling.key]: all[meant] }
}

/** Returns the DNS proxy's address if a service has an egress list or is observed on a MidoNet network. */
export function dnsOf({ networks }: Application, service: Service): string | undefined {
  const { networks: own, labels = {} } = service
  const joined = networks.filter(({ name }) => name in own)
  const all = joined.length === 0 ? [] : [labels, ...Object.values(own), ...joined]
  return all.some(({ egress, isObserved }) => egress ?? isObserved) ? '169.254.0.53' : undefined
}

function subnetsIn({ name, isDualStack }: Network): readonly string[] {
  return subnetsOf(name).slice(0, isDualStack ? 2 : 1)
}

/** Returns a service without what the override gives it. */
export function withoutOverride(service: Service): Service {
  const networks = Object.fromEntries(Object.keys(service.networks).map((name) => [name, {}]))
  return { ...service, networks, labels: undefined, unfiltered: undefined }
}

function composeNetworkOf(application: Application, network: Network, isShared: boolean) {
  return {
    name: network.isNamed ? dockerNameOf(network) : undefined,
    ...(!isBridge(application, network.name) && {
      driver: 'midonet',
      driver_opts: { 'org.midonet.mtu': String(network.mtu), ...settingsOf(network) },
    }),
    internal: network.isInternal,
    enable_ipv6: network.isDualStack,
    ipam: {
      ...(isShared && {
        driver: 'midonet',
        options: { 'org.midonet.network': `app_${network.name}` },
      }),
      config: subnetsIn(network).map((subnet) => ({ subnet })),
    },
  }
}

/**
 * Returns the file of an application, and an override with the policies of its services. The replicas are arguments
 * of `up`. `isShared` makes the networks span hosts.
 */
export function composeFilesOf(application: Application, isShared = false): Required<ComposeFiles> {
  const { services, networks, bridges = [] } = application
  const hookOf = (service: Service) => ({
    command: programOf(service, "trap 'exit 0' TERM; sleep 600 & wait"),
    environment: { HOOK: '1' },
  })
  const definitionOf = (service: Service) => ({
    image,
    container_name: service.isNamed ? containerNameOf(service) : undefined,
    command: programOf(service),
    pre_start: service.hasHook ? [hookOf(service)] : undefined,
    environment: { SERVICE: service.name },
    restart: service.restart,
    stop_signal: 'SIGKILL',
    dns: dnsOf(application, withoutOverride(service)),
    ports: service.published && [`${service.published}:80`],
    networks: Object.fromEntries(networksOf(service).map((key) => [key, {}])),
  })
  const policyOf = (service: Service) => ({
    dns: dnsOf(application, service),
    labels: labelsOf(service),
    networks: Object.fromEntries(
      Object.entries(service.networks).map(([key, own]) => [key, { driver_opts: settingsOf(own) }]),
    ),
  })
  const byName = <T extends { name: string }>(all: readonly T[], define: (item: T) => object) =>
    Object.fromEntries(all.map((item) => [item.name, define(item)]))
  return {
    base: JSON.stringify({
      services: byName(services, definitionOf),
      networks: byName([...networks, ...bridges], (network) =>
        composeNetworkOf(application, network, isShared),
      ),
    }),
    override: JSON.stringify({ services: byName(services, policyOf) }),
  }
}

/** Returns the arguments of `up` that set the numbers of replicas. */
export function scaleFlagsOf(services: readonly Service[]): string[] {
  return services
    .filter(({ replicas }) => replicas > 1)
    .map(({ name, replicas }) => `--scale=${name}=${replicas}`)
}

const flag = (name: string, value: unknown) => (value ? [`--${name}=${value}`] : [])
const pairsOf = (settings: Readonly<Record<string, string | undefined>>) =>
  Object.entries(settings).flatMap(([key, text]) => (text ? `${key}=${text}` : []))

/** Returns the arguments of the `docker` command that creates a network. */
export function networkCommandOf(application: Application, network: Network): string[] {
  return [
    ...['network', 'create', dockerNameOf(network)],
    ...flag('driver', !isBridge(application, network.name) && 'midonet'),
    ...pairsOf(settingsOf(network)).map((pair) => `--opt=${pair}`),
    ...flag('internal', network.isInternal),
    ...flag('ipv6', network.isDualStack),
    ...subnetsIn(network).map((subnet) => `--subnet=${subnet}`),
  ]
}

/** Returns the arguments of the `docker` commands that start one container of a service, as Compose would. */
export function containerCommandsOf(application: Application, service: Service): string[][] {
  const { name, networks: own, restart, published, createdOn } = service
  const container = containerNameOf(service)
  // Docker 20.10 creates a container with one network only.
  const [first, ...others] = [...application.networks, ...(application.bridges ?? [])]
    .filter((network) => networksOf(service).includes(network.name))
    .sort((a, b) => Number(b.name === createdOn) - Number(a.name === createdOn))
    .map((network) => ({
      network: dockerNameOf(network),
      settings: [
        ...(network.name === bridgeNames.builtIn ? [] : [`alias=${name}`]),
        ...pairsOf(settingsOf(own[network.name])).map((pair) => `driver-opt=${pair}`),
      ],
    }))
  const create = [
    ...['create', `--name=${container}`, `--env=SERVICE=${name}`, `--restart=${restart}`],
    '--stop-signal=SIGKILL',
    `--network=${[`name=${first?.network}`, ...(first?.settings ?? [])].join()}`,
    ...pairsOf(labelsOf(service)).map((pair) => `--label=${pair}`),
    ...flag('dns', dnsOf(application, service)),
    ...flag('publish', published && `${published}:80`),
  ]
  const connects = others.map(({ network, settings }) => [
    ...['network', 'connect', network, container],
    ...settings.map((setting) => `--${setting}`),
  ])
  return [[...create, image, ...programOf(service)], ...connects, ['start', container]]
}
