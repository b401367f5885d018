/** The TCP state machine of MidoNet's trackers, including its handling of forged segments. */
import type { TestFn } from 'ava'
import { writeU32 } from '../../packet/bytes.ts'
import { idleMs, openedBy, provisionalMax } from '../../packet/connection-life.ts'
import { stayOnOneCpu } from '../lab/datapath/cpu-affinity.ts'
import { some, type World } from './net.ts'
import { Peers, type SegmentKind, type Way } from './segment.ts'
import { CtNet } from './suite-ct.ts'
import { type Ends, errorAbout, TrackedNet, turned, udp } from './suite-track.ts'

const there: Ends = { src: '10.0.0.1', dst: '10.0.0.2', srcPort: 40_000, dstPort: 443 }
const there6: Ends = { ...there, src: 'fd00::1', dst: 'fd00::2' }
const handshake = [
  ['there', 'syn'],
  ['back', 'synAck'],
  ['there', 'ack'],
] as const
const blind = 0x4000_0000
const inbound = (openedBy.peer | 7) >>> 0

/** A zone of `track` or of `ct`, as far as they behave alike. */
class Tracker {
  readonly zone: number
  readonly passes: (way: Way, packet: Uint8Array) => boolean
  readonly #world: World

  /** Connections come from a remote peer, not from a local workload. */
  constructor(world: World, action: 'track' | 'ct') {
    this.#world = world
    const net = action === 'track' ? new TrackedNet(world) : new CtNet(world)
    this.zone = net.zone
    if (net instanceof TrackedNet) net.allow(inbound)
    this.passes = (way, packet) => {
      if (net instanceof TrackedNet) return net.passes(way, packet)
      const state = net.through(way === 'there' ? 'commit' : '', packet)?.state
      return way === 'there' ? state !== undefined : state?.includes('reply') === true
    }
  }

  play(peers: Peers, steps: readonly (readonly [Way, SegmentKind])[]): boolean[] {
    return steps.map(([way, kind]) => this.passes(way, peers.send(way, kind)))
  }

