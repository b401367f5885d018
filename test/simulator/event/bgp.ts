/** Random BGP: AS numbers, peers of routers with exterior ports, and learned routes. */

import { formatIp } from '../../../packet/address.ts'
import { writeField } from '../../../packet/flow-key.ts'
import fc from '../../fast-check.ts'
import { host, put, type World } from '../../forwarder/world.ts'
import { frameOf } from '../../packet/frame.ts'
import { address, address6, packetKey, words6 } from '../arbitrary.ts'
import { aim, type WorldEvent, worldEvent } from './event.ts'

const autonomy = worldEvent(
  'asn',
  fc.record({ at: fc.nat({ max: 1 }), asn: fc.constantFrom(100, 100, undefined) }),
  (world, { at, asn }) => {
    const found = world.topology.get('router', `r${at}`)
    if (found === undefined) return
    const { asn: _, ...rest } = found
    world.put(put('router', asn === undefined ? rest : { ...rest, asn }))
  },
)

/** The peers are hosts 2 and 3 on the networks of the exterior ports q0 and q1. */
const peer = worldEvent(
  'peer',
  fc.record({
    n: fc.nat({ max: 2 }),
    at: fc.nat({ max: 1 }),
    on: fc.constantFrom(4, 5),
    who: fc.constantFrom(2, 3),
    isSix: fc.boolean(),
    isThere: fc.constantFrom(true, true, false),
  }),
  (world, { n, at, on, who, isSix, isThere }) => {
    const [id, own] = [`peer${n}`, isSix ? address6(on, who) : formatIp(address(on, who))]
    if (!isThere) world.remove('bgpPeer', id)
    else world.put(put('bgpPeer', { id, router: `r${at}`, asn: 3, address: own }))
  },
)

const learned = worldEvent(
  'learned',
  fc.record({
    n: fc.nat({ max: 3 }),
    dst: fc.constantFrom('0.0.0.0/0', '20.0.0.0/8', '20.128.0.0/9', '10.2.0.0/25', '2001:db8::/33'),
    on: fc.constantFrom(0, 1),
    who: fc.constantFrom(2, 3),
    weight: fc.constantFrom(20, 20, 200),
    isThere: fc.constantFrom(true, true, true, false),
  }),
  (world, { n, dst, on, who, weight, isThere }) => {
    const id = `learned${n}`
    const port = world.topology.get('port', `q${on}`)
    if (!isThere || port?.kind !== 'router') {
      world.remove('learnedRoute', id)
      return
    }
    const gateway = dst.includes(':') ? address6(4 + on, who) : formatIp(address(4 + on, who))
    const { router } = port
    world.put(put('learnedRoute', { id, router, dst, port: port.id, gateway, weight, host }))
  },
)

/** A packet that resembles a peer's message to the daemon of an exterior router port. */
export const peerPacket = fc
  .record({
    key: packetKey,
    n: fc.constantFrom(0, 1),
    who: fc.constantFrom(2, 2, 2, 3),
    protocol: fc.constantFrom(6, 17),
    ports: fc.constantFrom(0x00b3_4000, 0x4000_00b3, 0x0ec8_4000, 0x0050_2000),
  })
  .map(({ key, n, who, protocol, ports }) => {
    writeField(key, 'vlan', 0)
    if (key[8] === 0x0800) {
      writeField(key, 'ipProto', protocol)
      writeField(key, 'ipDst', address(4 + n, 1))
      key[18] = key[9] !== undefined && key[9] >>> 24 === 2 ? 0 : ports
    }
    if (key[8] !== 0x86dd) writeField(key, 'ipSrc', address(4 + n, who))
    else key.set([...words6(4 + n, who), ...words6(4 + n, 1)], 10)
    return { key, on: `qf${n}`, pick: 0 }
  })

const spoken = worldEvent(
  'spoken',
  peerPacket.map(({ key, ...rest }) => ({ key: [...key], ...rest })),
  (world, { key: words, on, pick }) => {
    const key = Uint32Array.from(words)
    aim(world, key, on, pick)
    if (world.datapath.ports().some(({ name }) => name === on)) world.send(on, frameOf(key))
  },
)

/** A random change to BGP speakers or their learned routes. */
export const bgpChange: fc.Arbitrary<WorldEvent> = fc.oneof(
  { weight: 2, arbitrary: autonomy },
  { weight: 3, arbitrary: peer },
  { weight: 3, arbitrary: learned },
  { weight: 3, arbitrary: spoken },
)

/** Enables BGP on both routers, if they have a suitable port. */
export function populateBgp(world: World): void {
  for (const at of [0, 1]) {
    const router = `r${at}`
    world.put(put('router', { id: router, adminUp: true, asn: 100 }))
    for (const on of [4, 5]) {
      const id = `peer-${at}-${on}`
      world.put(put('bgpPeer', { id, router, asn: 3, address: formatIp(address(on, 2)) }))
      world.put(put('bgpPeer', { id: `${id}-6`, router, asn: 3, address: address6(on, 2) }))
    }
  }
}
