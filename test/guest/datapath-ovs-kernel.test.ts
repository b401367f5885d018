/** Runs in a guest (test/vm): behaviour that is specific to the Open vSwitch module. */

import { spawnSync } from 'node:child_process'
import test from 'ava'
import { DatapathError } from '../../datapath/datapath.ts'
import { arena, write } from '../../datapath/linux/syscall.ts'
import { Module, removeDatapath } from '../../datapath/ovs/module.ts'
import { type OvsDatapath, openOvsDatapath } from '../../datapath/ovs/ovs-datapath.ts'
import { limits as wireLimits } from '../../datapath/ovs/wire.ts'
import type { Action } from '../../packet/action.ts'
import { applyActions } from '../../packet/apply.ts'
import { createKey } from '../../packet/flow-key.ts'
import { formatActions } from '../../packet/text.ts'
import { exact } from '../datapath/net.ts'
import { scaled, seed } from '../effort.ts'
import fc from '../fast-check.ts'
import { enterFreshNetwork, TapPort } from '../lab/datapath/tap-port.ts'
import { anyAction, anySoundFrame, mutated } from '../packet/arbitrary.ts'
import { captures, fromHex, hexOf } from '../packet/captures.ts'
import { frame } from '../packet/frame.ts'

const hello = fromHex(captures.udpHello)
const runs = scaled(300)

enterFreshNetwork()
const [tapA, tapB] = [new TapPort('mda'), new TapPort('mdb')]
let current: OvsDatapath = openOvsDatapath()

/** A fresh start with two ports. */
function connect(): { readonly a: number; readonly b: number } {
  for (const { id } of [...current.flows()]) current.remove(id)
  for (const { number } of current.ports()) current.removePort(number)
  const ports = { a: current.addPort('mda').number, b: current.addPort('mdb').number }
  while (current.receive(1000, () => {}) > 0);
  for (const tap of [tapA, tapB]) tap.take()
  return ports
}

test.serial('a noisy port overflows only its socket and does not delay other ports', (t) => {
  t.timeout(120_000)
  const { a, b } = connect()
  const before = current.counters()
  const count = 20_000
  for (let sent = 0; sent < count; sent++) tapA.send(hello)
  tapB.send(hello)
  const order: number[] = []
  const see = ({ key }: { readonly key: Uint32Array }): void => {
    order.push(key[0] ?? 0)
  }
  while (current.receive(256, see) > 0);
  const { lost, overruns, misses } = current.counters()
  t.true(order.indexOf(b) >= 0 && order.indexOf(b) <= 16, `after ${order.indexOf(b)} others`)
  t.true(order.filter((port) => port === a).length >= 4000)
  t.true(lost > before.lost)
  t.is(misses - before.misses, count + 1)
  t.is(order.length + lost - before.lost, count + 1, 'what is lost is counted')
  t.true((overruns ?? 0) > (before.overruns ?? 0))
  tapA.send(hello)
  t.is(
    current.receive(10, () => {}),
    1,
    'it recovers',
  )
})

test.serial('a second agent in the same namespace gets a clear error', (t) => {
  const error = t.throws(() => openOvsDatapath(), { instanceOf: DatapathError })
  t.is(error?.code, 'EBUSY')
  t.regex(error?.message ?? '', /another agent/)
})

test.serial('a packet that an interface rejects does not block others', (t) => {
  const { a, b } = connect()
  const long = new Uint8Array(9_100)
  long.set(hello)
  tapA.send(hello)
  const handled = current.receive(10, ({ packet }) => {
    for (const frame of [packet, long, hello])
      current.execute(frame, undefined, a, [{ kind: 'output', port: b }])
    // More than fit into one call, and to two interfaces each.
    for (let count = 0; count < 100; count++)
      current.execute(packet, undefined, 0, [
        { kind: 'output', port: b },
        { kind: 'output', port: a },
      ])
  })
  t.is(handled, 1)
  const [out, back] = [tapB.take(), tapA.take()]
  t.is(out.length, 102)
  t.is(back.length, 100)
  t.true([...out, ...back].every(({ frame }) => hexOf(frame) === hexOf(hello)))
})

