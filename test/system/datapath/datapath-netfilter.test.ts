/**
 * Compares MidoNet's connection trackers with the kernel's nf_conntrack. The same packets must give the same
 * verdict, state and timeout. docs/development/internals.md lists the intended differences.
 */

import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { openEbpfDatapath } from '../../../datapath/ebpf/ebpf-datapath.ts'
import { bothFins, connectionFlags, streamAfterMs } from '../../../packet/connection-life.ts'
import { MemoryDatapath } from '../../datapath/memory-datapath.ts'
import { memoryWorld } from '../../datapath/memory-world.ts'
import type { World } from '../../datapath/net.ts'
import { Peers, type SegmentKind, type Way } from '../../datapath/segment.ts'
import { type Ends, TrackedNet, turned } from '../../datapath/suite-track.ts'
import { scaled, seed } from '../../effort.ts'
import fc from '../../fast-check.ts'
import { routeThroughNetfilter } from '../../lab/datapath/netfilter-router.ts'
import { enterFreshNetwork, TapPort } from '../../lab/datapath/tap-port.ts'
import { frame } from '../../packet/frame.ts'

enterFreshNetwork()
const passesNetfilter = routeThroughNetfilter()

const names = ['mda', 'mdb', 'mdc']
const taps = names.map((name) => new TapPort(name))
const kernel: World = {
  datapath: openEbpfDatapath(),
  interfaces: names,
  send: (name, bytes) => taps.find((tap) => tap.name === name)?.send(bytes),
  take: () => taps.flatMap((tap) => tap.take().map((sent) => ({ ...sent, name: tap.name }))),
  reopen: () => kernel,
}

const timeouts = [10, 30, 60, 120, 432_000]
/** Rounding up also covers the 300 s that netfilter allows while data is unacknowledged. */
const rounded = (seconds: number) => timeouts.find((timeout) => timeout >= seconds - 1)

/** Netfilter's states in our terms, with our timeout where it is intended to differ. */
const states: Record<string, readonly [state: string, seconds?: number]> = {
  SYN_SENT: ['new'],
  SYN_RECV: ['half-open'],
  ESTABLISHED: ['established'],
  FIN_WAIT: ['half-closed', 3_600],
  CLOSE_WAIT: ['half-closed', 3_600],
  LAST_ACK: ['closed'],
  TIME_WAIT: ['closed', 30],
  CLOSE: ['reset'],
}

function throughNetfilter(way: Way, packet: Uint8Array, { srcPort }: Ends) {
  const passes = passesNetfilter(way, packet)
  const table = readFileSync('/proc/thread-self/net/nf_conntrack', 'utf8')
  const entry = new RegExp(` (\\d+) (?:([A-Z_]+) )?src=\\S+ dst=\\S+ sport=${srcPort} `)
  const [, left, name] = entry.exec(table) ?? []
  if (left === undefined) return { passes, state: 'none' }
  const [state, seconds = rounded(Number(left))] = states[name ?? ''] ?? ['udp']
  return { passes, state: `${state} ${seconds}` }
}

function throughOurs(tracked: TrackedNet, way: Way, packet: Uint8Array) {
  const passes = tracked.passes(way, packet)
  const all = [...(tracked.net.world.datapath.connections?.list() ?? [])]
  const entry = all.find(({ zone }) => zone === tracked.zone)
  if (entry === undefined) return { passes, state: 'none' }
  const { flags, key, leftMs } = entry
  const [state] = Object.entries({
    udp: ((key[0] ?? 0) & 0xff) === 17,
    reset: flags & connectionFlags.reset,
    closed: (flags & bothFins) === bothFins,
    'half-closed': flags & bothFins,
    established: flags & connectionFlags.assured,
    'half-open': flags & connectionFlags.replied,
    new: true,
  }).find(([, holds]) => holds) ?? ['']
  const isHour = Math.abs(leftMs - 3_600_000) < 9_000
  return { passes, state: `${state} ${isHour ? 3_600 : rounded(leftMs / 1000)}` }
}

let lastPort = 1024

/** A new connection through all three trackers. */
function begin() {
  const ends = { src: '10.0.1.1', dst: '10.0.2.1', srcPort: ++lastPort, dstPort: 80 }
  const ours = [new TrackedNet(kernel), new TrackedNet(memoryWorld(new MemoryDatapath()))]
  const send = (way: Way, packet: Uint8Array) => ({
    expected: throughNetfilter(way, packet, ends),
    got: ours.map((tracked) => throughOurs(tracked, way, packet)),
  })
  const end = () => {
    kernel.datapath.connections?.flushZone(ours[0]?.zone ?? 0)
    kernel.datapath.connections?.limit(ours[0]?.zone ?? 0, undefined)
  }
  return { ends, send, end }
}

interface Step {
  readonly way: Way
  readonly kind: SegmentKind
  readonly size?: number
  /** Of a forged segment. */
  readonly error?: number
}

