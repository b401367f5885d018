/** Properties of NAT and its rules under random traffic. A failure prints its seed; rerun it with SEED=<seed>. */
import test, { type ExecutionContext } from 'ava'
import { commitState } from '../../forwarder/commit.ts'
import { formatIp } from '../../packet/address.ts'
import { createKey, type FlowKey, readField, writeField } from '../../packet/flow-key.ts'
import { keyKinds, StateEntry } from '../../simulator/state/entry.ts'
import { FlowState } from '../../simulator/state/flow-state.ts'
import { fullTag } from '../../simulator/table/tag.ts'
import { scaled } from '../effort.ts'
import fc from '../fast-check.ts'
import { host, keyOf, put, World } from '../forwarder/world.ts'
import { frameOf } from '../packet/frame.ts'

function check<T>(t: ExecutionContext, property: fc.IProperty<T>): void {
  const found = fc.check(property, { numRuns: scaled(100) })
  const fault = found.errorInstance
  const reason = fault instanceof Error ? fault.message : String(fault)
  t.false(found.failed, `SEED=${found.seed} after ${found.numRuns} runs: ${reason}`)
}

const routerMac = 0x0200_0000_00f1
const upMac = 0x0200_0000_00f2
const publicAddress = 0x1400_0001

/**
 * Builds a bridge with eight endpoints, a router and an uplink. The chains of either the uplink or the router
 * apply SNAT to one address.
 */
function natWorld(
  hosts: readonly string[],
  ports: { first: number; last: number },
  isRouters = false,
): World {
  const world = new World()
  const chains = { inboundChain: 'in', outboundChain: 'out' }
  const onRouter = { kind: 'router', router: 'r', adminUp: true } as const
  const onBridge = { kind: 'bridge', bridge: 'b', adminUp: true } as const
  const targets = [{ first: '20.0.0.1', last: '20.0.0.1', ports }]
  world.put(
    ...hosts.map((id) => put('host', { id, name: id })),
    put('chain', { id: 'out' }),
    put('chain', { id: 'in' }),
    put('rule', {
      id: 'snat',
      chain: 'out',
      position: 1,
      action: { kind: 'snat', targets, verdict: 'accept' },
    }),
    put('rule', {
      id: 'back',
      chain: 'in',
      position: 1,
      action: { kind: 'reverseSnat', verdict: 'accept' },
    }),
    put('bridge', { id: 'b', adminUp: true }),
    put('router', { id: 'r', adminUp: true, ...(isRouters ? chains : {}) }),
    put('port', { ...onBridge, id: 'b-r', peer: 'r-b' }),
    put('port', {
      ...onRouter,
      id: 'r-b',
      peer: 'b-r',
      mac: '02:00:00:00:00:f1',
      addresses: ['10.1.0.1/24'],
    }),
    put('port', {
      ...onRouter,
      id: 'up',
      mac: '02:00:00:00:00:f2',
      addresses: ['20.0.0.1/24'],
      neighbors: [{ address: '20.0.0.2', mac: '02:00:00:00:00:ee' }],
      ...(isRouters ? {} : chains),
    }),
    put('binding', { id: 'up', host, interface: 'up' }),
    put('route', {
      id: 'default',
      router: 'r',
      src: '0.0.0.0/0',
      dst: '0.0.0.0/0',
      action: 'port',
      port: 'up',
      gateway: '20.0.0.2',
      weight: 1,
    }),
  )
  for (let n = 0; n < 8; n++) {
    const mac = `02:00:00:00:00:0${n + 1}`
    const stations = [{ mac, addresses: [formatIp(0x0a01_0002 + n)] }]
    world.put(
      put('port', { ...onBridge, id: `p${n}`, stations }),
      put('binding', { id: `p${n}`, host, interface: `if${n}` }),
    )
  }
  return world
}

interface Sent {
  readonly from: number
  readonly port: number
  readonly to: number
  readonly protocol: number
}

const sent: fc.Arbitrary<Sent> = fc.record({
  from: fc.nat({ max: 7 }),
  port: fc.integer({ min: 1000, max: 1006 }),
  to: fc.nat({ max: 2 }),
  protocol: fc.constantFrom(6, 17),
})

