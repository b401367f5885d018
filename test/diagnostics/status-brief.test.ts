/** Tests of `midonet status` on an 80x24 terminal, and of the host problems that it reports. */
import test from 'ava'
import { formatBrief } from '../../cli/midonet/status-brief.ts'
import {
  findOverlapProblems,
  findUnderlayProblems,
} from '../../diagnostics/status/host-problems.ts'
import type { EndpointStatus, Status } from '../../diagnostics/status/status.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'

const network = (name: string): Status['networks'][number] => ({
  id: name,
  name,
  bridge: name,
  subnets: ['10.1.0.0/24'],
  router: 'r',
  internal: false,
  gateway: 'virtual',
  egress: [{ subnet: '10.1.0.0/24', mode: 'routed' }],
  mtu: 1500,
  endpoints: 0,
  host: undefined,
})

const endpoint = (n: number, more: Partial<EndpointStatus> = {}): EndpointStatus => ({
  id: `${n}`,
  network: 'red',
  host: 'm1',
  container: `web${n}`,
  address: `10.1.0.${n}/24`,
  mac: '02:00:00:00:00:01',
  interface: 'mn1',
  published: [],
  groups: [],
  groupsLabel: undefined,
  ...more,
})

const status: Status = {
  version: '0.1.0',
  managedPlugin: false,
  problemDetails: [],
  vips: [],
  vteps: [],
  passes: { reconciler: 0, gateway: 0 },
  host: { id: 'h', name: 'm1' },
  pid: 7,
  upS: 4000,
  ready: true,
  versions: { node: '20.19.0', kernel: '6.1.0' },
  problems: [],
  sessions: [],
  uplinks: [],
  repairs: [],
  forwarding: undefined,
  datapath: { kind: 'ebpf', why: 'selected by default', features: [] },
  store: { url: 'leveldb:///var/lib/midonet/topology', revision: 5, objects: {} },
  networks: [network('red')],
  endpoints: [endpoint(2, { published: ['0.0.0.0:8080->80/tcp'] }), endpoint(3)],
}

test('a terminal shows the lists of each container, and a pipe keeps its columns', (t) => {
  const listed = { ...status, endpoints: [endpoint(2, { policy: 'egress' }), endpoint(3)] }
  t.regex(formatBrief(listed, { isShort: true }), /POLICY.*\nweb2 .* egress/)
  t.notRegex(formatBrief(listed), /POLICY/)
})

test('a healthy host gets a one-line summary, followed by its networks and containers', (t) => {
  t.is(
    formatBrief(status),
    `m1: no problems
midonet 0.1.0, up 66 min, datapath ebpf, store leveldb

NETWORK  SUBNET       EGRESS  CONTAINERS
red      10.1.0.0/24  routed  2

CONTAINER  NETWORK  ADDRESS   PUBLISHED
web2       red      10.1.0.2  8080->80/tcp
web3       red      10.1.0.3  -`,
  )
})

test('a large status fits a terminal, and problems come first', (t) => {
  const endpoints = Array.from({ length: 200 }, (_, n) => endpoint(n))
  const networks = Array.from({ length: 30 }, (_, n) => network(n === 0 ? 'red' : `net${n}`))
  const many = [...endpoints, ...networks.map(({ id }, n) => endpoint(n, { network: id }))]
  const repairs = [{ time: '2026-01-01T00:00:00.000Z', what: 'link mn1: no endpoint uses it' }]
  const busy = { ...status, networks, repairs, endpoints: many, problems: ['etcd is unreachable'] }
  const lines = formatBrief(busy, { isShort: true }).split('\n')
  t.true(lines.length <= 23, `${lines.length} lines`)
  t.true(lines.every((line) => line.length <= 80))
  t.deepEqual(lines.slice(0, 2), ['m1: 1 problem', 'PROBLEM etcd is unreachable'])
  t.regex(lines.join('\n'), /^… and \d+ more containers; see midonet status --all$/m)
  t.is(formatBrief(busy).match(/^web/gm)?.length, many.length)
})

test('load balancers and the address of an IPv6-only container are shown', (t) => {
  const vip = {
    id: 'v',
    loadBalancer: 'front',
    pool: 'web',
    address: '10.9.0.1',
    protocol: 'tcp',
    port: 80,
  }
  const text = formatBrief({
    ...status,
    endpoints: [endpoint(2, { address: undefined, address6: 'fd00::2/64' })],
    vips: [{ ...vip, published: ['8080->80/tcp'], up: true, members: 3, healthyMembers: 2 }],
  })
  t.regex(text, /^web2 +red +fd00::2$/m)
  t.regex(text, /^front +10\.9\.0\.1:80\/tcp +web +2 of 3 +8080->80\/tcp$/m)
})

test('--all lists containers of other hosts with their host', (t) => {
  const withRemote = { ...status, endpoints: [endpoint(2), endpoint(9, { host: 'm2' })] }
  t.notRegex(formatBrief(withRemote), /web9/)
  t.regex(formatBrief(withRemote, { isAll: true }), /^web9 +m2 +red +10\.1\.0\.9$/m)
})

test('a missing underlay address and overlapping subnets are reported', async (t) => {
  const store = await openMemoryStore()
  await store.transact((draft) => {
    draft.put('host', { id: 'h', name: 'm1', interfaces: [] })
    draft.put('bridge', { id: 'b', adminUp: true })
    draft.put('router', { id: 'r', adminUp: true })
    draft.put('network', {
      id: 'red',
      bridge: 'b',
      ownsBridge: true,
      router: 'r',
      options: {},
      mtu: 1500,
      subnets: [{ subnet: '10.1.0.0/24' }],
      subnets6: [],
      internal: false,
      gatewayMode: 'virtual',
    })
    const mac = '02:00:00:00:00:01'
    draft.put('endpoint', { id: 'e', network: 'red', host: 'h', mac, publications: [] })
  })
  const vpn = { cidr: '10.0.0.0/8', owner: "this host's route to tun0" }
  const lan = { cidr: '192.168.1.0/24', owner: 'interface eth0 of this host' }
  const names = new Map([['red', 'shop']])
  t.deepEqual(findOverlapProblems(store, 'h', [lan], names), [])
  t.deepEqual(findOverlapProblems(store, 'h', [lan, vpn], names), [
    { code: 'subnet-overlap', network: 'shop', subnets: ['10.1.0.0/24'], ...vpn },
  ])
  // The stored record of the host has no interfaces.
  const interfaces = [{ name: 'eth0', mtu: 1500, up: true, addresses: ['10.8.0.1/16'] }]
  const host = { id: 'h', name: 'h', interfaces }
  t.deepEqual(findUnderlayProblems(store, host, '10.8.0.0/16', true), [])
  t.deepEqual(findUnderlayProblems(store, host, '10.9.0.0/16', true), [
    { code: 'underlay-address-missing', underlay: '10.9.0.0/16', isSetting: true },
  ])
})
