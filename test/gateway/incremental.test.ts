/** Tests that the gateway's work follows the changes of the store and the kernel, and not the size of the host. */

import test, { type ExecutionContext } from 'ava'
import { desiredState } from '../../gateway/host/desired.ts'
import { renderRuleset } from '../../gateway/host/nftables.ts'
import { parseListing } from '../../gateway/host/table.ts'
import type { Draft } from '../../topology/store/store.ts'
import fc from '../fast-check.ts'
import { eventually, waitFor } from '../wait.ts'
import { FakeHost } from './fake.ts'
import { openGateway } from './start.ts'
import {
  deleteNetwork,
  host as hostId,
  openTopology,
  publish,
  putEndpoint,
  putNetwork,
} from './topology.ts'

/** Starts a gateway for routers that each have a network with five published ports. */
async function setUp(t: ExecutionContext, routers: number, checkMs = 3_600_000) {
  const host = new FakeHost()
  const store = await openTopology((draft) => {
    for (let n = 0; n < routers; n++) {
      putNetwork(draft, `net${n}`, `r${n}`, `10.1.${n}.0/24`)
      const ports = [0, 1, 2, 3, 4].map((at) => publish(`tcp ${20_000 + 5 * n + at} 80`))
      putEndpoint(draft, `web${n}`, `net${n}`, `10.1.${n}.5/24`, ports)
    }
  })
  const gateway = openGateway(t, { store, hostId, ...host.access, checkMs })
  await gateway.settled(store.revision)
  await gateway.check()
  /** Commits, and returns the work that the gateway does for it. */
  const commit = async (work: (draft: Draft) => void) => {
    const reads = host.reads
    const commands = host.commands.length
    const scripts = host.scripts.length
    await gateway.settled((await store.transact(work)).revision)
    return {
      reads: host.reads - reads,
      commands: host.commands.slice(commands),
      lines: host.scripts.slice(scripts).join('').split('\n').length,
    }
  }
  const passes = (count: number) => {
    const target = gateway.passes + count
    return waitFor(
      'checks',
      () => gateway.passes,
      (now) => now > target,
    )
  }
  return { host, store, gateway, commit, passes }
}

test('a network or a published port costs one small nft script, whatever the host has', async (t) => {
  const changes: readonly ((draft: Draft) => void)[] = [
    (draft) => putNetwork(draft, 'new', 'new', '10.9.0.0/24'),
    (draft) => putEndpoint(draft, 'more', 'net0', '10.1.0.6/24', [publish('tcp 20999 80')]),
    (draft) => draft.delete('endpoint', 'more'),
    (draft) => deleteNetwork(draft, 'new'),
  ]
  const small = await setUp(t, 5)
  const large = await setUp(t, 100)
  for (const change of changes) {
    const few = await small.commit(change)
    const many = await large.commit(change)
    t.deepEqual(many.commands, ['nft -f -'])
    t.is(many.reads, few.reads)
    t.true(many.lines < 100, `${many.lines} lines`)
  }
})

test('a port that is published on another host causes no work', async (t) => {
  const { gateway, store, commit } = await setUp(t, 1)
  const { state } = gateway.ruleInputs()
  const work = await commit((draft) => {
    draft.put('host', { id: 'host2', name: 'two' })
    const publications = [publish('tcp 80 80')]
    const addresses = { mac: '02:00:00:00:02:02', address: '10.1.0.7/24' }
    draft.put('endpoint', { id: 'far', network: 'net0', host: 'host2', publications, ...addresses })
  })
  await gateway.settled(store.revision)
  t.like(work, { reads: 0, lines: 1 })
  t.deepEqual(work.commands, [])
  t.is(gateway.ruleInputs().state, state)
})

test('an idle gateway runs no command, even in its full comparisons', async (t) => {
  const { host, gateway, passes } = await setUp(t, 3, 1)
  await passes(2)
  const commands = host.commands.length
  const reads = host.reads
  await eventually(t, () => host.reads > reads, true)
  await passes(40)
  t.deepEqual(host.commands.slice(commands), [])
  t.deepEqual(gateway.repairs(), [])
})

