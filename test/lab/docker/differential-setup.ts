/** Seeded random set-ups of two Docker hosts, with a server in every container. */
import { addressOf } from '../../../topology/cidr.ts'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import type { Engine } from '../engine.ts'
import type { Random } from '../random.ts'
import { ports, Responder } from '../traffic/responder.ts'

export interface Container {
  readonly name: string
  readonly host: number
  /** False for a container on Docker's bridge network. */
  readonly isOurs: boolean
  readonly usesDnsProxy: boolean
  readonly addresses: readonly string[]
  /** The host ports of its first TCP port and of its UDP port. */
  readonly published: number | undefined
  readonly sockets: Responder
}

export interface Balancer {
  readonly address: string
  readonly hostPort: number
  readonly members: readonly Container[]
}

export interface Setup {
  readonly containers: readonly Container[]
  readonly balancer: Balancer | undefined
  /** The commands and objects of the set-up, for a failure report. */
  readonly log: readonly string[]
  remove(): Promise<void>
}

interface Network {
  readonly name: string
  readonly subnet: string
  readonly router: string | undefined
  readonly isInternal: boolean
  readonly isTenant: boolean
  readonly options: readonly string[]
}

const kinds = ['shared', 'shared', 'separate', 'private', 'internal', 'tenant', 'tenant'] as const

function planNetworks(random: Random, round: number, count: number): readonly Network[] {
  // The first two share a router, so that every set-up has routed traffic.
  const chosen = Array.from({ length: count }, (_, at) =>
    at < 2 ? 'shared' : (random.pick(kinds) ?? 'shared'),
  )
  return chosen.map((kind, at) => {
    const name = `n${round}x${at}`
    const isTenant = kind === 'tenant'
    const isInternal = kind === 'internal'
    const joins = kind === 'shared' || (isInternal && random.below(2) === 0)
    const router = joins ? `shared${round}` : kind === 'separate' || isTenant ? name : undefined
    const subnet = isTenant ? '10.90.0.0/24' : `10.${10 + (round % 70)}.${at}.0/24`
    const options = [
      ...['--ipam-driver', 'midonet', '--subnet', subnet, '-o', `org.midonet.bridge=${name}`],
      ...(router === undefined ? [] : ['-o', `org.midonet.router=${router}`]),
      ...(isInternal ? ['--internal'] : []),
      ...(isTenant ? ['--ipam-opt', `org.midonet.space=${name}`] : []),
      ...(isTenant && random.below(3) > 0 ? ['-o', `org.midonet.provider=provider${round}`] : []),
      ...(!isTenant && random.below(2) === 0
        ? ['--ipv6', '--subnet', `fd00:${round + 1}:${at + 1}::/64`]
        : []),
    ]
    return { name, subnet, router, isInternal, isTenant, options }
  })
}

/** Docker rejects an interface whose subnet the container already routes, as it does for an internal network's router. */
function canCombine(first: Network, second: Network): boolean {
  const isRouted = first.router !== undefined && first.router === second.router
  return first.subnet !== second.subnet && !(isRouted && (first.isInternal || second.isInternal))
}

const only = (port: number) => ({ is: { first: port, last: port } })
const tcp = (port: number) => ({ protocol: { is: 6 }, dstPorts: only(port) })
const udp = { protocol: { is: 17 }, dstPorts: only(ports.udp) }

/** Returns chains with random rules: two security groups, one with egress rules, and stateless port filters. */
function planChains(random: Random, round: number, networks: readonly Network[]) {
  const subnet = () => ({ is: random.pick(networks)?.subnet })
  const service = () =>
    random.pick([tcp(ports.tcp[0]), tcp(ports.tcp[1]), udp, { protocol: { is: 1 } }])
  const accept = () =>
    [{ ...service(), ...(random.below(2) === 0 && { src: subnet() }) }, 'accept'] as const
  const chains = {
    [`a${round}`]: [
      accept(),
      accept(),
      ...(random.below(2) === 0 ? [[undefined, 'reject'] as const] : []),
    ],
    [`b${round}`]: [accept(), accept(), accept()],
    [`b${round}-out`]: [
      [service(), 'drop'],
      [{ dst: subnet() }, 'drop'],
      [undefined, 'accept'],
    ] as const,
    [`replies${round}`]: [[{ protocol: { is: 6 }, srcPorts: only(ports.tcp[0]) }, 'drop']] as const,
    [`subnet${round}`]: [[{ dst: { ...subnet(), not: true } }, 'drop']] as const,
    [`unicast${round}`]: [[{ ethDst: { is: { address: 'ff:ff:ff:ff:ff:ff' } } }, 'drop']] as const,
  }
  return Object.entries(chains).flatMap(([id, rules]) => [
    ['chain', { id, name: id }] as const,
    ...rules.map(
      ([condition, kind], at) =>
        [
          'rule',
          { id: `${id}.${at}`, chain: id, position: at + 1, condition, action: { kind } },
        ] as const,
    ),
  ])
}