function outbound({ from, port, to, protocol }: Sent): FlowKey {
  const key = createKey()
  writeField(key, 'ethSrc', 0x0200_0000_0001 + from)
  writeField(key, 'ethDst', routerMac)
  writeField(key, 'ethType', 0x0800)
  writeField(key, 'ipSrc', 0x0a01_0002 + from)
  writeField(key, 'ipDst', 0x0808_0808 + to)
  writeField(key, 'ipProto', protocol)
  writeField(key, 'ipTtl', 64)
  writeField(key, 'tpSrc', port)
  writeField(key, 'tpDst', 53)
  return key
}

/** Returns the reply to a translated packet. */
function replyTo(key: FlowKey): FlowKey {
  const reply = createKey()
  writeField(reply, 'ethSrc', 0x0200_0000_00ee)
  writeField(reply, 'ethDst', upMac)
  writeField(reply, 'ethType', 0x0800)
  writeField(reply, 'ipSrc', readField(key, 'ipDst'))
  writeField(reply, 'ipDst', readField(key, 'ipSrc'))
  writeField(reply, 'ipProto', readField(key, 'ipProto'))
  writeField(reply, 'ipTtl', 64)
  writeField(reply, 'tpSrc', readField(key, 'tpDst'))
  writeField(reply, 'tpDst', readField(key, 'tpSrc'))
  return reply
}

function tupleOf(key: FlowKey): string {
  const fields = ['ipProto', 'ipSrc', 'tpSrc', 'ipDst', 'tpDst'] as const
  return fields.map((name) => readField(key, name)).join()
}

/** A violated invariant. */
class BrokenError extends Error {
  override readonly name = 'BrokenError'
  readonly code = 'BROKEN'
}

test('reverse NAT restores the original tuple, and no two live connections share a tuple', (t) => {
  check(
    t,
    fc.property(
      fc.array(sent, { maxLength: 60, size: 'max' }),
      fc.constantFrom(20, 60_000),
      (packets, count) => {
        const world = natWorld([host], { first: 2000, last: 2000 + count - 1 })
        const owners = new Map<string, string>()
        for (const packet of packets) {
          const key = outbound(packet)
          const [left] = world.send(`if${packet.from}`, frameOf(key))
          if (left === undefined) {
            if (count > 20) throw new BrokenError('the packet was dropped although ports were free')
            continue
          }
          const seen = keyOf(left.frame)
          if (readField(seen, 'ipSrc') !== publicAddress)
            throw new BrokenError('the source was not translated')
          const owner = owners.get(tupleOf(seen))
          if (owner !== undefined && owner !== tupleOf(key))
            throw new BrokenError(`two connections share ${tupleOf(seen)}`)
          owners.set(tupleOf(seen), tupleOf(key))
          const [back] = world.send('up', frameOf(replyTo(seen)))
          if (back === undefined) throw new BrokenError('the reply was not delivered')
          const received = keyOf(back.frame)
          if (back.interface !== `if${packet.from}` || tupleOf(received) !== tupleOf(replyTo(key)))
            throw new BrokenError(`${tupleOf(received)} is not a reply to ${tupleOf(key)}`)
        }
      },
    ),
  )
})

test('hosts with equal shares of an address never allocate the same tuple', (t) => {
  check(
    t,
    fc.property(fc.array(sent, { maxLength: 30, size: 'max' }), (packets) => {
      // This host is the first, second or third of three.
      const orders = [
        ['x', 'y'],
        ['a', 'y'],
        ['a', 'b'],
      ]
      const taken = orders.map((others) => {
        const world = natWorld([host, ...others], { first: 2000, last: 2099 }, true)
        const left = packets.flatMap((packet) =>
          world.send(`if${packet.from}`, frameOf(outbound(packet))),
        )
        return new Set(left.map(({ frame }) => tupleOf(keyOf(frame))))
      })
      for (const [at, set] of taken.entries())
        for (const tuple of set)
          if (taken.some((other, place) => place !== at && other.has(tuple)))
            throw new BrokenError(`two hosts share ${tuple}`)
    }),
  )
})

const tcp = { fin: 0x11, syn: 0x02, rst: 0x04, ack: 0x10 } as const