test('a change is applied between the steps of a full comparison', async (t) => {
  const { gateway, commit } = await setUp(t, 100)
  const order: string[] = []
  await Promise.all([
    gateway.check().then(() => order.push('comparison')),
    commit((draft) => draft.delete('endpoint', 'web0')).then(() => order.push('change')),
  ])
  t.deepEqual(order, ['change', 'comparison'])
})

test('damage that the kernel reports is repaired without a full comparison', async (t) => {
  t.timeout(60_000)
  const { host, gateway } = await setUp(t, 6, 200)
  const { links } = host
  const [a, b, c, d, e] = gateway.ruleInputs().state.uplinks
  if (!a || !b || !c || !d || !e) return t.fail()
  const describe = () => [
    links
      .list()
      .map(({ name, up, mtu }) => `${name} ${up} ${mtu}`)
      .sort(),
    [...links.addresses(), ...links.routes()].map((entry) => JSON.stringify(entry)).sort(),
  ]
  const before = describe()
  let comparisons = 0
  links.readAll = () => void comparisons++
  links.remove(a.interface)
  links.setDown(b.interface)
  links.setUp(b.interface)
  links.removeAddress(c.interface, c.hostCidr)
  links.removeRoute({
    dst: d.routes[0]?.dst ?? '',
    gateway: d.routerAddress,
    interface: d.interface,
  })
  links.setMtu(e.datapathInterface, 600)
  host.table = host.table.replace(/.*dport 20001.*\n/, '')
  // A check that is already running may restore the table, and leave the interfaces to the next one.
  const repairs = () => gateway.repairs().join()
  await eventually(t, repairs, /nftables: table inet midonet restored/)
  await eventually(t, describe, before)
  t.is(comparisons, 0)
  t.regex(host.table, /dport 20001/)
})

test('a new route of the host switches an overlapping subnet to NAT until the route is gone', async (t) => {
  const { host, gateway } = await setUp(t, 2, 5)
  const route = { dst: '10.1.1.0/24', gateway: undefined, interface: 'eth0' }
  host.addLink('eth0', undefined)
  host.links.setRoute(route)
  const problems = async () => (await gateway.problems()).map(({ code }) => code)
  await eventually(t, problems, ['host-route-conflict'])
  host.links.setDown('eth0')
  await eventually(t, problems, [])
})

test('changes one at a time lead to the state and rules of a fresh start', async (t) => {
  const step = fc.record({ slot: fc.nat(5), router: fc.nat(3), subnet: fc.nat(3), port: fc.nat(2) })
  const property = fc.asyncProperty(fc.array(step, { maxLength: 15 }), async (steps) => {
    const { host, store, gateway, commit } = await setUp(t, 0)
    for (const { slot, router, subnet, port } of steps) {
      const network = `net${slot}`
      const endpoint = `web${slot}`
      const siblings = store.list('network').filter((network) => network.router === `r${router}`)
      if (siblings.some(({ subnets }) => subnets[0]?.subnet === `10.${subnet}.0.0/24`)) continue
      await commit((draft) => {
        const prefix = draft.get('network', network)?.subnets[0]?.subnet.replace('0/24', '')
        const ports = [publish(`udp ${8000 + 10 * slot + port} 80`)]
        if (prefix === undefined) putNetwork(draft, network, `r${router}`, `10.${subnet}.0.0/24`)
        else if (port > 0) putEndpoint(draft, endpoint, network, `${prefix}5/24`, ports)
        else if (draft.get('endpoint', endpoint)) draft.delete('endpoint', endpoint)
        else deleteNetwork(draft, network)
      })
      const { state, environment } = gateway.ruleInputs()
      t.deepEqual(state, desiredState(store, hostId))
      const sorted = (chains: Iterable<readonly string[]>) => [...chains].sort()
      if (state.uplinks.length === 0) t.is(host.table, '')
      else t.deepEqual(sorted(parseListing(host.table)), sorted(renderRuleset(state, environment)))
    }
    await gateway.check()
    t.deepEqual(gateway.repairs(), [])
    await gateway.close()
  })
  await fc.assert(property, { numRuns: 30 })
})
