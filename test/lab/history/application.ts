/** A generated Compose application, and the oracle that says what it allows. It shares no code with the product. */
import type { Random } from '../random.ts'

/** The external servers by name. They listen on port 80. */
export const servers = {
  'api.example.com': '44.1.0.1',
  'www.example.org': '44.1.0.2',
  'secret.example.net': '44.1.0.3',
} as const

export interface Service {
  readonly name: string
  readonly network: string
  /** Whether it resolves a name for each connection, resolves it once, or keeps one idle connection. */
  readonly client: 'fresh' | 'cached' | 'idle'
  readonly ingress: readonly string[] | undefined
  readonly egress: readonly string[] | undefined
}

export interface Network {
  readonly name: string
  readonly mtu: number
  /** The default of its services. */
  readonly ingress: readonly string[] | undefined
}

export interface Application {
  readonly services: readonly Service[]
  readonly networks: readonly Network[]
}

/** Draws the lists of a service. One in four is missing. */
export function drawLists(random: Random, peers: readonly string[]) {
  const draw = (entries: readonly string[]) =>
    random.below(4) === 0 ? undefined : entries.filter(() => random.below(3) > 0)
  const containers = peers.map((peer) => `${peer}:80`)
  const external = ['api.example.com:80', random.pick(['*.example.org:80', '44.1.0.2:80']) ?? '']
  return { ingress: draw(containers), egress: draw([...containers, ...external]) }
}

export function drawApplication(random: Random): Application {
  const networks = ['front', 'back']
    .slice(random.below(2))
    .map((name) => ({ name, mtu: 1500, ingress: undefined }))
  const names = Array.from({ length: 4 + random.below(3) }, (_, at) => `s${at}`)
  const services = names.map((name, at) => ({
    name,
    network: networks[at % networks.length]?.name ?? '',
    client: (['idle', 'cached', 'fresh'] as const)[at % 3] ?? 'fresh',
    ...drawLists(random, names),
  }))
  return { services, networks }
}

/** Returns whether the reference manual allows a service to connect to port 80 of a server or of another service. */
export function allows({ services, networks }: Application, from: string, to: string): boolean {
  const client = services.find(({ name }) => name === from)
  const server = services.find(({ name }) => name === to)
  const has = (list: readonly string[] | undefined, ...peers: string[]) =>
    list === undefined || peers.some((peer) => list.includes(`${peer}:80`))
  if (server === undefined)
    return has(client?.egress, to, to.replace(/^[^.]+/, '*'), servers[to as keyof typeof servers])
  const ingress = server.ingress ?? networks.find(({ name }) => name === server.network)?.ingress
  return client?.network === server.network && has(client.egress, to) && has(ingress, from)
}

/** Returns whether a service may look up an external name. */
export function resolves({ services }: Application, from: string, name: string): boolean {
  const { egress } = services.find((one) => one.name === from) ?? {}
  return [name, name.replace(/^[^.]+/, '*')].some((one) => egress?.includes(`${one}:80`) ?? true)
}

export function composeFileOf({ services, networks }: Application, image: string): string {
  const option = (key: string, list: readonly string[] | undefined) =>
    list && { [`org.midonet.${key}`]: list.join(' ') || 'none' }
  const service = ({ name, network, ingress, egress }: Service) => ({
    image,
    // Compose drops the alias of a container that it reconnects, also on the bridge driver. This name stays.
    container_name: name,
    command: ['nc', '-ll', '-p', '80', '-e', 'echo', name],
    restart: 'always',
    stop_grace_period: '0s',
    ...(egress && { dns: '169.254.0.53' }),
    networks: {
      [network]: { driver_opts: { ...option('ingress', ingress), ...option('egress', egress) } },
    },
  })
  const network = ({ mtu, ingress }: Network) => ({
    driver: 'midonet',
    driver_opts: { 'org.midonet.mtu': String(mtu), ...option('ingress', ingress) },
  })
  return JSON.stringify({
    services: Object.fromEntries(services.map((one) => [one.name, service(one)])),
    networks: Object.fromEntries(networks.map((one) => [one.name, network(one)])),
  })
}
