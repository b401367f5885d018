/** Tests of the gateway's reconciliation against an in-memory host. */

import test, { type ExecutionContext } from 'ava'
import { type Gateway, removeAll } from '../../gateway/gateway.ts'
import { formatProblem } from '../../problems/index.ts'
import { DeletionGuard } from '../../topology/deletion-guard.ts'
import type { Endpoint } from '../../topology/model.ts'
import type { Draft, Store } from '../../topology/store/store.ts'
import { removeUplink } from '../../topology/uplink.ts'
import { eventually } from '../wait.ts'
import { FakeHost } from './fake.ts'
import { openGateway } from './start.ts'
import {
  deleteNetwork,
  host as hostId,
  openTopology,
  publish,
  putEndpoint,
  putNetwork,
  putVip,
} from './topology.ts'

function start(t: ExecutionContext, store: Store, host: FakeHost) {
  return openGateway(t, { store, hostId, ...host.access })
}

/** Commits, and waits until the host reflects it. */
async function commit(store: Store, gateway: Gateway, work: Parameters<Store['transact']>[0]) {
  const { revision } = await store.transact(work)
  await gateway.settled(revision)
}

test('a host without networks is left unchanged', async (t) => {
  const host = new FakeHost()
  const store = await openTopology()
  const gateway = start(t, store, host)
  await gateway.settled(store.revision)
  t.deepEqual(host.links.list(), [])
  t.is(host.table, '')
  t.is(host.kernel.get('net/ipv4/ip_forward'), '0')
})