/** The records of the hosts' resolver. The outside has all of these addresses. */
export const records: Readonly<Record<string, readonly [string]>> = {
  'api.example.com': ['203.0.113.10'],
  'lan.example.com': ['172.30.0.10'],
  'www.example.org': ['203.0.113.11'],
  'lan.example.org': ['172.30.0.11'],
  'unlisted.example.net': ['203.0.113.12'],
}

/** Returns the random options of a network policy. `others` are the containers that its lists may name. */
function planPolicy(
  random: Random,
  own: Network,
  others: readonly { readonly name: string; readonly network: Network | undefined }[],
): string {
  const peers = others.flatMap(({ name, network }) => {
    if (network === undefined) return []
    const isRouted = network.router !== undefined && network.router === own.router
    return network === own
      ? [name, own.subnet]
      : isRouted
        ? [`${name}@${network.name}`, network.subnet]
        : []
  })
  const services = [
    '',
    `:${ports.tcp[0]}`,
    `:${ports.tcp[1]}`,
    `:${ports.udp}/udp`,
    '/icmp',
    ':80-81',
  ]
  const entry = (from: readonly string[]) => `${random.pick(from)}${random.pick(services)}`
  const list = (...groups: readonly (readonly string[])[]) =>
    random.below(8) === 0
      ? 'none'
      : groups.flatMap((group) => (group.length > 0 ? entry(group) : [])).join(' ')
  const general = ['host', 'host', 'internet', 'any', '203.0.113.0/24', '192.0.2.0/24']
  const names = own.isInternal ? [] : ['api.example.com', '*.example.org', 'lan.example.com']
  const sides = random.pick([['ingress'], ['egress'], ['egress'], ['ingress', 'egress']]) ?? []
  return Object.entries({
    ...(sides.includes('ingress') && {
      ingress: list(peers, peers, [...general, 'local-containers']),
    }),
    ...(sides.includes('egress') && { egress: list(peers, peers, general, names, names, names) }),
    ...(random.below(5) === 0 && { observe: 'true' }),
  })
    .map(([key, value]) => `,driver-opt=org.midonet.${key}=${value}`)
    .join('')
}

