/** Two hardware VTEPs on a bridge with three hosts. Each frame is delivered once, whichever hosts are the proxies. */
import test from 'ava'
import { formatIp } from '../../packet/address.ts'
import type { Replication } from '../../topology/schema/vtep.ts'
import { vtepPortId } from '../../topology/vtep.ts'
import { scaled } from '../effort.ts'
import fc from '../fast-check.ts'
import { frame } from '../packet/frame.ts'
import { gateway, mac, plug, vmWorld } from './vm-world.ts'
import { put } from './world.ts'

const [hosts, vni, everyone] = [['h1', 'h2', 'h3'], 10_000, 'ff:ff:ff:ff:ff:ff']
/** VM N has the address `mac(N)`. VMs 1 to 3 are on hosts 1 to 3, and VMs 4 and 5 are behind the switches. */
const numbers = [1, 2, 3, 4, 5]
const switchAddress = (n: number) => 0xac10_0100 + n
const placeOf = (n: number) => (n <= 3 ? `m${n}` : formatIp(switchAddress(n)))

interface Role {
  readonly proxy: string
  readonly replication: Replication
}

function world() {
  const { cluster, vms, client } = vmWorld()
  const roles = new Map<number, Role>()
  for (const n of numbers) {
    const [id, stations] = [
      vtepPortId(`s${n}`, 'red'),
      [{ mac: mac(n), addresses: [`10.1.0.1${n}`] }],
    ]
    if (n <= 3) plug(cluster, `m${n}`, 'red', `h${n}`)
    const port = { kind: 'bridge', bridge: 'red', adminUp: true } as const
    cluster.put(put('port', n <= 3 ? { ...port, id: `m${n}`, stations } : { ...port, id }))
    const learned = {
      id: `red_0_${mac(n)}`,
      bridge: 'red',
      vlan: 0,
      mac: mac(n),
      port: id,
      host: 'h1',
    }
    if (n > 3) cluster.put(put('learnedMac', learned))
  }
  const assign = (n: number, role: Role) => {
    roles.set(n, role)
    const tunnel = { zone: 'zone', address: placeOf(n), ...role }
    cluster.put(
      put('vtepPort', {
        id: vtepPortId(`s${n}`, 'red'),
        vtep: `s${n}`,
        bridge: 'red',
        vni,
        tunnelKey: 100 + n,
        tunnel,
      }),
    )
  }
  /** Sends a frame that a switch cannot resolve. Returns where the frame or its reply arrives. */
  const send = (from: number, bytes: Uint8Array, id = vni) => {
    const role = roles.get(from)
    cluster.delivered.length = 0
    if (from <= 3) cluster.send(`m${from}`, bytes)
    else
      for (const host of role?.replication === 'service_node' ? [role.proxy] : hosts)
        cluster
          .host(host)
          .datapath.inject('mt-vxlan', bytes.slice(), { id, src: switchAddress(from) })
    cluster.run(20)
    return cluster.delivered.map((delivery) => delivery.interface).sort()
  }
  return { cluster, vms, client, assign, send }
}

const datagram = (from: number, to: string, address = '10.1.0.99') =>
  frame(
    `eth(src=${mac(from)},dst=${to}),eth_type(0x0800),` +
      `ipv4(src=10.1.0.1${from},dst=${address},proto=17,tos=0,ttl=64,frag=no),udp(src=7,dst=7)`,
  )
const arp = (from: number, op: 1 | 2) =>
  frame(
    `eth(src=${mac(from)},dst=${op === 1 ? everyone : gateway}),eth_type(0x0806),` +
      `arp(sip=10.1.0.1${from},tip=10.1.0.1,op=${op},sha=${mac(from)},tha=00:00:00:00:00:00)`,
  )

test('floods arrive once at all others, and unicasts at one, while proxies and modes change', (t) => {
  const role = fc.record({
    proxy: fc.constantFrom(...hosts),
    replication: fc.constantFrom<Replication>('source_node', 'service_node'),
  })
  const step = fc.tuple(role, role, fc.option(fc.constantFrom(...hosts)))
  const property = fc.property(fc.array(step, { minLength: 2, maxLength: 4 }), (steps) => {
    const { cluster, assign, send } = world()
    for (const [first, other, restarted] of steps) {
      assign(4, first)
      assign(5, other)
      if (restarted !== null) cluster.restart(restarted)
      for (const from of numbers) {
        const others = numbers.filter((n) => n !== from)
        for (const to of [everyone, mac(8)])
          t.deepEqual(send(from, datagram(from, to)), others.map(placeOf).sort())
        for (const to of others) t.deepEqual(send(from, datagram(from, mac(to))), [placeOf(to)])
        t.is(send(from, arp(from, 1)).filter((place) => place === placeOf(from)).length, 1)
      }
    }
  })
  fc.assert(property, { numRuns: scaled(25) })
})

test('bridged unicast needs no proxy, and routed traffic uses the proxy in both directions', (t) => {
  const { cluster, vms, client, assign, send } = world()
  assign(4, { proxy: 'h1', replication: 'source_node' })
  send(2, datagram(2, mac(4)))
  t.like(cluster.delivered, [{ host: 'h2' }])
  vms.send(client, '10.1.0.14', 20)
  send(4, arp(4, 2))
  t.like(cluster.delivered, [{ host: 'h1', interface: placeOf(4) }])
  send(4, datagram(4, gateway, '10.2.0.9'))
  vms.run(50)
  t.deepEqual(send(4, datagram(4, gateway, '10.2.0.9')), ['client'])
})

test("a switch's frames are accepted only with its VNI, while it is bound, and from its MACs", (t) => {
  const { cluster, assign, send } = world()
  const hello = datagram(4, mac(1))
  t.deepEqual(send(4, hello), [])
  assign(4, { proxy: 'h1', replication: 'source_node' })
  t.deepEqual(send(4, hello), ['m1'])
  t.deepEqual(send(4, hello, cluster.topology.get('binding', 'm1')?.tunnelKey), [])
  t.deepEqual(send(4, datagram(2, everyone)), [])
  cluster.remove('vtepPort', vtepPortId('s4', 'red'))
  t.deepEqual(send(4, hello), [])
})

test('all hosts follow a MAC address that moves from a switch to a host', (t) => {
  const { cluster, assign, send } = world()
  assign(4, { proxy: 'h1', replication: 'source_node' })
  t.deepEqual(send(3, datagram(3, mac(4))), [placeOf(4)])
  send(2, datagram(4, everyone))
  for (const from of [1, 3]) t.deepEqual(send(from, datagram(from, mac(4))), ['m2'])
  t.is(cluster.topology.get('learnedMac', `red_0_${mac(4)}`)?.port, 'm2')
})