test('a network with egress has its link, address, route and rules once the gateway has settled', async (t) => {
  const host = new FakeHost()
  const store = await openTopology()
  const gateway = start(t, store, host)
  await commit(store, gateway, (draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const [uplink] = gateway.ruleInputs().state.uplinks
  const name = uplink?.interface ?? ''
  t.true(host.links.find(name)?.up)
  t.like(host.links.addresses()[0], { interface: name, cidr: `${uplink?.hostAddress}/30` })
  t.like(host.links.routes()[0], { dst: '10.1.0.0/24', interface: name })
  t.regex(host.table, /ip saddr 10\.1\.0\.0\/24 counter masquerade comment "egress"/)
  t.is(host.kernel.get('net/ipv4/ip_forward'), '1')
  t.deepEqual(gateway.repairs(), [])
  t.deepEqual(await gateway.problems(), [])
})

test('an uplink uses reverse path filtering only if the host does, and never in strict mode', async (t) => {
  for (const [all, found, wanted] of [
    ['0', '0', '0'],
    ['0', '1', '2'],
    ['0', '2', '2'],
    ['1', '0', '2'],
  ] as const) {
    const host = new FakeHost()
    const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
    const gateway = start(t, store, host)
    await gateway.settled(store.revision)
    const setting = `net/ipv4/conf/${gateway.ruleInputs().state.uplinks[0]?.interface}/rp_filter`
    host.kernel.set('net/ipv4/conf/all/rp_filter', all).set(setting, found)
    await commit(store, gateway, (draft) => putNetwork(draft, 'blue', 'r1', '10.2.0.0/24'))
    t.is(host.kernel.get(setting), wanted)
  }
})

test('everything is removed with the last network', async (t) => {
  const host = new FakeHost()
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const gateway = start(t, store, host)
  await gateway.settled(store.revision)
  t.is(host.links.list().length, 2)
  await commit(store, gateway, (draft) => deleteNetwork(draft, 'red'))
  t.deepEqual([host.links.list(), host.links.routes(), host.table], [[], [], ''])
  t.deepEqual(store.list('uplink'), [])
})

test('the published ports of a VIP are added and removed with it', async (t) => {
  const host = new FakeHost()
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const gateway = start(t, store, host)
  await gateway.settled(store.revision)
  await commit(store, gateway, (draft) => putVip(draft, 'r1', [{ hostPort: 8000, port: 80 }]))
  t.true(host.table.includes('tcp dport 8000'))
  await commit(store, gateway, (draft) => draft.delete('vip', 'web:tcp'))
  t.false(host.table.includes('tcp dport 8000'))
})

test('clients are local-containers while the server has a list, observes or is held', async (t) => {
  const host = new FakeHost()
  const id = 'a'.repeat(64)
  const put = (policy?: Endpoint['policy']) => (draft: Draft) => {
    putEndpoint(draft, id, 'red', '10.1.0.5/24', [publish('tcp 8080 80')])
    const endpoint = draft.get('endpoint', id)
    if (endpoint && policy) draft.put('endpoint', { ...endpoint, policy })
  }
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const gateway = start(t, store, host)
  const changes: readonly (readonly [(draft: Draft) => void, boolean])[] = [
    [put(), false],
    [put({ ingress: ['host'] }), true],
    [put({ egress: [] }), false],
    [put({ observes: true }), true],
    [put(), false],
    [(draft) => draft.put('chain', { id: `${id}-hold` }), true],
    [(draft) => draft.delete('chain', `${id}-hold`), false],
  ]
  for (const [at, [change, isJudging]] of changes.entries()) {
    await commit(store, gateway, change)
    t.is(host.table.includes('snat ip to 169.254.0.100'), isJudging, `change ${at}`)
  }
})

test('published ports follow their endpoint, and an endpoint without any runs no command', async (t) => {
  const host = new FakeHost()
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const gateway = start(t, store, host)
  await gateway.settled(store.revision)
  await gateway.settled(store.revision)
  host.commands.length = 0
  await commit(store, gateway, (draft) => putEndpoint(draft, 'a', 'red', '10.1.0.5/24', []))
  t.deepEqual(host.commands, [])
  await commit(store, gateway, (draft) =>
    putEndpoint(draft, 'b', 'red', '10.1.0.6/24', [publish('tcp 8080 80')]),
  )
  t.true(host.table.includes('tcp dport 8080 counter dnat ip to 10.1.0.6:80'))
  t.is(gateway.ruleInputs().state.portMappings.length, 1)
  await commit(store, gateway, (draft) => draft.delete('endpoint', 'b'))
  t.false(host.table.includes('8080'))
})

test("Docker's DROP policy gets one pair of accept rules, which is removed at the end", async (t) => {
  const host = new FakeHost()
  host.filter = ['-P FORWARD DROP', '-N DOCKER-USER']
  host.kernel.set('net/ipv4/ip_forward', '1')
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const gateway = start(t, store, host)
  await gateway.settled(store.revision)
  const rule = (direction: string) =>
    `-A FORWARD ${direction} mu+ -m comment --comment midonet -j ACCEPT`
  t.deepEqual(host.rules.toSorted(), [rule('-i'), rule('-o')])
  await gateway.close()
  await removeAll({ links: host.links, run: host.run, settings: host.settings })
  t.deepEqual([host.rules, host.table, host.links.list()], [[], '', []])
})

test('a host that did not forward before does not become a router for others', async (t) => {
  const host = new FakeHost()
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const gateway = start(t, store, host)
  await gateway.settled(store.revision)
  t.deepEqual(host.filter, ['-P FORWARD DROP'])
  t.is(host.rules.filter((rule) => rule.includes('mu+')).length, 2)
})

test('a host that forwards keeps its policy', async (t) => {
  const host = new FakeHost()
  host.kernel.set('net/ipv4/ip_forward', '1')
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const gateway = start(t, store, host)
  await gateway.settled(store.revision)
  t.deepEqual([host.filter, host.rules], [['-P FORWARD ACCEPT'], []])
})

test('a restarted agent adopts the existing links and rules', async (t) => {
  const host = new FakeHost()
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const first = start(t, store, host)
  await first.settled(store.revision)
  await first.settled(store.revision)
  await first.close()
  const before = host.links.list()
  host.commands.length = 0
  const second = start(t, store, host)
  await second.settled(store.revision)
  t.deepEqual(host.links.list(), before)
  t.false(host.commands.some((command) => command.includes(' -f ')))
  t.deepEqual(second.repairs(), [])
})

test('deleted links and routes are restored, and the repair is recorded', async (t) => {
  const host = new FakeHost()
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const first = start(t, store, host)
  await first.settled(store.revision)
  await first.close()
  for (const { name } of host.links.list()) host.links.remove(name)
  const second = start(t, store, host)
  await second.settled(store.revision)
  t.is(host.links.list().length, 2)
  t.true(second.repairs().some((what) => what.includes('of router r1: created')))
  t.true(second.repairs().some((what) => what.includes('route to 10.1.0.0/24 set')))
})

test('uplink interfaces that are not in the store are removed', async (t) => {
  const host = new FakeHost()
  host.links.createVeth({ name: 'mn123456789ab', peerName: 'mu123456789ab', mtu: 1500 })
  host.addLink('mule', undefined)
  const store = await openTopology()
  const gateway = start(t, store, host)
  await gateway.settled(store.revision)
  t.deepEqual(
    host.links.list().map(({ name }) => name),
    ['mule'],
  )
})

test("Docker's bridges are isolated from MidoNet's containers", async (t) => {
  const host = new FakeHost()
  for (const name of ['docker0', 'br-0123456789ab', 'br-lan']) host.addLink(name, 'bridge')
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const gateway = start(t, store, host)
  await gateway.settled(store.revision)
  t.true(host.table.includes('oifname { "br-0123456789ab", "docker0" } counter drop'))
  t.true(host.table.includes('oifname "br-*" oifname != "br-lan" counter drop'))
})

test('a missing nft fails waiting callers, and the gateway recovers once it is installed', async (t) => {
  const host = new FakeHost()
  host.missing.add('nft')
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const gateway = start(t, store, host)
  await t.throwsAsync(gateway.settled(store.revision), {
    code: 'COMMAND_MISSING',
    message: /install nftables/,
  })
  await eventually(t, async () => (await gateway.problems()).map(({ code }) => code), [
    'gateway-failed',
  ])
  t.regex((await gateway.problems()).map(formatProblem).join(), /install nftables/)
  host.missing.clear()
  await gateway.settled(store.revision)
  await eventually(t, () => gateway.problems(), [])
})

test('waiting callers get an error after close', async (t) => {
  const host = new FakeHost()
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const gateway = start(t, store, host)
  await gateway.close()
  const { revision } = await store.transact((draft) =>
    putNetwork(draft, 'blue', 'r1', '10.2.0.0/24'),
  )
  await t.throwsAsync(gateway.settled(revision + 1), { code: 'STOPPED' })
})

test('conntrack entries of remapped ports are flushed after the rules are applied', async (t) => {
  const host = new FakeHost()
  const store = await openTopology((draft) => {
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24')
    putEndpoint(draft, 'e1', 'red', '10.1.0.2/24', [publish('udp 53 53'), publish('tcp 80 80')])
  })
  const forgotten: string[] = []
  const connections = {
    forget(protocol: number, ports: ReadonlySet<number>) {
      forgotten.push(`${protocol}: ${[...ports].join(' ')} ${host.table.includes('udp dport 53')}`)
      return 0
    },
  }
  const gateway = openGateway(t, { store, hostId, ...host.access, connections })
  await gateway.settled(store.revision)
  // The port mappings of the previous agent are unknown.
  t.deepEqual(forgotten, [])
  await commit(store, gateway, (draft) => draft.delete('endpoint', 'e1'))
  await commit(store, gateway, (draft) =>
    putEndpoint(draft, 'e2', 'red', '10.1.0.3/24', [publish('udp 53 53'), publish('tcp 80 80')]),
  )
  t.deepEqual(forgotten, ['17: 53 false', '6: 80 false', '17: 53 true'])
})

const routers = ['r1', 'r2', 'r3', 'r4']

/** Sets up a host with several routers that each have an uplink. */
async function setUpUplinks(t: ExecutionContext) {
  const host = new FakeHost()
  const store = await openTopology((draft) => {
    routers.forEach((router, n) => {
      putNetwork(draft, `net-${router}`, router, `10.${n}.0.0/24`)
      putEndpoint(draft, `web-${router}`, `net-${router}`, `10.${n}.0.5/24`, [
        publish(`tcp 808${n} 80`),
      ])
    })
  })
  const deletionGuard = new DeletionGuard()
  const open = (other: Store) =>
    openGateway(t, { store: other, hostId, ...host.access, deletionGuard })
  const gateway = open(store)
  await gateway.settled(store.revision)
  const uplinks = () => host.links.list().filter(({ name }) => name.startsWith('mu')).length
  return { host, store, deletionGuard, gateway, open, uplinks }
}

test('deleting networks removes their uplinks, however many are deleted at once', async (t) => {
  const { store, deletionGuard, gateway, uplinks } = await setUpUplinks(t)
  await commit(store, gateway, (draft) => {
    for (const router of routers) {
      draft.delete('endpoint', `web-${router}`)
      deleteNetwork(draft, `net-${router}`)
    }
  })
  await gateway.settled(store.revision)
  t.deepEqual([uplinks(), deletionGuard.problems, store.list('uplink')], [0, [], []])
})

test('an emptied store does not cause the removal of uplinks', async (t) => {
  const { host, store, deletionGuard, gateway, uplinks } = await setUpUplinks(t)
  const table = host.table
  await commit(store, gateway, (draft) => {
    for (const router of routers) {
      draft.delete('endpoint', `web-${router}`)
      deleteNetwork(draft, `net-${router}`)
      for (const uplink of draft.list('uplink')) removeUplink(draft, uplink.id)
    }
    draft.delete('host', hostId)
  })
  t.is(uplinks(), 4)
  t.is(host.table, table)
  t.like(deletionGuard.problems, [
    { code: 'store-networks-missing', source: 'uplinks', gone: 4, all: 4 },
  ])
  // New uplinks are added next to the retained uplinks.
  await commit(store, gateway, (draft) => {
    draft.put('host', { id: hostId, name: 'one' })
    putNetwork(draft, 'new', 'r9', '10.9.0.0/24')
  })
  t.is(uplinks(), 5)
  for (const port of [8080, 8083]) t.true(host.table.includes(`tcp dport ${port}`))
  t.deepEqual(deletionGuard.confirm(), ['uplinks'])
  await commit(store, gateway, (draft) => putNetwork(draft, 'newer', 'r9', '10.8.0.0/24'))
  t.is(uplinks(), 1)
  t.false(host.table.includes('8080'))
})

test('an agent that starts with another store leaves uplinks and rules unchanged', async (t) => {
  const { host, deletionGuard, gateway, open, uplinks } = await setUpUplinks(t)
  await gateway.close()
  const { table } = host
  const second = open(await openTopology())
  await second.settled(0)
  t.deepEqual([uplinks(), host.table, deletionGuard.problems.length], [4, table, 1])
})

test('a route to containers does not replace the route to a network of the host', async (t) => {
  const host = new FakeHost()
  const lan = { dst: '10.0.0.0/16', gateway: undefined, interface: 'eth0' }
  const remoteRoute = { dst: '10.2.0.0/24', gateway: '10.0.0.1', interface: 'eth0' }
  for (const route of [lan, remoteRoute]) host.links.setRoute(route)
  const store = await openTopology((draft) => {
    putNetwork(draft, 'in-lan', 'r1', '10.0.7.0/24')
    putNetwork(draft, 'far', 'r1', '10.2.0.0/24')
    putNetwork(draft, 'free', 'r1', '10.3.0.0/24')
  })
  const gateway = start(t, store, host)
  await gateway.settled(store.revision)
  const routes = host.links.routes()
  t.deepEqual(routes.slice(0, 2), [lan, remoteRoute])
  t.deepEqual(
    routes.slice(2).map(({ dst }) => dst),
    ['10.3.0.0/24'],
  )
  t.deepEqual(await gateway.problems(), [
    { code: 'host-route-conflict', subnet: '10.0.7.0/24', interface: 'eth0' },
    { code: 'host-route-conflict', subnet: '10.2.0.0/24', interface: 'eth0' },
  ])
})

test('a restarted agent removes an obsolete gateway address, but no address of other software', async (t) => {
  const host = new FakeHost()
  const store = await openTopology()
  const first = start(t, store, host)
  await commit(store, first, (draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const name = first.ruleInputs().state.uplinks[0]?.interface ?? ''
  await first.close()
  host.links.addAddress(name, '10.2.0.1/24', { noPrefixRoute: true })
  host.links.addAddress(name, '10.3.0.1/24')
  await start(t, store, host).settled(store.revision)
  t.deepEqual(host.links.addresses().slice(1), [
    { interface: name, cidr: '10.1.0.1/24', noPrefixRoute: true },
    { interface: name, cidr: '10.3.0.1/24' },
  ])
})
