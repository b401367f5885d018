/** The prepared flows during changes, with agents that apply them but have no time for packets or preparation. */
import { inspect } from 'node:util'
import test from 'ava'
import { isRecirculated } from '../../packet/flow-key.ts'
import { tcpSyn } from '../../packet/tcp.ts'
import { addressOf, VipCluster } from './vip-cluster.ts'
import { put } from './world.ts'

const places = { 'c1-2': 'h1', 'c2-2': 'h1', 'c2-3': 'h1', 'c2-4': 'h2', 'c2-5': 'h3' }
const clients = ['c1-2', 'c2-2', 'c2-3', 'up-h1', 'up-h2', 'up-h3']

/** Gives the members an ingress list with some ports. */
function putList(cluster: VipCluster, ports: readonly number[]): void {
  const accept = { kind: 'accept' } as const
  const lines = [
    { condition: { flow: { is: 'return' } }, action: accept },
    { condition: { ethType: { is: 0x0806 } }, action: accept },
    ...ports.map((port) => ({
      condition: { protocol: { is: 6 }, dstPorts: { is: { first: port, last: port } } },
      action: accept,
    })),
    { action: { kind: 'drop' } },
  ] as const
  const members = cluster.topology.list('port').filter(({ id }) => /^c2-[345]$/.test(id))
  cluster.put(
    put('chain', { id: 'in' }),
    put('chain', { id: 'out' }),
    put('rule', { id: 'out-0', chain: 'out', position: 0, ...lines[0] }),
    ...lines.map((line, position) =>
      put('rule', { id: `in-${position}`, chain: 'in', position, ...line }),
    ),
    ...members.map((port) => put('port', { ...port, outboundChain: 'in', inboundChain: 'out' })),
  )
}

function start(family: 4 | 6, others = {}): VipCluster {
  const cluster = new VipCluster(family, { ...others, ...places })
  putList(cluster, [8080, 8081])
  cluster.addMembers(['c2-3', 'c2-4'])
  cluster.stopAgents()
  return cluster
}

function apply(cluster: VipCluster, change: () => void): void {
  for (const host of cluster.hosts) host.isDead = false
  change()
  for (const host of cluster.hosts) host.isDead = true
}

const otherVip = (family: 4 | 6) =>
  put('vip', {
    id: 'other',
    loadBalancer: 'lb',
    pool: 'pool',
    address: addressOf('c2-5001', family),
    port: 81,
    protocol: 'tcp',
    persistence: 'none',
    adminUp: true,
  })

const requestsOf = (cluster: VipCluster, first: number) =>
  clients.flatMap((at, client) =>
    [0, 1, 2, 3, 4, 5].map((n) => cluster.request(at, 'tcp', first + n, client)),
  )

/** Returns the flows of first passes. The later passes of a former member stay as long as its port. */
const flowsOf = ({ hosts }: VipCluster) =>
  hosts.map(({ datapath }) =>
    [...datapath.flows()]
      .filter(({ key }) => !isRecirculated(key))
      .map(({ key, mask, guard, actions }) =>
        inspect([`${key}`, `${mask}`, guard, actions], { depth: 9 }),
      )
      .sort(),
  )

for (const family of [4, 6] as const) {
  test(`no change of members, lists or VIPs costs another member a request: IPv${family}`, (t) => {
    const cluster = start(family)
    const changes: Record<string, () => void> = {
      'a member starts': () => cluster.addMembers(['c2-5'], 8080, 0),
      'a list grows': () => putList(cluster, [8080, 8081, 8082]),
      'a member is drained': () => cluster.addMembers(['c2-4'], 8080, 0),
      'a member is removed': () => cluster.remove('poolMember', 'c2-4'),
      'a VIP is added': () => cluster.put(otherVip(family)),
    }
    for (const [at, [name, change]] of Object.entries(changes).entries()) {
      apply(cluster, change)
      for (const request of requestsOf(cluster, 40_000 + 10 * at))
        t.notThrows(() => cluster.open(request), name)
    }
  })

  test(`a list that shrinks closes its port at once: IPv${family}`, (t) => {
    const cluster = start(family)
    apply(cluster, () => putList(cluster, [8082, 8081]))
    for (const request of requestsOf(cluster, 40_000))
      t.is(cluster.carry(request, tcpSyn), undefined)
  })

  test(`a new member leaves most flows alone, and its removal no flow behind: IPv${family}`, (t) => {
    const cluster = start(family)
    const before = flowsOf(cluster)
    const counts = () => cluster.hosts.map(({ forwarder }) => forwarder.status())
    const [first] = counts()
    apply(cluster, () => cluster.addMembers(['c2-5']))
    t.true((counts()[0]?.installed ?? 0) - (first?.installed ?? 0) < (first?.flows ?? 0) / 4)
    cluster.stopAgents()
    apply(cluster, () => cluster.remove('poolMember', 'c2-5'))
    cluster.stopAgents()
    t.deepEqual(flowsOf(cluster), before)
  })
}

test('beyond its bound, a change still replaces the flows that are in use', (t) => {
  const others = Array.from({ length: 48 }, (_, at) => [`c${1 + (at % 2)}-${10 + at}`, 'h1'])
  const cluster = start(4, Object.fromEntries(others))
  const requests = requestsOf(cluster, 40_000)
  const arrived = requests.map((request) => cluster.open(request))
  const flows = () => cluster.host('h1').forwarder.status().flows
  const before = flows()
  apply(cluster, () => cluster.put(otherVip(4)))
  t.true(flows() < before - 100)
  t.deepEqual(
    requests.map((request) => cluster.open(request)),
    arrived,
  )
})
