/**
 * Load balancing of random traffic while members are added, removed and marked unhealthy. Each reply reaches
 * its client from the VIP, and no two connections have the same tuple at a member. A failure prints its seed;
 * rerun it with SEED=<seed>.
 */

import test, { type ExecutionContext } from 'ava'
import { formatIp } from '../../packet/address.ts'
import { createKey, type FlowKey, readField, writeField } from '../../packet/flow-key.ts'
import { isOften, scaled } from '../effort.ts'
import fc from '../fast-check.ts'
import { host, keyOf, put, World } from '../forwarder/world.ts'
import { wrap } from '../forwarder/wrapper.ts'
import { frameOf } from '../packet/frame.ts'

/** Builds a router with two networks of four hosts each, and a balancer with two VIPs for one pool. */
function balancedWorld(port = 53, world = new World()): World {
  world.put(put('router', { id: 'r', adminUp: true }))
  for (const net of [0, 1]) {
    const [bridgePort, routerPort] = [`b${net}-r`, `r-b${net}`]
    const onBridge = { kind: 'bridge', bridge: `b${net}`, adminUp: true } as const
    world.put(
      put('bridge', { id: `b${net}`, adminUp: true }),
      put('port', { ...onBridge, id: bridgePort, peer: routerPort }),
      put('port', {
        id: routerPort,
        kind: 'router',
        router: 'r',
        adminUp: true,
        peer: bridgePort,
        mac: `02:00:00:00:00:f${net}`,
        addresses: [`10.${net}.0.1/24`],
      }),
    )
    for (let n = 0; n < 4; n++) {
      const id = `p${net}${n}`
      const stations = [
        { mac: `02:00:00:00:0${net}:0${n + 2}`, addresses: [formatIp(addressOf(net, n))] },
      ]
      world.put(
        put('port', { ...onBridge, id, stations }),
        put('binding', { id, host, interface: `if${net}${n}` }),
      )
    }
  }
  world.put(
    put('loadBalancer', { id: 'lb', router: 'r', adminUp: true }),
    put('balancerPool', { id: 'pool', loadBalancer: 'lb', adminUp: true }),
  )
  for (const [n, persistence] of (['none', 'sourceIp'] as const).entries())
    for (const protocol of ['tcp', 'udp'] as const)
      world.put(
        put('vip', {
          id: `vip${n}${protocol}`,
          loadBalancer: 'lb',
          pool: 'pool',
          address: formatIp(vips[n] ?? 0),
          port,
          protocol,
          persistence,
          adminUp: true,
        }),
      )
  return world
}

const vips = [0x0a09_0001, 0x0a09_0002]

function addressOf(net: number, n: number): number {
  return 0x0a00_0002 + (net << 16) + n
}

function setMember(world: World, { n, weight, isUp, isHealthy }: Change, port = 80): void {
  const place = { pool: 'pool', address: formatIp(addressOf(1, n)), port }
  const status = isHealthy ? 'active' : 'inactive'
  world.put(put('poolMember', { id: `m${n}`, ...place, weight, adminUp: isUp, status }))
}

interface Change {
  readonly n: number
  readonly weight: number
  readonly isUp: boolean
  readonly isHealthy: boolean
}

interface Sent {
  readonly net: number
  readonly from: number
  readonly port: number
  readonly vip: number
  readonly protocol: number
}

const change: fc.Arbitrary<Change> = fc.record({
  n: fc.nat({ max: 3 }),
  weight: fc.constantFrom(0, 1, 3),
  isUp: fc.constantFrom(true, true, false),
  isHealthy: fc.constantFrom(true, true, false),
})

const sent: fc.Arbitrary<Sent> = fc.record({
  net: fc.nat({ max: 1 }),
  from: fc.nat({ max: 3 }),
  port: fc.integer({ min: 2000, max: 2003 }),
  vip: fc.nat({ max: 1 }),
  protocol: fc.constantFrom(6, 17),
})

