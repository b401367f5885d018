/** Redirect rules behave the same with ports on several hosts as on a single host. */
import test, { type ExecutionContext } from 'ava'
import { parseKey } from '../../packet/text.ts'
import type { RuleAction } from '../../topology/model.ts'
import { frameOf } from '../packet/frame.ts'
import { Cluster, type Delivered } from './cluster.ts'
import { type Item, keyOf, put } from './world.ts'

const mac = (name: string): string => `02:00:00:00:00:0${name}`

/** Builds the frame of a UDP packet between two VMs. */
function packet(from: string, to: string, vlan = 0): Uint8Array {
  const tag = vlan === 0 ? '' : `vlan(vid=${vlan},pcp=0),`
  const { key } = parseKey(
    `eth(src=${mac(from)},dst=${mac(to)}),${tag}eth_type(0x0800),` +
      `ipv4(src=10.0.0.1,dst=10.0.0.2,proto=17,tos=0,ttl=64,frag=no),udp(src=1,dst=2)`,
  )
  return frameOf(key)
}

/** Returns the ports on which copies left, with their VLANs. */
function places(delivered: readonly Delivered[]): string[] {
  return delivered
    .map(({ host, interface: name, frame }) => {
      const vlan = (keyOf(frame)[7] ?? 0) & 0xfff
      return `${name}@${host}${vlan === 0 ? '' : ` vlan ${vlan}`}`
    })
    .sort()
}

function rule(chain: string, position: number, action: RuleAction, vlan?: number): Item {
  const condition = vlan === undefined ? {} : { condition: { vlan: { is: vlan } } }
  return put('rule', { id: `${chain}-${position}`, chain, position, action, ...condition })
}

const redirect = (port: string, more: object = {}): RuleAction => ({
  kind: 'redirect',
  port,
  direction: 'out',
  ...more,
})

/** Builds VMs a and b, and a service s that is inserted into all traffic of a. */
function serviceWorld(t: ExecutionContext, hosts: readonly [string, string, string]): Cluster {
  const cluster = new Cluster(['h1', 'h2', 'h3'])
  const port = (id: string, bridge: string, more: object = {}) =>
    put('port', { kind: 'bridge', id, bridge, adminUp: true, ...more })
  cluster.put(
    ...['from', 'to', 'back', 'closed'].map((id) => put('chain', { id })),
    rule('from', 1, redirect('s', { pushVlan: 10, failOpen: true })),
    rule('to', 1, redirect('s', { pushVlan: 11, failOpen: true })),
    rule('back', 1, redirect('a', { direction: 'in', popVlan: true }), 10),
    rule('back', 2, redirect('a', { popVlan: true }), 11),
    rule('back', 9, { kind: 'drop' }),
    rule('closed', 1, { kind: 'drop' }),
    put('bridge', { id: 'red', adminUp: true }),
    put('bridge', { id: 'side', adminUp: true }),
    port('a', 'red', { inboundChain: 'from', outboundChain: 'to' }),
    port('b', 'red'),
    port('s', 'side', { inboundChain: 'back', outboundChain: 'closed' }),
  )
  for (const [at, id] of ['a', 'b', 's'].entries()) cluster.bind(id, hosts[at] ?? 'h1')
  cluster.run(50)
  t.is(cluster.topology.list('binding').length, 3)
  return cluster
}

for (const hosts of [
  ['h1', 'h1', 'h1'],
  ['h1', 'h2', 'h3'],
  ['h1', 'h1', 'h2'],
  ['h1', 'h2', 'h1'],
  ['h1', 'h2', 'h2'],
] as const)
  test(`a service sees a VM's outbound and inbound traffic: ${hosts}`, (t) => {
    const cluster = serviceWorld(t, hosts)
    const [a, b, s] = hosts
    // The second iteration uses the installed flows.
    for (const _ of [1, 2]) {
      t.deepEqual(places(cluster.exchange('a', packet('a', 'b'))), [`s@${s} vlan 10`])
      t.deepEqual(places(cluster.exchange('s', packet('a', 'b', 10))), [`b@${b}`])
      t.deepEqual(places(cluster.exchange('b', packet('b', 'a'))), [`s@${s} vlan 11`])
      t.deepEqual(places(cluster.exchange('s', packet('b', 'a', 11))), [`a@${a}`])
    }
    t.deepEqual(
      places(cluster.exchange('s', packet('b', 'a'))),
      [],
      'the service cannot send other traffic',
    )
  })

for (const service of ['h1', 'h2'])
  test(`a missing service on ${service} is bypassed until it returns`, (t) => {
    const cluster = serviceWorld(t, ['h1', 'h3', service])
    const { datapath } = cluster.host(service)
    const sent = () => places(cluster.exchange('a', packet('a', 'b')))
    t.deepEqual(sent(), [`s@${service} vlan 10`])
    datapath.loseInterface('s')
    cluster.run(5_000, 50)
    t.deepEqual(sent(), ['b@h3'])
    datapath.gainInterface('s')
    cluster.run(2_000, 50)
    t.deepEqual(sent(), [`s@${service} vlan 10`])
  })

test("a host's ports stay usable while its learned state expires with its lease and returns", (t) => {
  const cluster = serviceWorld(t, ['h1', 'h3', 'h2'])
  const known = cluster.topology.get('portActive', 's')
  t.truthy(known)
  cluster.remove('portActive', 's')
  cluster.run(1_000, 50)
  t.deepEqual(places(cluster.exchange('a', packet('a', 'b'))), ['s@h2 vlan 10'])
  if (known !== undefined) cluster.put(put('portActive', known))
  cluster.run(5_000, 50)
  t.deepEqual(places(cluster.exchange('a', packet('a', 'b'))), ['s@h2 vlan 10'])
})