test.serial('a handshake’s flow is in place before its packet leaves, also in a burst', (t) => {
  const { a, b } = connect()
  // A packet sent on one end arrives at the other before the send call returns.
  const pair = 'ip link add mdc type veth peer name mdd; ip link set mdc up; ip link set mdd up'
  t.is(spawnSync('sh', ['-ec', pair]).status, 0)
  const [out, back] = [current.addPort('mdc').number, current.addPort('mdd').number]
  for (const [srcPort, copies] of [
    [1, 1],
    [2, 2 * wireLimits.frames],
  ] as const) {
    const syn = frame(
      'eth(src=02:00:00:00:00:01,dst=02:00:00:00:00:02),eth_type(0x0800),ipv4(src=10.0.0.1,' +
        `dst=10.0.0.2,proto=6,tos=0,ttl=64,frag=no),tcp(src=${srcPort},dst=80),tcp_flags(0x2)`,
    )
    // When two packets arrive together, neither is sent immediately.
    for (const packet of [syn, hello]) tapA.send(packet)
    current.receive(256, ({ packet }) => {
      if (hexOf(packet) !== hexOf(syn)) return
      current.install(exact(syn, back), [{ kind: 'output', port: b }])
      for (let count = 0; count < copies; count++)
        current.execute(syn, undefined, a, [{ kind: 'output', port: out }])
    })
    t.is(tapB.take().length, copies)
  }
})

test.serial('waiting ends when the wake descriptor is written to, and not before', (t) => {
  connect()
  let start = performance.now()
  current.wait(30)
  t.true(performance.now() - start >= 25)
  const one = arena(4096)
  one.view.setBigUint64(0, 1n, true)
  t.is(write(current.wakeFd, one.address, 8), 8)
  start = performance.now()
  current.wait(120_000)
  t.true(performance.now() - start < 119_000, 'the wait ran into its timeout')
})

test.serial('an upcall with extra kernel fields is marked as incomplete', (t) => {
  connect()
  const keyComplete = (frame: Uint8Array): boolean | undefined => {
    let seen: boolean | undefined
    tapA.send(frame)
    current.receive(10, (upcall) => {
      seen = upcall.keyComplete
    })
    return seen
  }
  t.true(keyComplete(hello))
  const twice = applyActions(hello, [
    { kind: 'pushVlan', tci: 5 },
    { kind: 'pushVlan', tci: 6 },
    { kind: 'output', port: 1 },
  ])[0]
  t.false(keyComplete(twice?.frame ?? hello))
  const tcp = fromHex(captures.tcpSyn)
  t.true(keyComplete(tcp))
  t.false(keyComplete(tcp.subarray(0, tcp.length - 1)), 'the kernel omits truncated options')
})

test.serial('flows and ports outlive the agent, and foreign flows are removed', (t) => {
  const { a, b } = connect()
  const id = current.install(exact(hello, a), [{ kind: 'output', port: b }])
  tapA.send(hello)
  current.close()
  tapA.send(hello)
  current = openOvsDatapath()
  t.is(current.stats(id)?.packets, 2)
  tapB.take()
  current.close()
  // Delete the datapath with its flows, as an external cleanup would.
  t.true(removeDatapath('midonet'))
  t.false(removeDatapath('midonet'))
  current = openOvsDatapath()
  t.deepEqual([...current.flows()], [])
  t.deepEqual(current.ports(), [])
})

test.serial('an internal port is a host interface that is removed with its vport', (t) => {
  const { a } = connect()
  const received = (): number => {
    const { stdout } = spawnSync('ip', ['-s', '-j', 'link', 'show', 'mdi'], { encoding: 'utf8' })
    return JSON.parse(stdout)[0].stats64.rx.packets
  }
  const inside = current.addInternalPort('mdi')
  t.is(current.addInternalPort('mdi').number, inside.number)
  t.is(t.throws(() => current.addInternalPort('lo'), { instanceOf: DatapathError })?.code, 'EEXIST')
  current.install(exact(hello, a), [{ kind: 'output', port: inside.number }])
  const before = received()
  tapA.send(hello)
  t.is(received() - before, 1)
  current.close()
  current = openOvsDatapath()
  t.true(current.ports().some(({ number, name }) => number === inside.number && name === 'mdi'))
  current.removePort(inside.number)
  t.is(spawnSync('ip', ['link', 'show', 'mdi']).status, 1)
  t.false(current.ports().some(({ name }) => name === 'mdi'))
})