function packet(macs: readonly [number, number], tuple: readonly number[]): FlowKey {
  const [protocol = 0, src = 0, srcPort = 0, dst = 0, dstPort = 0] = tuple
  const key = createKey()
  writeField(key, 'ethSrc', macs[0])
  writeField(key, 'ethDst', macs[1])
  writeField(key, 'ethType', 0x0800)
  writeField(key, 'ipProto', protocol)
  writeField(key, 'ipTtl', 64)
  writeField(key, 'ipSrc', src)
  writeField(key, 'tpSrc', srcPort)
  writeField(key, 'ipDst', dst)
  writeField(key, 'tpDst', dstPort)
  return key
}

function tupleOf(key: FlowKey): number[] {
  const fields = ['ipProto', 'ipSrc', 'tpSrc', 'ipDst', 'tpDst'] as const
  return fields.map((name) => readField(key, name))
}

function swapped([protocol = 0, src = 0, srcPort = 0, dst = 0, dstPort = 0]: readonly number[]) {
  return [protocol, dst, dstPort, src, srcPort]
}

/** A violated invariant. */
class BrokenError extends Error {
  override readonly name = 'BrokenError'
  readonly code = 'BROKEN'
}

/** Sends a request and its reply. Returns the member that has the connection. */
function exchange(world: World, sent: Sent, owners: Map<string, string>, served = 80): string {
  const macs = [hostMac(sent.net, sent.from), 0x0200_0000_00f0 + sent.net] as const
  const request = [
    sent.protocol,
    addressOf(sent.net, sent.from),
    sent.port,
    vips[sent.vip] ?? 0,
    53,
  ]
  const [left] = world.send(`if${sent.net}${sent.from}`, frameOf(packet(macs, request)))
  if (left === undefined) return 'none'
  const seen = keyOf(left.frame)
  // A connection that is rejected or rebalanced releases its old tuple.
  for (const [tuple, owner] of owners) if (owner === request.join()) owners.delete(tuple)
  // The request was rejected with a reset or an ICMP error.
  if (readField(seen, 'ipDst') === request[1] && !left.interface.startsWith('if1')) return 'refused'
  if (readField(seen, 'ethSrc') !== 0x0200_0000_00f1)
    throw new BrokenError('the packet bypassed the router')
  if (readField(seen, 'tpDst') !== served) return 'refused'
  const source = readField(seen, 'ipSrc')
  if (source >>> 16 === 0x0a01 && source !== 0x0a01_0001)
    throw new BrokenError('the reply would bypass the router')
  const owner = owners.get(tupleOf(seen).join())
  if (owner !== undefined)
    throw new BrokenError(`${owner} and ${request} have the same tuple at ${left.interface}`)
  owners.set(tupleOf(seen).join(), request.join())
  const memberMac = readField(seen, 'ethDst')
  const reply = packet([memberMac, 0x0200_0000_00f1], swapped(tupleOf(seen)))
  const [back] = world.send(left.interface, frameOf(reply))
  const received = back && tupleOf(keyOf(back.frame)).join()
  if (back?.interface !== `if${sent.net}${sent.from}` || received !== swapped(request).join())
    throw new BrokenError(`${received} from ${back?.interface} is not a reply to ${request}`)
  return left.interface
}

function hostMac(net: number, n: number): number {
  return 0x0200_0000_0002 + net * 256 + n
}

for (const [what, vipPort, memberPort] of [
  ['one port', 53, 80],
  ['all ports', 0, 0],
] as const)
  test(`replies are translated back, and tuples are unique at each member: ${what}`, (t) => {
    t.true(isOften(balanceRandomly(t, vipPort, memberPort), 500))
  })