  /** The names of the timeouts that its connections have. */
  timeouts(): string[] {
    const all = [...(this.#world.datapath.connections?.list() ?? [])]
    const near = (leftMs: number) => (ms: number) => leftMs <= ms + 2 && leftMs > ms - 9_000
    return all
      .filter(({ zone }) => zone === this.zone)
      .map(({ leftMs }) => `${Number(Object.values(idleMs).find(near(leftMs))) / 1000} s`)
  }
}

export function testTcp(test: TestFn, open: () => World): void {
  for (const action of ['track', 'ct'] as const) {
    testStates(test, open, action)
    testLimits(test, open, action)
  }
  testOpener(test, open)
}

function testStates(test: TestFn, open: () => World, action: 'track' | 'ct'): void {
  test.serial(`${action}: only a complete handshake is established`, (t) => {
    for (const ends of [there, there6]) {
      const [tracker, peers] = [new Tracker(open(), action), new Peers(ends)]
      const after = (way: Way, packet: Uint8Array) =>
        tracker.passes(way, packet) && tracker.timeouts().join()
      t.is(after('there', peers.send('there', 'syn')), '120 s')
      t.is(after('back', peers.forge('back', 'synAck', blind)), '120 s')
      t.is(after('back', peers.send('back', 'synAck')), '60 s')
      t.is(after('there', peers.forge('there', 'ack', 100_000)), '60 s')
      t.is(after('there', peers.send('there', 'ack')), '432000 s')
      t.is(after('back', peers.send('back', 'fin', 1_000)), '3600 s')
      t.is(after('there', peers.send('there', 'fin')), '30 s')
    }
  })

  test.serial(`${action}: a FIN does not extend the life of a half-open connection`, (t) => {
    const [tracker, peers] = [new Tracker(open(), action), new Peers(there)]
    tracker.play(peers, [...handshake.slice(0, 2), ['back', 'fin']])
    t.deepEqual(tracker.timeouts(), ['60 s'])
  })

  test.serial(`${action}: a segment outside the window does not end a connection`, (t) => {
    for (const way of ['there', 'back'] as const) {
      const [tracker, peers] = [new Tracker(open(), action), new Peers(there)]
      tracker.play(peers, handshake)
      for (const kind of ['reset', 'fin', 'synAck', 'ack', 'reset'] as const)
        tracker.passes(way, peers.forge(way, kind, blind))
      tracker.passes(way, peers.forge(way, 'reset', 100_000))
      t.deepEqual(tracker.timeouts(), ['432000 s'])
      for (let count = 0; count < 100; count++) tracker.passes(way, peers.send(way, 'ack', 1_400))
      tracker.play(peers, [[way, 'reset']])
      t.deepEqual(tracker.timeouts(), ['10 s'])
    }
  })

  test.serial(`${action}: a SYN-ACK does not create a connection`, (t) => {
    const [tracker, peers] = [new Tracker(open(), action), new Peers(there)]
    tracker.play(peers, [['there', 'synAck']])
    t.deepEqual([tracker.play(peers, [['back', 'ack']]), tracker.timeouts()], [[false], []])
  })

  test.serial(`${action}: one UDP request and its reply are kept for 30 seconds`, (t) => {
    const tracker = new Tracker(open(), action)
    tracker.passes('there', udp(there))
    t.true(tracker.passes('back', udp(turned(there))))
    t.deepEqual(tracker.timeouts(), ['30 s'])
  })

  test.serial(`${action}: an ICMP error passes only to the sender that it quotes`, (t) => {
    for (const ends of [there, there6]) {
      const tracker = new Tracker(open(), action)
      tracker.passes('there', udp(ends))
      const error = errorAbout(udp(ends)) ?? t.fail('no error was built')
      t.true(tracker.passes('back', error))
      error[ends === there ? 33 : 53] = 99
      t.false(tracker.passes('back', error))
    }
  })
}

function testLimits(test: TestFn, open: () => World, action: 'track' | 'ct'): void {
  const from = (srcPort: number) => new Peers({ ...there, srcPort })
  const limited = (limit: number) => {
    const world = open()
    const tracker = new Tracker(world, action)
    const { connections } = world.datapath
    connections?.count()
    connections?.sweep()
    connections?.limit(tracker.zone, limit)
    return { tracker, live: () => connections?.use(tracker.zone)?.live }
  }

  test.serial(`${action}: half-open connections do not lock real clients out`, (t) => {
    const { tracker, live } = limited(2)
    const flood = Array.from({ length: 20 }, (_, at) => from(at + 1))
    for (const peers of flood) tracker.play(peers, handshake.slice(0, 2))
    t.is(live(), 0)
    for (const port of [100, 101])
      t.deepEqual(tracker.play(from(port), handshake), [true, true, true])
    t.deepEqual(tracker.play(from(102), [['there', 'syn']]), [false])
    t.deepEqual(
      tracker.play(flood[0] ?? from(1), [['there', 'ack']]),
      [false],
      'nor completed late',
    )
    t.is(live(), 2)
  })

  test.serial(`${action}: a reset frees the count and ends the connection for good`, (t) => {
    const { tracker, live } = limited(2)
    const peers = from(1)
    tracker.play(peers, [...handshake, ['there', 'reset'], ['there', 'ack'], ['back', 'ack']])
    t.deepEqual([live(), tracker.timeouts()], [0, ['10 s']])
  })
}

function testOpener(test: TestFn, open: () => World): void {
  test.serial('track does not pick up a TCP connection in mid-stream', (t) => {
    const [tracker, peers] = [new Tracker(open(), 'track'), new Peers(there)]
    const steps = [
      ['there', 'ack'],
      ['back', 'ack'],
    ] as const
    t.deepEqual(tracker.play(peers, steps), [true, false])
  })

  test.serial('a reply must come from the side that did not open the connection', (t) => {
    const tracked = new TrackedNet(open())
    tracked.allow(inbound)
    tracked.passes('there', udp(there))
    for (const rules of [7, 8]) {
      tracked.allow(openedBy.workload | rules)
      t.deepEqual([tracked.passes('back', udp(turned(there))), tracked.refused()], [false, 0])
    }
  })

  test.serial('a SYN flood evicts its own entries and no established one', (t) => {
    t.timeout(300_000)
    stayOnOneCpu(t)
    const world = open()
    const tracked = new TrackedNet(world)
    const { net, zone } = tracked
    tracked.allow(inbound)
    const peers = new Peers(there)
    for (const [way, kind] of handshake) tracked.passes(way, peers.send(way, kind))
    const syn = new Peers(there).send('there', 'syn')
    net.install(
      some(syn, net.port(0), ['inPort']),
      net.actions(`track(zone=${zone},mark=${inbound})`),
    )
    for (let count = 0; count < provisionalMax + 100; count++) {
      writeU32(syn, 26, 0x0b00_0000 + count)
      net.send(0, syn)
    }
    const kept = [...(world.datapath.connections?.list() ?? [])].filter(
      (connection) => connection.zone === zone,
    )
    t.is(kept.length, provisionalMax + 1)
    t.true(tracked.passes('back', peers.send('back', 'ack')))
    world.datapath.connections?.flushZone(zone)
  })
}
