/** The shared tests of `track` and `checkReply`. */
import type { TestFn } from 'ava'
import { buildIcmpError } from '../../packet/build.ts'
import { buildIcmpv6Error } from '../../packet/build6.ts'
import { readU16, writeU16 } from '../../packet/bytes.ts'
import { checksum, updateChecksum } from '../../packet/checksum.ts'
import { fragmentFrame } from '../../packet/fragment.ts'
import { tcpAck, tcpFin, tcpRst, tcpSyn } from '../../packet/tcp.ts'
import fc from '../fast-check.ts'
import { frame } from '../packet/frame.ts'
import { Net, some, type World } from './net.ts'

const [a, b, c] = [0, 1, 2]
const macs = 'eth(src=02:00:00:00:00:0a,dst=02:00:00:00:00:0b)'

export interface Ends {
  readonly src: string
  readonly dst: string
  readonly srcPort: number
  readonly dstPort: number
}

const there: Ends = { src: '10.0.0.1', dst: '10.0.0.2', srcPort: 40_000, dstPort: 443 }

export function turned({ src, dst, srcPort, dstPort }: Ends): Ends {
  return { src: dst, dst: src, srcPort: dstPort, dstPort: srcPort }
}

function ip({ src, dst }: Ends, proto: number): string {
  if (src.includes(':'))
    return `${macs},eth_type(0x86dd),ipv6(src=${src},dst=${dst},proto=${proto},tclass=0,hlimit=64,frag=no)`
  return `${macs},eth_type(0x0800),ipv4(src=${src},dst=${dst},proto=${proto},tos=0,ttl=64,frag=no)`
}

export function tcp(ends: Ends, flags: number): Uint8Array {
  const ports = `tcp(src=${ends.srcPort},dst=${ends.dstPort})`
  const bytes = frame(`${ip(ends, 6)},${ports},tcp_flags(0x${flags.toString(16)})`)
  if (ends.src.includes(':')) return bytes
  // Over the pseudo-header and the segment, RFC 9293 section 3.1.
  const covered = [...bytes.subarray(26, 34), 0, 6, 0, bytes.length - 34, ...bytes.subarray(34)]
  writeU16(bytes, 50, checksum(Uint8Array.from(covered)))
  return bytes
}

export function udp(ends: Ends): Uint8Array {
  return frame(`${ip(ends, 17)},udp(src=${ends.srcPort},dst=${ends.dstPort})`)
}

/** An echo with id `srcPort`. */
export function echo(ends: Ends, isRequest: boolean): Uint8Array {
  const isIpv6 = ends.src.includes(':')
  const type = isIpv6 ? (isRequest ? 128 : 129) : isRequest ? 8 : 0
  const name = isIpv6 ? 'icmpv6' : 'icmp'
  const bytes = frame(`${ip(ends, isIpv6 ? 58 : 1)},${name}(type=${type},code=0)`)
  const start = isIpv6 ? 54 : 34
  const sum = updateChecksum(readU16(bytes, start + 2), readU16(bytes, start + 4), ends.srcPort)
  writeU16(bytes, start + 2, sum)
  writeU16(bytes, start + 4, ends.srcPort)
  return bytes
}

/** An ICMP error from the packet's destination. */
export function errorAbout(packet: Uint8Array): Uint8Array | undefined {
  if (packet[12] === 0x86)
    return buildIcmpv6Error(packet, { type: 1, code: 4, srcMac: 0x0200_0000_000b, src: 0xfd00n })
  return buildIcmpError(packet, { type: 3, code: 3, srcMac: 0x0200_0000_000b, srcIp: 0x0a00_0009 })
}

let zones = 0

/**
 * Packets from `a` are tracked, and packets from `b` must be replies. Both go to `c`. Each instance has a
 * separate zone unless one is given.
 */
export class TrackedNet {
  readonly net: Net
  readonly zone: number