/** Sends a segment to the server. Returns its translated port, or undefined if it is dropped. */
function segment(
  world: World,
  { from, port }: { from: number; port: number },
  flags: number,
): number | undefined {
  const key = outbound({ from, port, to: 0, protocol: 6 })
  writeField(key, 'tcpFlags', flags)
  const [left] = world.send(`if${from}`, frameOf(key))
  return left && Number(readField(keyOf(left.frame), 'tpSrc'))
}

/** Sends the server's reply to a translated port. Returns the interface that receives it. */
function sendReply(world: World, port: number, flags: number): string | undefined {
  const left = outbound({ from: 0, port, to: 0, protocol: 6 })
  writeField(left, 'ipSrc', publicAddress)
  const key = replyTo(left)
  writeField(key, 'tcpFlags', flags)
  return world.send('up', frameOf(key))[0]?.interface
}

test('an uplink uses all ports of its address, regardless of the number of hosts', (t) => {
  const others = Array.from({ length: 99 }, (_, n) => `host-${n}`)
  const world = natWorld([host, ...others], { first: 2000, last: 2099 })
  const given = new Set<number | undefined>()
  for (let port = 3000; port < 3100; port++) given.add(segment(world, { from: 0, port }, tcp.syn))
  t.false(given.has(undefined))
  t.is(given.size, 100)
})

test('a port below 1024 is preserved if it is free, and otherwise stays below 1024', (t) => {
  const world = natWorld([host], { first: 1, last: 65_535 })
  const given = (from: number, port: number) => segment(world, { from, port }, tcp.syn) ?? 0
  t.is(given(0, 500), 500)
  const other = given(1, 500)
  t.true(other > 0 && other < 1024 && other !== 500, `${other}`)
  t.is(given(0, 40_000), 40_000)
  t.true(given(1, 40_000) >= 1024)
})

test('the port of a closed connection is reused only by a new connection', (t) => {
  const world = natWorld([host], { first: 2000, last: 2001 })
  const [old, live] = [
    { from: 0, port: 1000 },
    { from: 1, port: 1000 },
  ]
  const [port, livePort] = [segment(world, old, tcp.syn), segment(world, live, tcp.syn)]
  t.is(sendReply(world, port ?? 0, 0x12), 'if0')
  const next = { from: 2, port: 1000 }
  t.is(segment(world, next, tcp.syn), undefined, 'both are in use')
  segment(world, old, tcp.fin)
  t.is(segment(world, next, tcp.syn), undefined, 'only one side has closed')
  sendReply(world, port ?? 0, tcp.fin)
  t.is(segment(world, next, tcp.ack), undefined, 'an ACK does not open a connection')
  t.is(segment(world, next, tcp.syn), port)
  t.is(sendReply(world, port ?? 0, 0x12), 'if2')
  t.is(sendReply(world, livePort ?? 0, 0x12), 'if1')
})

test('a half-closed connection lasts an idle hour, unless it was never answered', (t) => {
  const world = natWorld([host], { first: 2000, last: 2099 })
  const [waiting = 0, expiring = 0, unanswered = 0] = [0, 1, 2].map((from) => {
    const client = { from, port: 1000 }
    const port = segment(world, client, tcp.syn) ?? 0
    if (from < 2) sendReply(world, port, 0x12)
    segment(world, client, tcp.fin)
    return port
  })
  world.wait(150_000, 10_000)
  t.is(sendReply(world, unanswered, tcp.ack), 'up', 'the router rejects it')
  world.wait(3_400_000, 10_000)
  t.is(sendReply(world, waiting, tcp.ack), 'if0')
  world.wait(100_000, 10_000)
  t.is(sendReply(world, expiring, tcp.ack), 'up')
})

test('thousands of consecutive short connections each get a port', (t) => {
  const world = natWorld([host], { first: 2000, last: 2099 })
  for (let n = 0; n < 2000; n++) {
    const one = { from: n % 8, port: 1000 + n }
    const port = segment(world, one, tcp.syn)
    if (port === undefined) return t.fail(`connection ${n} got no port`)
    if (sendReply(world, port, 0x12) !== `if${one.from}`) return t.fail(`connection ${n}: no reply`)
    segment(world, one, tcp.fin)
    sendReply(world, port, tcp.fin)
    segment(world, one, tcp.ack)
  }
  t.is(world.forwarder.status().dropsByCode['nat-ports-exhausted'], undefined)
})