const anyWay = fc.constantFrom<Way>('there', 'back')
const other = (way: Way): Way => (way === 'there' ? 'back' : 'there')
const step = (way: Way, kind: SegmentKind, size = 0): Step => ({ way, kind, size })

/** A realistic TCP exchange, which may end with a reset at any point. */
const anyConversation = fc
  .record({
    data: fc.array(fc.tuple(anyWay, fc.integer({ min: 1, max: 1_400 })), { maxLength: 4 }),
    closer: anyWay,
    length: fc.integer({ min: 0, max: 16 }),
    resetter: fc.option(anyWay),
  })
  .map(({ data, closer, length, resetter }) => {
    const whole = [
      ...[step('there', 'syn'), step('back', 'synAck'), step('there', 'ack')],
      ...data.flatMap(([way, size]) => [step(way, 'ack', size), step(other(way), 'ack')]),
      ...[step(closer, 'fin'), step(other(closer), 'ack')],
      ...[step(other(closer), 'fin'), step(closer, 'ack')],
    ]
    const reset = resetter && step(resetter, resetter === 'back' ? 'refusal' : 'reset')
    return reset && length < whole.length ? [...whole.slice(0, length), reset] : whole
  })

const anyForgery = fc.record({
  at: fc.integer({ min: 0, max: 12 }),
  way: anyWay,
  kind: fc.constantFrom<SegmentKind>('reset', 'refusal', 'fin', 'ack'),
  error: fc.integer({ min: 2 ** 25, max: 2 ** 32 - 2 ** 25 }),
})

/**
 * Returns whether a forged segment separates a real reset from its sender's unacknowledged data. Netfilter compares
 * such a reset only with the last segment, so it can keep a connection that the receiver has closed.
 */
function isDetachedReset(steps: readonly Step[], at: number): boolean {
  const { way, kind, error } = steps[at] ?? {}
  if (error || (kind !== 'reset' && kind !== 'refusal') || !steps[at - 1]?.error) return false
  const last = steps.slice(0, at).findLast((step) => !step.error)
  return last?.way === way && Boolean(last?.size)
}

test.serial(`TCP has netfilter's verdicts, states and timeouts (SEED=${seed})`, (t) => {
  t.timeout(600_000)
  const seen = new Set<string>()
  const first = fc.nat({ max: 0xffff_ffff })
  const forgeries = fc.array(anyForgery, { maxLength: 3 })
  fc.assert(
    fc.property(anyConversation, forgeries, first, first, (steps, forged, there, back) => {
      const { ends, send, end } = begin()
      const peers = new Peers(ends, there, back)
      // Netfilter checks no window before it has seen both ends, and no reset after a FIN.
      const firstFin = steps.findIndex(({ kind }) => kind === 'fin')
      const isChecked = (at: number) => at === 0 || (at > 2 && (firstFin < 0 || at <= firstFin))
      const all = steps.flatMap((step, at): Step[] => [
        ...forged.filter((forgery) => forgery.at === at && isChecked(at)),
        step,
      ])
      for (const [at, { way, kind, size, error }] of all.entries()) {
        const packet = error ? peers.forge(way, kind, error) : peers.send(way, kind, size)
        const { expected, got } = send(way, packet)
        // We leave a segment outside the window to its receiver; netfilter marks it invalid.
        if (error && expected.state !== 'none') expected.passes = true
        // Netfilter deletes a connection that is reset before any reply; we keep it for 10 s.
        if (!error && all[at - 1]?.kind === 'syn')
          expected.state = expected.state.replace('none', 'reset 10')
        if (isDetachedReset(all, at))
          expected.state = expected.state.replace('established 432000', 'reset 10')
        if (JSON.stringify(got) !== JSON.stringify([expected, expected]))
          throw new Error(`step ${at} of ${JSON.stringify({ all, expected, got })}`)
        seen.add(expected.state)
      }
      end()
    }),
    { numRuns: scaled(40) },
  )
  t.is(seen.size, 7, [...seen].join())
})

test.serial("UDP has netfilter's verdicts and timeouts", async (t) => {
  const { ends, send } = begin()
  const datagram = ({ src, dst, srcPort, dstPort }: Ends) =>
    frame(
      'eth(src=02:00:00:00:00:0a,dst=02:00:00:00:00:0b),eth_type(0x0800),' +
        `ipv4(src=${src},dst=${dst},proto=17,tos=0,ttl=64,frag=no),udp(src=${srcPort},dst=${dstPort})`,
    )
  const compare = (way: Way) => {
    const { expected, got } = send(way, datagram(way === 'there' ? ends : turned(ends)))
    t.deepEqual(got, [expected, expected])
    return expected.state
  }
  t.deepEqual([compare('back'), compare('there'), compare('back')], ['none', 'udp 30', 'udp 30'])
  await sleep(streamAfterMs + 200)
  t.is(compare('there'), 'udp 120')
})