  constructor(world: World, zone = ++zones) {
    this.zone = zone
    this.net = new Net(world)
    this.allow(7)
  }

  allow(mark: number, otherwise = 'drop'): void {
    const { net } = this
    const zone = `zone=${this.zone},mark=${mark}`
    const any = frame(`${macs},eth_type(0x0800)`)
    net.install(some(any, net.port(a), ['inPort']), net.actions(`track(${zone}),$c`))
    const check = `check_reply(${zone},else=${otherwise}),$c`
    net.install(some(any, net.port(b), ['inPort']), net.actions(check))
  }

  /** Tracks both directions, as between members of one security group. Each sender is an owner. */
  allowBoth(there: number, back: number): void {
    const { net } = this
    const any = frame(`${macs},eth_type(0x0800)`)
    for (const [by, owner] of [there, back].entries()) {
      const track = `track(zone=${this.zone},mark=7,owner=${owner}),$c`
      net.install(some(any, net.port(by), ['inPort']), net.actions(track))
    }
  }

  /** Whether a packet passes. */
  passes(from: 'there' | 'back', packet: Uint8Array): boolean {
    this.net.send(from === 'there' ? a : b, packet)
    return this.net.take().some(([to]) => to === c)
  }

  /** Packets that were handed to the agent. */
  refused(): number {
    return this.net.receive().length
  }
}

/** Open vSwitch’s module names owners only in a crowded zone: datapath-ovs-netfilter.test.ts. */
export function testOwners(test: TestFn, open: () => World): void {
  test.serial('a connection counts against the owner of its first packet, until it ends', (t) => {
    const world = open()
    const { connections } = world.datapath
    const tracked = new TrackedNet(world)
    const all = [tracked.zone, ++zones, ++zones] as const
    const from = (srcPort: number) => ({ ...there, srcPort })
    tracked.allowBoth(all[1], all[2])
    for (const zone of all) connections?.limit(zone, 2)
    connections?.count()
    const opens = (port: number) => tracked.passes('there', tcp(from(port), tcpSyn))
    t.deepEqual([1, 2, 3].map(opens), [true, true, false])
    t.true(tracked.passes('back', tcp(turned(from(1)), tcpSyn | tcpAck)))
    t.true(tracked.passes('back', tcp(turned(from(4)), tcpSyn)), 'another owner')
    const live = () => all.map((zone) => connections?.use(zone)?.live)
    t.deepEqual(live(), [0, 2, 1])
    t.true(tracked.passes('back', tcp(turned(from(1)), tcpRst)))
    t.deepEqual(live(), [0, 1, 1])
    connections?.flushZone(all[1])
    connections?.limit(all[1], undefined)
    const left = [...(connections?.list() ?? [])].filter(({ zone }) => zone === tracked.zone)
    t.deepEqual([left.map(({ owner }) => owner), live()], [[all[2]], [0, undefined, 1]])
    for (const zone of all) connections?.limit(zone, undefined)
  })
}

