/** Tests of the fast path's plan and of the detection of third-party rules. */
import test from 'ava'
import type { RouteInUse } from '../../datapath/fast-path.ts'
import type { Link } from '../../datapath/link.ts'
import { type HostSnapshot, planFastPath } from '../../gateway/fast-path/plan.ts'
import type { DesiredPortMapping, DesiredUplink } from '../../gateway/host/desired.ts'
import type { Run } from '../../gateway/host/exec.ts'
import { findForeignRule } from '../../gateway/host/foreign-rules.ts'
import { toCidr } from '../../gateway/uplink/link.ts'
import { formatCidr, formatIp, parseIp } from '../../packet/address.ts'

const uplink: DesiredUplink = {
  id: 'u1',
  router: 'shop',
  interface: 'mu00000000001',
  datapathInterface: 'mn00000000001',
  hostAddress: '169.254.1.1',
  hostCidr: '169.254.1.1/30',
  routerAddress: '169.254.1.2',
  hostMac: '02:00:00:00:00:01',
  mtu: 1500,
  routedAddresses: { subnets: ['10.1.0.0/24'], overrides: [] },
  subnets: [{ subnet: '10.1.0.0/24', gateway: '10.1.0.1' }],
  routes: [],
  isShared: false,
  hairpin: ['10.1.0.0/24', '10.4.0.0/24'],
}

function link(index: number, name: string, kind?: string): Link {
  const mac = kind === 'wireguard' ? '' : '02:00:00:00:00:09'
  return { index, name, kind, mac, mtu: 1500, up: true, peerIndex: undefined, peerElsewhere: false }
}

function route(dst: string, device?: number, gateway = ''): RouteInUse {
  return { dst: toCidr(dst), device, gateway: parseIp(gateway) }
}

const host: HostSnapshot = {
  links: [link(2, 'eth0'), link(3, 'wg0', 'wireguard')],
  addresses: [
    { interface: 'eth0', cidr: '198.51.100.1/24' },
    { interface: 'eth0', cidr: '192.0.2.1/24' },
    { interface: 'wg0', cidr: '10.9.0.1/24' },
  ],
  routes: [
    route('192.0.2.1/32'),
    ...[route('0.0.0.0/0', 2, '192.0.2.254'), route('0.0.0.0/0', 3), route('10.9.0.0/24', 3)],
    route('198.51.100.0/24', 2),
    route('10.4.0.128/25', 2, '192.0.2.253'),
  ],
}

const indexes = new Map([[uplink.datapathInterface, 5]])

function routesOf(now: HostSnapshot, portMappings: readonly DesiredPortMapping[] = []): string[] {
  return planFastPath({ uplinks: [uplink], portMappings }, now, indexes).routes.map((entry) => {
    const more =
      entry.kind === 'device'
        ? ` as ${formatIp(entry.source)}${entry.isHairpin ? ' hairpin' : ''}`
        : ''
    return `${formatCidr(entry.dst)} ${entry.kind}${more}`
  })
}

test("the fast path mirrors the host's routes and handles only those on a supported device", (t) => {
  t.deepEqual(routesOf(host), [
    ...['0.0.0.0/8 host', '127.0.0.0/8 host', '224.0.0.0/3 host'],
    ...['10.1.0.0/24 uplink', '169.254.1.2/32 uplink', '169.254.1.0/30 host', '10.1.0.1/32 host'],
    '192.0.2.1/32 host',
    ...[
      '0.0.0.0/0 device as 192.0.2.1',
      '10.9.0.0/24 host',
      '198.51.100.0/24 device as 198.51.100.1',
    ],
    '10.4.0.128/25 device as 192.0.2.1',
  ])
})

test('a preferred default route through a tunnel keeps external traffic off the fast path', (t) => {
  const routes = [route('0.0.0.0/0', 3), ...host.routes]
  t.true(routesOf({ ...host, routes }).includes('0.0.0.0/0 host'))
})

function mapping(hostAddress: string | undefined, address: string): DesiredPortMapping {
  const common = { endpoint: 'e', interface: uplink.interface, protocol: 'tcp' } as const
  return { ...common, hostAddress, hostPort: 8080, address, port: 80 }
}

