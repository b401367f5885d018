/** Random events of other hosts: port moves, tunnel zones, learned addresses and tunneled packets. */

import { formatIp, formatMac } from '../../../packet/address.ts'
import { learnedMacId, learnedNeighborId } from '../../../topology/learned.ts'
import { zoneMemberId } from '../../../topology/schema/host.ts'
import fc from '../../fast-check.ts'
import { host, put, type World } from '../../forwarder/world.ts'
import { frameOf } from '../../packet/frame.ts'
import { address, address6, hostMac, hostMacs, packetKey, subnet } from '../arbitrary.ts'
import { arrival, type WorldEvent, worldEvent } from './event.ts'

const others = ['host-2', 'host-3'] as const
const anyHost = fc.constantFrom(host, ...others)
const other = fc.constantFrom(...others)
const underlay = fc.constantFrom('192.0.2.1', '192.0.2.2', '192.0.2.3', '192.0.2.4')
const port = fc.constantFrom('p0', 'p1', 'p2', 'p3', 'p4', 'p5', 'p6', 'p7', 'q0', 'q1')
const firstKey = 100

/** A random tunnel header. Its key is that of a local port, a remote port or a flood, or is unassigned. */
export const origin = fc.record({
  id: fc
    .tuple(fc.nat({ max: 10 }), fc.boolean())
    .map(([n, isFlood]) => firstKey + n + (isFlood ? 0x80_0000 : 0)),
  src: fc.constantFrom(0xc000_0202, 0xc000_0202, 0xc000_0203, 0xc000_0204),
})

function bindTo(world: World, id: string, to: string): void {
  const [kind = '', n = ''] = id
  const tunnelKey = firstKey + Number(n) + (kind === 'q' ? 8 : 0)
  const name = kind === 'q' ? `qf${n}` : `if${n}`
  world.put(put('binding', { id, host: to, interface: name, tunnelKey }))
}

const move = worldEvent('move', fc.record({ id: port, to: anyHost }), (world, { id, to }) => {
  if (world.topology.get('port', id) !== undefined) bindTo(world, id, to)
})

function join(world: World, id: string, at: string): void {
  world.put(put('zoneMember', { id: zoneMemberId('z', id), zone: 'z', host: id, address: at }))
}

const member = worldEvent(
  'member',
  fc.record({ who: anyHost, at: underlay, isThere: fc.constantFrom(true, true, true, false) }),
  (world, { who, at, isThere }) => {
    const isTaken = world.topology
      .list('zoneMember')
      .some((member) => member.address === at && member.host !== who)
    if (!isThere) world.remove('zoneMember', zoneMemberId('z', who))
    else if (!isTaken) join(world, who, at)
  },
)

const zone = worldEvent('zone', fc.constantFrom('vxlan', 'vxlan', 'geneve'), (world, kind) =>
  world.put(put('tunnelZone', { id: 'z', encapsulation: kind === 'geneve' ? 'geneve' : 'vxlan' })),
)

const alive = worldEvent(
  'alive',
  fc.record({ id: other, isAlive: fc.boolean() }),
  (world, { id, isAlive }) => {
    if (isAlive) world.put(put('hostAlive', { id, since: '2020-01-01T00:00:00Z' }))
    else world.remove('hostAlive', id)
  },
)

const remoteMac = worldEvent(
  'learned mac',
  fc.record({
    at: fc.nat({ max: 2 }),
    mac: hostMac,
    id: port,
    from: anyHost,
    isPresent: fc.boolean(),
  }),
  (world, { at, mac: number, id: at_, from, isPresent }) => {
    const [bridge, mac] = [`b${at}`, formatMac(number)]
    const id = learnedMacId(bridge, 0, mac)
    if (!isPresent) world.remove('learnedMac', id)
    else world.put(put('learnedMac', { id, bridge, vlan: 0, mac, port: at_, host: from }))
  },
)

const remoteNeighbor = worldEvent(
  'learned neighbor',
  fc.record({
    at: fc.nat({ max: 1 }),
    s: subnet,
    n: fc.constantFrom(2, 3, 4),
    isSix: fc.boolean(),
    mac: hostMac,
    id: fc.constantFrom('q0', 'q1', 'l0b', 'l1b', 'l2a'),
    isPresent: fc.constantFrom(true, true, false),
  }),
  (world, drawn) => {
    const text = drawn.isSix ? address6(drawn.s, drawn.n) : formatIp(address(drawn.s, drawn.n))
    const id = learnedNeighborId(`r${drawn.at}`, text)
    if (!drawn.isPresent) {
      world.remove('learnedNeighbor', id)
      return
    }
    const learned = { id, router: `r${drawn.at}`, port: drawn.id, address: text, host: 'host-2' }
    world.put(put('learnedNeighbor', { ...learned, mac: formatMac(drawn.mac) }))
  },
)

const emergence = worldEvent(
  'from a tunnel',
  fc.record({ key: packetKey.map((key) => [...key]), origin }),
  (world, { key, origin: from }) => {
    const tunnel = world.datapath.ports().find(({ name }) => name.startsWith('mt-'))
    if (tunnel !== undefined) world.send(tunnel.name, frameOf(Uint32Array.from(key)), from)
  },
)

/** A random event of another host. */
export const peersChange: fc.Arbitrary<WorldEvent> = fc.oneof(
  { weight: 4, arbitrary: move },
  { weight: 2, arbitrary: member },
  { weight: 1, arbitrary: zone },
  { weight: 1, arbitrary: alive },
  { weight: 2, arbitrary: remoteMac },
  { weight: 2, arbitrary: remoteNeighbor },
  { weight: 4, arbitrary: emergence },
  { weight: 2, arbitrary: arrival },
)

/** Adds three hosts in one zone, and binds two bridge ports and a router port on the other hosts. */
export function populatePeers(world: World): void {
  world.put(put('tunnelZone', { id: 'z', encapsulation: 'vxlan' }))
  for (const [n, id] of [host, ...others].entries()) join(world, id, `192.0.2.${n + 1}`)
  world.put(put('hostAlive', { id: 'host-2', since: '2020-01-01T00:00:00Z' }))
  for (const [n] of hostMacs.entries()) bindTo(world, `p${n}`, host)
  bindTo(world, 'p6', 'host-2')
  bindTo(world, 'p7', 'host-3')
  bindTo(world, 'q1', 'host-2')
}