export function testTracking(test: TestFn, open: () => World): void {
  test.serial('only replies pass', (t) => {
    const tracked = new TrackedNet(open())
    const back = turned(there)
    t.false(tracked.passes('back', udp(back)), 'no request was sent')
    t.true(tracked.passes('there', udp(there)))
    t.true(tracked.passes('back', udp(back)))
    t.false(tracked.passes('back', udp({ ...back, srcPort: 444 })))
    t.false(tracked.passes('back', udp({ ...back, dst: '10.0.0.3' })))
    t.false(tracked.passes('back', tcp(back, tcpAck)), 'another protocol')
    t.false(tracked.passes('back', udp(there)), 'a packet from the origin is not a reply')
    t.is(tracked.refused(), 0)
    tracked.allow(7, 'userspace')
    t.false(tracked.passes('back', udp(there)))
    t.is(tracked.refused(), 1)
  })

  test.serial('a packet is also tracked after both endpoints were translated', (t) => {
    const tracked = new TrackedNet(open())
    const { net, zone } = tracked
    const ends = 'set(ipv4(src=10.0.1.1)),set(ipv4(dst=10.0.1.2)),set(tp(src=1)),set(tp(dst=2))'
    const actions = `track(zone=${++zones},mark=7),set(${macs}),${ends},set(ipv4(ttl=63)),track(zone=${zone},mark=7),$c`
    net.install(some(udp(there), net.port(a), ['inPort']), net.actions(actions))
    t.true(tracked.passes('there', udp(there)))
    t.true(
      tracked.passes('back', udp({ src: '10.0.1.2', dst: '10.0.1.1', srcPort: 2, dstPort: 1 })),
    )
  })

  test.serial('replies on a connection with a stale mark go to the agent', (t) => {
    const tracked = new TrackedNet(open())
    const back = turned(there)
    tracked.passes('there', udp(there))
    tracked.allow(8)
    t.false(tracked.passes('back', udp(back)))
    t.is(tracked.refused(), 1)
    t.true(tracked.passes('there', udp(there)), 'the new rules allow it')
    t.true(tracked.passes('back', udp(back)))
  })

  test.serial('only a permitted sender can reopen a closed connection', (t) => {
    const tracked = new TrackedNet(open())
    const back = turned(there)
    const [ackFin] = [tcpAck | tcpFin]
    t.true(tracked.passes('there', tcp(there, tcpSyn)))
    t.true(tracked.passes('back', tcp(back, tcpSyn | tcpAck)))
    t.false(tracked.passes('back', tcp(back, tcpSyn)), 'no new one from there')
    t.true(tracked.passes('back', tcp(back, ackFin)))
    t.true(tracked.passes('there', tcp(there, ackFin)))
    t.true(tracked.passes('back', tcp(back, tcpAck)), 'the last acknowledgement')
    t.false(tracked.passes('back', tcp(back, tcpSyn)))
    t.true(tracked.passes('there', tcp(there, tcpSyn)))
    t.true(tracked.passes('back', tcp(back, tcpAck | tcpRst)))
    t.false(tracked.passes('back', tcp(back, tcpSyn)))
  })

  test.serial('pings are distinguished by id and by requester', (t) => {
    const tracked = new TrackedNet(open())
    for (const ends of [there, { ...there, src: 'fd00::1', dst: 'fd00::2' }]) {
      const back = { ...turned(ends), srcPort: there.srcPort }
      t.true(tracked.passes('there', echo(ends, true)))
      t.true(tracked.passes('back', echo(back, false)))
      t.false(tracked.passes('back', echo(back, true)), 'a request is not a reply')
      t.false(tracked.passes('back', echo({ ...back, srcPort: 1 }, false)))
    }
  })

  test.serial('ICMP errors count as replies only for a tracked connection', (t) => {
    const tracked = new TrackedNet(open())
    for (const ends of [there, { ...there, src: 'fd00::1', dst: 'fd00::2' }])
      for (const packet of [udp(ends), tcp(ends, tcpSyn), echo(ends, true)]) {
        const error = errorAbout(packet) ?? packet
        t.false(tracked.passes('back', error))
        t.true(tracked.passes('there', packet))
        t.true(tracked.passes('back', error))
      }
  })

  test.serial('a full zone accepts no new connections, and other zones are unaffected', (t) => {
    const world = open()
    const { connections } = world.datapath
    const [full, other] = [new TrackedNet(world), new TrackedNet(world)]
    const from = (srcPort: number) => udp({ ...there, srcPort })
    connections?.sweep()
    connections?.sweep()
    full.allow(7)
    connections?.limit(full.zone, 3)
    const passed = [1, 2, 3, 4, 5].map((port) => full.passes('there', from(port)))
    t.deepEqual(passed, [true, true, true, false, false])
    t.true(full.passes('there', from(2)), 'one that it has')
    // The limit of the Open vSwitch module does not count its drops.
    const refused = world.datapath.kind === 'ovs' ? 0 : 2
    t.like(connections?.use(full.zone), { live: 3, refused })
    other.allow(7)
    t.true(other.passes('there', from(9)))
    connections?.limit(full.zone, undefined)
    t.is(connections?.use(full.zone), undefined)
    full.allow(7)
    t.true(full.passes('there', from(4)))
  })

  test.serial('the agent gets the same verdict as the datapath', (t) => {
    const tracked = new TrackedNet(open())
    const { connections } = tracked.net.world.datapath
    for (const ends of [there, { ...there, src: 'fd00::1', dst: 'fd00::2' }]) {
      const back = turned(ends)
      const pairs = [
        [udp(ends), udp(back)],
        [tcp(ends, tcpSyn), tcp(back, tcpSyn | tcpAck)],
        [echo(ends, true), echo({ ...back, srcPort: ends.srcPort }, false)],
      ] as const
      for (const [question, answer] of pairs) {
        const verdict = (mark: number) => connections?.verdict(answer, tracked.zone, mark)
        t.is(verdict(7), 'other')
        t.true(tracked.passes('there', question))
        t.deepEqual([verdict(7), verdict(8)], ['reply', 'stale'])
        connections?.setMark(answer, tracked.zone, 8)
        t.is(verdict(8), 'reply')
      }
    }
  })

  test.serial('later fragments are treated like the first', (t) => {
    const tracked = new TrackedNet(open())
    const long = new Uint8Array(1_000)
    long.set(udp(turned(there)))
    writeU16(long, 16, long.length - 14)
    writeU16(long, 24, 0)
    writeU16(long, 24, checksum(long.subarray(14, 34)))
    const [first = long, ...later] = fragmentFrame(long, 300) ?? []
    t.true(later.length > 1)
    tracked.passes('there', udp(there))
    for (const fragment of later) t.false(tracked.passes('back', fragment))
    for (const fragment of [first, ...later]) t.true(tracked.passes('back', fragment))
  })
}