/** Sends random traffic while members change. Returns the number of balanced packets. */
function balanceRandomly(t: ExecutionContext, vipPort: number, memberPort: number): number {
  let balanced = 0
  const property = fc.property(
    fc.array(fc.oneof({ weight: 4, arbitrary: sent }, { weight: 1, arbitrary: change }), {
      maxLength: 60,
      size: 'max',
    }),
    (all) => {
      const world = balancedWorld(vipPort)
      const members = new Map<number, Change>()
      const connections = new Map<string, string>()
      const owners = new Map<string, string>()
      for (const n of [0, 1]) {
        const first = { n, weight: 1, isUp: true, isHealthy: true }
        members.set(n, first)
        setMember(world, first, memberPort)
      }
      for (const step of all) {
        if ('weight' in step) {
          members.set(step.n, step)
          setMember(world, step, memberPort)
          continue
        }
        const outcome = exchange(world, step, owners, memberPort === 0 ? 53 : memberPort)
        if (outcome === 'none') throw new BrokenError('there was no reply')
        if (outcome === 'refused') {
          if ([...members.values()].some((m) => m.isUp && m.isHealthy && m.weight > 0))
            throw new BrokenError('the packet was rejected although a member was available')
          connections.delete(JSON.stringify(step))
          continue
        }
        balanced++
        checkMember(
          step,
          members.get(Number(outcome.slice(-1))),
          connections.get(JSON.stringify(step)) === outcome,
        )
        connections.set(JSON.stringify(step), outcome)
      }
    },
  )
  const found = fc.check(property, {
    numRuns: scaled(100),
  })
  const fault = found.errorInstance
  t.false(found.failed, `SEED=${found.seed}: ${fault instanceof Error ? fault.message : fault}`)
  return balanced
}

test('a rejected connection releases its tuple, and gets another one when it returns', (t) => {
  const world = balancedWorld()
  const member = { n: 0, weight: 1, isUp: true, isHealthy: true }
  const rejected = { net: 0, from: 0, port: 2000, vip: 0, protocol: 17 }
  const owners = new Map<string, string>()
  setMember(world, member)
  t.is(exchange(world, rejected, owners), 'if10')
  const [tuple] = owners.keys()
  setMember(world, { ...member, isHealthy: false })
  t.is(exchange(world, rejected, owners), 'refused')
  setMember(world, member)
  t.is(exchange(world, { ...rejected, vip: 1 }, owners), 'if10')
  t.deepEqual([...owners.keys()], [tuple])
  t.is(exchange(world, rejected, owners), 'if10')
  t.is(exchange(world, { ...rejected, vip: 1 }, owners), 'if10')
  t.is(owners.size, 2)
})

test('a drop flow depends on the objects that selected the member', (t) => {
  // Only flow state selects a member in a flow.
  const world = balancedWorld(
    53,
    new World({ between: (datapath) => wrap(datapath, { pools: undefined }) }),
  )
  const first = { n: 0, weight: 1, isUp: true, isHealthy: true }
  setMember(world, first)
  const port = world.topology.get('port', 'p10')
  if (port === undefined) throw new BrokenError('no port')
  world.put(
    put('chain', { id: 'none' }),
    put('rule', { id: 'drop', chain: 'none', position: 1, action: { kind: 'drop' } }),
    put('port', { ...port, outboundChain: 'none' }),
  )
  const dropped = () => [...world.datapath.flows()].filter(({ actions }) => !actions?.length).length
  for (const vip of [0, 1]) {
    const one = { net: 0, from: 0, port: 2000, vip, protocol: 6 }
    setMember(world, first)
    world.remove('poolMember', 'm1')
    t.is(exchange(world, one, new Map()), 'none')
    t.is(dropped(), 1)
    // Only the new member accepts connections, but this change is not what invalidates the flow.
    setMember(world, { n: 1, weight: 0, isUp: true, isHealthy: true })
    t.is(exchange(world, one, new Map()), 'none')
    setMember(world, { n: 1, weight: 1, isUp: true, isHealthy: true })
    t.is(dropped(), 0)
    setMember(world, { ...first, weight: 0 })
    t.is(exchange(world, one, new Map()), 'if11')
  }
})

/** Checks that a member was eligible for the packet that it received. */
function checkMember({ vip }: Sent, member: Change | undefined, isKnown: boolean): void {
  if (member?.isHealthy !== true) throw new BrokenError('the packet went to an unhealthy member')
  const isSticky = vip === 1
  if (!member.isUp && (isSticky || !isKnown))
    throw new BrokenError('the packet went to a member that is down')
  if (member.weight === 0 && !isKnown)
    throw new BrokenError('the packet went to a member with weight 0')
}