/** Creates `size` containers on random networks, and one on Docker's bridge. Most have lists if `hasPolicies`. */
export async function createSetup(
  engines: readonly [Engine, Engine],
  random: Random,
  round: number,
  size: number,
  hasPolicies: boolean,
): Promise<Setup> {
  const log: string[] = []
  const docker = (host: number, ...args: string[]) => {
    log.push(`h${host}: docker ${args.join(' ')}`)
    return engines[host === 0 ? 0 : 1].mustDocker(...args)
  }
  const transact = async (host: number, operations: readonly object[]) => {
    log.push(`h${host}: ${JSON.stringify(operations)}`)
    await engines[host === 0 ? 0 : 1].post('/v1/transaction', { operations })
  }
  const put = (objects: readonly (readonly [string, { id: string }])[]) =>
    objects.map(([kind, value]) => ({ op: 'put', kind, id: value.id, value }))
  const networks = planNetworks(random, round, Math.ceil(size / 2) + 1)
  const chains = planChains(random, round, networks)
  await transact(0, put(chains))
  for (const { name, options } of networks)
    for (const host of [0, 1])
      await docker(host, 'network', 'create', '-d', 'midonet', ...options, name)
  const containers: (Container & { readonly network: Network | undefined })[] = []
  const planned = Array.from({ length: size + 1 }, (_, at) => ({
    name: `c${round}x${at}`,
    network: at === size ? undefined : (networks[at] ?? random.pick(networks)),
  }))
  for (const [at, { name, network }] of planned.entries()) {
    const host = random.below(2)
    const engine = engines[host === 0 ? 0 : 1]
    // The group b has no reject rule, so every set-up has a default deny.
    const group = at === 1 ? 'b' : random.pick([undefined, undefined, undefined, 'a', 'b'])
    const isListed = hasPolicies && network !== undefined && at !== 1 && random.below(5) > 0
    const membership =
      group === undefined ? '' : `,driver-opt=org.midonet.security-groups=${group}${round}`
    const option = isListed ? planPolicy(random, network, planned) : membership
    const published = network?.isInternal !== true && random.below(2) === 0 ? 8000 + at : undefined
    const publish =
      published === undefined
        ? []
        : ['-p', `${published}:${ports.tcp[0]}`, '-p', `${published}:${ports.udp}/udp`]
    const attach = network === undefined ? 'bridge' : `name=${network.name}${option}`
    await docker(
      host,
      'run',
      '-d',
      '--name',
      name,
      '--network',
      attach,
      ...publish,
      ...(isListed || group === 'b' ? ['--dns', dnsProxyAddress] : []),
      'midonet-test',
      'sleep',
      '1000000',
    )
    const second = random.below(4) === 0 ? random.pick(networks) : undefined
    if (network !== undefined && second !== undefined && canCombine(network, second))
      await docker(host, 'network', 'connect', second.name, name)
    const { NetworkSettings } = await engine.askDocker<Inspected>(`/containers/${name}/json`)
    const attached = Object.values(NetworkSettings.Networks)
    if (network !== undefined && option === '' && random.below(5) === 0) {
      const filter = random.pick(['replies', 'subnet'])
      // The filter `subnet` denies ARP. Linux would still learn its gateway from a broadcast for another probe.
      const value = {
        inboundChain: `${filter}${round}`,
        ...(filter === 'subnet' && { outboundChain: `unicast${round}` }),
      }
      await transact(host, [{ op: 'patch', kind: 'port', id: attached[0]?.EndpointID, value }])
    }
    const addresses = attached
      .flatMap((attachment) => [attachment.IPAddress, attachment.GlobalIPv6Address])
      .filter(Boolean)
    const sockets = await Responder.open(await engine.namespaceOf(name), name, addresses)
    containers.push({
      name,
      host,
      isOurs: network !== undefined,
      usesDnsProxy: isListed && !network.isInternal,
      addresses,
      published,
      sockets,
      network,
    })
  }
  const members = containers
    .filter(({ network }) => network?.router === `shared${round}` && !network.isInternal)
    .slice(0, 1 + random.below(3))
  const balancer = { address: '10.200.0.1', hostPort: 9000, members }
  const objects = await balancerObjects(engines[0], round, balancer)
  await transact(0, put(objects))
  return {
    containers,
    balancer,
    log,
    async remove() {
      for (const { sockets } of containers) sockets.close()
      await transact(
        0,
        objects.toReversed().map(([kind, { id }]) => ({ op: 'delete', kind, id })),
      )
      for (const host of [0, 1]) {
        const names = containers.flatMap((container) =>
          container.host === host ? [container.name] : [],
        )
        if (names.length > 0) await docker(host, 'rm', '-f', ...names)
        await docker(host, 'network', 'rm', ...networks.map(({ name }) => name))
      }
    },
  }
}

interface Inspected {
  readonly NetworkSettings: {
    readonly Networks: Record<
      string,
      Record<'IPAddress' | 'GlobalIPv6Address' | 'EndpointID', string>
    >
  }
}

async function balancerObjects(
  engine: Engine,
  round: number,
  { address, hostPort, members }: Balancer,
) {
  const router = (await engine.objects('router')).find(({ name }) => name === `shared${round}`)?.id
  const endpoints = await engine.objects('endpoint')
  const routers = new Map(
    (await engine.objects('network')).map((network) => [network.id, network.router]),
  )
  const isBehindRouter = (own: string) =>
    endpoints.some(
      (endpoint) =>
        addressOf(String(endpoint.address)) === own && routers.get(endpoint.network) === router,
    )
  const up = { adminUp: true, loadBalancer: 'lb' }
  const pool = (protocol: string, port: number) => [
    ['balancerPool', { id: protocol, ...up }] as const,
    ...members.map(
      ({ name, addresses }) =>
        [
          'poolMember',
          {
            id: `${name}-${protocol}`,
            pool: protocol,
            address: addresses.find(isBehindRouter),
            port,
            weight: 1,
            adminUp: true,
          },
        ] as const,
    ),
    [
      'vip',
      {
        id: protocol,
        ...up,
        pool: protocol,
        address,
        protocol,
        port: ports.tcp[1],
        persistence: 'none',
        published: [{ hostPort, port: ports.tcp[1] }],
      },
    ] as const,
  ]
  return [
    ['loadBalancer', { id: 'lb', router, adminUp: true }] as const,
    ...pool('tcp', ports.tcp[0]),
    ...pool('udp', ports.udp),
  ]
}