test.serial('ten thousand flows are taken over', (t) => {
  t.timeout(300_000)
  const { a, b } = connect()
  const key = createKey()
  const mask = createKey()
  mask[0] = 0xffff_ffff
  mask[4] = 0xffff_ffff
  key[0] = a
  for (let index = 0; index < 10_000; index++) {
    key[4] = index
    current.install({ key, mask }, [{ kind: 'output', port: b }])
  }
  current.close()
  current = openOvsDatapath()
  const found = [...current.flows()].length
  t.is(found, 10_000)
  t.is(current.counters().masks, 1)
  const all = [...current.flows()].map(({ id }) => id)
  t.true(all.every((id) => current.stats(id) !== undefined))
})

test.serial('externally removed flows are detected', (t) => {
  const { a, b } = connect()
  const id = current.install(exact(hello, a), [{ kind: 'output', port: b }])
  const module = new Module('midonet')
  for (const flow of module.flows()) module.removeFlow(flow)
  module.close()
  t.is(current.stats(id), undefined)
  current.remove(id)
  t.is(current.counters().flows, 0)
})

test.serial('externally removed flows are detected among many', (t) => {
  const { a, b } = connect()
  const ids = [1, 2, 3, 4].map((port) => {
    const match = exact(hello, a)
    match.key[18] = port
    return current.install(match, [{ kind: 'output', port: b }])
  })
  const module = new Module('midonet')
  const [first] = module.flows()
  if (first !== undefined) module.removeFlow(first)
  module.close()
  const reported = current.statsOf(ids)
  t.is(reported.filter((stats) => stats === undefined).length, 1)
  t.is(current.counters().flows, 3)
  for (const id of ids) current.remove(id)
})

/** The kernel drops a frame that is truncated after its tag before any flow lookup. */
const anyFrame = fc
  .oneof(anySoundFrame, mutated, fc.uint8Array({ minLength: 20, maxLength: 90 }))
  .filter((frame) => frame.length >= 20)

test.serial(
  `a flow for a whole key matches its packet, and its packet only (SEED=${seed})`,
  (t) => {
    t.timeout(600_000)
    const { a, b } = connect()
    let [tried, complete] = [0, 0]
    fc.assert(
      fc.property(anyFrame, (frame) => {
        tried++
        let isComplete = false
        tapA.send(frame)
        current.receive(10, (upcall) => {
          isComplete = upcall.keyComplete
        })
        tapB.take()
        if (!isComplete) return true
        complete++
        const id = current.install(exact(frame, a), [{ kind: 'output', port: b }])
        tapA.send(frame)
        const got = tapB.take().map((sent) => hexOf(sent.frame))
        current.receive(10, () => {})
        current.remove(id)
        if (got.join() !== hexOf(frame)) t.log(`${hexOf(frame)} became ${got.join()}`)
        return got.join() === hexOf(frame)
      }),
      { numRuns: runs },
    )
    t.true(complete > tried / 4, `${complete} of ${tried}`)
  },
)

const rewrites = anyAction.filter(
  ({ kind }) => !['output', 'userspace', 'setTunnel'].includes(kind),
)

test.serial(`packets are changed as applyActions does (SEED=${seed})`, (t) => {
  t.timeout(600_000)
  const { a, b } = connect()
  let [tried, complete] = [0, 0]
  fc.assert(
    fc.property(anySoundFrame, fc.array(rewrites, { maxLength: 5 }), (frame, changes) => {
      tried++
      const actions: Action[] = [...changes, { kind: 'output', port: b }]
      const expected = applyActions(frame, actions)
        .map((out) => hexOf(out.frame))
        .join()
      let isComplete = false
      tapA.send(frame)
      current.receive(10, (upcall) => {
        isComplete = upcall.keyComplete
      })
      if (!isComplete) return true
      complete++
      const id = current.install(exact(frame, a), actions)
      tapA.send(frame)
      current.receive(10, () => {})
      const flow = tapB.take().map((sent) => hexOf(sent.frame))
      current.execute(frame, undefined, a, actions)
      const executed = tapB.take().map((sent) => hexOf(sent.frame))
      current.remove(id)
      const same = flow.join() === expected && executed.join() === expected
      if (!same) t.log([hexOf(frame), formatActions(actions), expected, flow, executed].join('\n'))
      return same
    }),
    { numRuns: runs },
  )
  t.true(complete > tried / 4, `${complete} of ${tried}`)
})