test('the fast path handles published TCP ports on the addresses of the device', (t) => {
  const portMappings = [
    mapping('192.0.2.1', '10.1.0.2'),
    mapping('127.0.0.1', '10.1.0.3'),
    mapping('::', '10.1.0.4'),
    mapping(undefined, '10.1.0.5'),
    { ...mapping(undefined, '10.1.0.6'), protocol: 'udp' as const },
  ]
  const { published, udpTargets } = planFastPath({ uplinks: [uplink], portMappings }, host, indexes)
  t.deepEqual(
    published.map(({ at, to }) => `${formatIp(at.address)} to ${formatIp(to.address)}`),
    ['192.0.2.1 to 10.1.0.2', '198.51.100.1 to 10.1.0.5'],
  )
  t.deepEqual(udpTargets, [{ address: toCidr('10.1.0.6/32').address, port: 80 }])
  t.deepEqual(
    routesOf(host, portMappings).filter((entry) => entry.endsWith('hairpin')),
    ['10.4.0.128/25 device as 192.0.2.1 hairpin', '10.4.0.0/24 device as 192.0.2.1 hairpin'],
  )
})

function table(name: string, chain: string, hook: string, ...rules: readonly string[]): string {
  const lines = [`type filter hook ${hook};`, ...rules].map((line) => `\t\t${line}\n`).join('')
  return `table ${name} {\n\tchain ${chain} {\n${lines}\t}\n}\n`
}

const accepting = 'forward priority filter; policy accept'
const ofIptables = table('ip filter', 'FORWARD', accepting, 'counter jump DOCKER-USER')

function foreignRuleOf(ruleset: string, rules = '', legacy?: string): Promise<string | undefined> {
  const run: Run = async (command, [first]) => {
    if (command === 'nft') return { code: 0, stdout: ruleset, stderr: '' }
    const listed = command === 'iptables' ? rules : legacy
    return { code: 0, stdout: first === '-V' ? 'v1.8.9 (nf_tables)' : (listed ?? ''), stderr: '' }
  }
  const tables = () => (legacy === undefined ? [''] : ['mangle'])
  const settings = {
    read: () => undefined,
    write: () => undefined,
    digestLegacyTables: () => '',
    tables,
  }
  const environment = { closed: ['docker0'], closedSubnets: ['172.17.0.0/16'], lan: [] }
  return findForeignRule({ run, settings, environment })
}

test('rules that do not affect uplink traffic do not disable the fast path', async (t) => {
  const rules = [
    ...['-P FORWARD DROP', '-P INPUT DROP', '-A INPUT -j DROP', '-A DOCKER-USER -j RETURN'],
    ...['-A FORWARD -j DOCKER-ISOLATION-STAGE-1', '-A FORWARD -i docker0 ! -o docker0 -j ACCEPT'],
    '-A FORWARD -m set --match-set docker-ext-bridges-v4 dst -j DOCKER',
    '-A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE',
    '-A PREROUTING -d 127.0.0.1/32 ! -i lo -p tcp -m tcp --dport 80 -j DROP',
    '-A FORWARD -i mu+ -m comment --comment midonet -j ACCEPT',
    '-A FORWARD -m comment --comment "midonet turned forwarding on for itself"',
  ]
  const others = [
    table('inet filter', 'forward', accepting),
    table('inet filter', 'input', 'input priority filter; policy drop', 'tcp dport 22 accept'),
    table('ip6 mine', 'forward', accepting, 'drop'),
    table('inet midonet', 'forward', accepting, 'drop'),
  ]
  t.is(await foreignRuleOf([ofIptables, ...others].join(''), rules.join('\n')), undefined)
})

for (const rule of [
  '-A DOCKER-USER -i docker0 -j DROP',
  '-A FORWARD -j ufw-before-forward',
  '-A FORWARD ! -i docker0 -j DROP',
  '-A FORWARD -s 172.16.0.0/12 -j DROP',
  '-A FORWARD -m comment --comment "not -i docker0 " -j DROP',
  '-A POSTROUTING -o eth0 -j SNAT --to-source 192.0.2.7',
])
  test(`the fast path is disabled by ${rule}`, async (t) => {
    t.is(await foreignRuleOf(ofIptables, rule), `iptables has the rule -t filter ${rule}`)
    t.is(await foreignRuleOf('', '', rule), `iptables-legacy has the rule -t mangle ${rule}`)
  })

test('the fast path is disabled by non-trivial nftables chains', async (t) => {
  for (const [name, hook, ...rules] of [
    ['inet filter', 'forward priority filter; policy drop'],
    ['ip filter', accepting, 'counter'],
    ['netdev early', 'ingress device "eth0" priority filter; policy accept', 'drop'],
  ] as const)
    t.is(
      await foreignRuleOf(table(name, 'mine', hook, ...rules)),
      `nftables has rules in ${name} mine`,
    )
})