const anyEnds = fc.record({
  src: fc.constantFrom('10.0.0.1', '10.0.0.2'),
  dst: fc.constantFrom('10.0.0.1', '10.0.0.2'),
  srcPort: fc.constantFrom(1, 2),
  dstPort: fc.constantFrom(1, 2),
})
const anyFlags = fc.constantFrom(
  tcpSyn,
  tcpSyn | tcpAck,
  tcpAck,
  tcpAck | tcpFin,
  tcpRst,
  tcpAck | tcpRst,
)
export const anyPacket = fc
  .record({
    ends: anyEnds,
    kind: fc.constantFrom('tcp', 'tcp', 'tcp', 'udp', 'request', 'reply'),
    flags: anyFlags,
    isIpv6: fc.boolean(),
    isError: fc.integer({ min: 0, max: 5 }).map((roll) => roll === 0),
  })
  .map(({ ends, kind, flags, isIpv6, isError }) => {
    const six = (address: string) => `fd00::${address.at(-1)}`
    const chosen = isIpv6 ? { ...ends, src: six(ends.src), dst: six(ends.dst) } : ends
    let packet = echo(chosen, kind === 'request')
    if (kind === 'tcp') packet = tcp(chosen, flags)
    if (kind === 'udp') packet = udp(chosen)
    return isError ? (errorAbout(packet) ?? packet) : packet
  })

/** Packets in either direction, with occasional rule changes. */
export const anyTraffic = fc.array(
  fc.oneof(
    {
      weight: 9,
      arbitrary: fc.record({
        from: fc.constantFrom('there' as const, 'back' as const),
        packet: anyPacket,
      }),
    },
    { weight: 1, arbitrary: fc.record({ mark: fc.constantFrom(7, 8) }) },
  ),
  { minLength: 10, maxLength: 60 },
)