test('port exhaustion is reported as a problem until it ends', (t) => {
  const world = natWorld([host], { first: 2000, last: 2000 })
  segment(world, { from: 0, port: 1000 }, tcp.syn)
  t.is(world.forwarder.status().connectionProblem, undefined)
  segment(world, { from: 1, port: 1000 }, tcp.syn)
  segment(world, { from: 2, port: 1000 }, tcp.syn)
  t.regex(
    world.forwarder.status().connectionProblem ?? '',
    /2 recently, the last one to 8\.8\.8\.8 port 53\): all ports of the SNAT address/,
  )
  world.wait(61_000, 1_000)
  t.is(world.forwarder.status().connectionProblem, undefined)
})

test('a packet that is dropped after port allocation leaves nothing behind', (t) => {
  const world = natWorld([host], { first: 2000, last: 2999 })
  world.put(
    put('rule', { id: 'late', chain: 'out', position: 2, action: { kind: 'drop' } }),
    put('rule', {
      id: 'snat',
      chain: 'out',
      position: 1,
      action: {
        kind: 'snat',
        targets: [{ first: '20.0.0.1', last: '20.0.0.1', ports: { first: 2000, last: 2999 } }],
        verdict: 'continue',
      },
    }),
  )
  t.deepEqual(
    world.send('if0', frameOf(outbound({ from: 0, port: 1000, to: 0, protocol: 17 }))),
    [],
  )
  t.is(world.forwarder.status().connections, 0)
})

test('a connection that found no free port succeeds as soon as a port is free', (t) => {
  const world = natWorld([host], { first: 2000, last: 2000 })
  const segment = (from: number, flags: number) => {
    const key = outbound({ from, port: 1000, to: 0, protocol: 6 })
    writeField(key, 'tcpFlags', flags)
    return world.send(`if${from}`, frameOf(key)).length
  }
  t.is(segment(0, 0x02), 1)
  t.is(segment(1, 0x02), 0)
  t.is(world.forwarder.status().dropsByCode['nat-ports-exhausted'], 1)
  t.is(segment(0, 0x04), 1)
  world.wait(8_000)
  t.is(segment(1, 0x02), 1)
})

test('a spurious reset does not end a connection whose traffic continues', (t) => {
  const world = natWorld([host], { first: 2000, last: 2999 })
  const segment = (flags: number) => {
    const key = outbound({ from: 0, port: 2000, to: 0, protocol: 6 })
    writeField(key, 'tcpFlags', flags)
    return world.send('if0', frameOf(key)).length
  }
  segment(0x02)
  segment(0x04)
  world.wait(2_000)
  segment(0x10)
  world.wait(20_000)
  t.is(world.forwarder.status().connections, 1)
})

test('a full table is reported and counted, and recovers when there is room', (t) => {
  const state = new FlowState(1)
  const entry = (n: number) =>
    new StateEntry(
      1,
      17,
      { kind: keyKinds.track, src: n, dst: 1, ports: 1 },
      { kind: keyKinds.track, src: 1, dst: n, ports: 1 },
    )
  commitState(state, [{ kind: 'addState', entry: entry(1) }], 0)
  t.true(state.isFull)
  commitState(state, [{ kind: 'addState', entry: entry(2) }], 0)
  t.is(state.size, 1)
  const unused = { isUsed: () => false, lastUseMs: () => 0 }
  t.true(state.sweep(10_000_000, unused).includes(fullTag(0)))
  t.is(state.size, 0)
})

test('a removed zone leaves no entries', (t) => {
  const state = new FlowState()
  for (let n = 0; n < 100; n++) {
    const [there, back] = [
      { kind: keyKinds.track, src: n, dst: 1, ports: 1 },
      { kind: keyKinds.track, src: 1, dst: n, ports: 1 },
    ] as const
    commitState(
      state,
      [{ kind: 'addState', entry: new StateEntry(1 + (n % 2), 17, there, back) }],
      0,
    )
  }
  state.forget(1)
  t.is(state.size, 50)
  t.is(state.find(1, keyKinds.track, 17, 2, 1, 1), undefined)
  t.not(state.find(2, keyKinds.track, 17, 3, 1, 1), undefined)
})
