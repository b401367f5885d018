/**
 * Invariants for every topology and packet. A failure prints its seed; rerun it with SEED=<seed>. STORY=1
 * prints the events that caused it, and RUNS=<n> multiplies the number of runs.
 */

import test, { type ExecutionContext } from 'ava'
import type { FlowMatch } from '../../datapath/datapath.ts'
import { flowActions } from '../../forwarder/flow/actions.ts'
import { predictAgain } from '../../forwarder/prepare/predict.ts'
import { Widening } from '../../forwarder/prepare/widen.ts'
import type { Action } from '../../packet/action.ts'
import { createKey, type FlowKey, fragLater, keyWords, writeField } from '../../packet/flow-key.ts'
import { passesGuard, sampleOf } from '../../packet/guard.ts'
import { ipFrag, ipTtl } from '../../packet/key-fields.ts'
import { formatFlow, formatKey } from '../../packet/text.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { simulate } from '../../simulator/simulate.ts'
import { Simulation } from '../../simulator/walk/simulation.ts'
import { isLong, isOften, scaled } from '../effort.ts'
import fc from '../fast-check.ts'
import { World } from '../forwarder/world.ts'
import { frameOf } from '../packet/frame.ts'
import { packetKey } from './arbitrary.ts'
import { balanceChange, populateBalance } from './event/balance.ts'
import { bgpChange, peerPacket, populateBgp } from './event/bgp.ts'
import { aim, arrival, disruption, interfaces, populate, topologyChange } from './event/event.ts'
import { gatewayChange, populateGateway } from './event/gateway.ts'
import { mirrorChange } from './event/mirror.ts'
import { origin, peersChange, populatePeers } from './event/peers.ts'
import { policyChange, populatePolicy } from './event/policy.ts'
import { redirectChange } from './event/redirect.ts'
import { populateServices, serviceChange } from './event/service.ts'

const times = isLong ? 20 : 1

/** Runs a property. A failure reports the seed, the error of the smallest case and its events. */
function check<T>(t: ExecutionContext, runs: number, property: fc.IProperty<T>): void {
  const found = fc.check(property, {
    numRuns: scaled(runs * times),
    // Shrinking can take many minutes, so it is skipped in CI.
    endOnFailure: process.env.CI !== undefined,
  })
  const fault = found.errorInstance
  const reason = fault instanceof Error ? fault.message : String(fault)
  if (found.failed && process.env.STORY === '1') console.log(formatEvents(found.counterexample))
  t.false(found.failed, `SEED=${found.seed} after ${found.numRuns} runs: ${reason}`)
}

/** Formats the events of the smallest failing case if STORY=1. */
function formatEvents(example: unknown): string {
  const events = Array.isArray(example) && Array.isArray(example[0]) ? example[0] : []
  return events.map((event) => `  ${event?.text}`).join('\n')
}

/** Formats JSON, with BigInts (IPv6 addresses) as strings. */
function write(all: unknown): string {
  return JSON.stringify(all, (_, value) => (typeof value === 'bigint' ? `${value}` : value))
}

/** Returns the result of a simulation as comparable text. */
function verdict(topology: VirtualTopology, key: FlowKey): string {
  const sim = new Simulation()
  const outcome = simulate(topology, key, sim)
  const actions: readonly Action[] = outcome === 'drop' ? [] : flowActions(sim)
  const traces = sim.traces.map(({ id }) => id)
  const effects = sim.effects.map((effect) =>
    effect.kind === 'icmpError' ? `${effect.kind} ${effect.type} ${effect.code}` : effect.kind,
  )
  const missing = sim.missing?.tag ?? ''
  return write({ outcome, actions, effects, missing, traces, reason: sim.reason })
}

/** Returns `key` with every bit outside `mask` taken from `noise`. */
function disturb(key: FlowKey, mask: FlowKey, noise: FlowKey): FlowKey {
  const other = createKey()
  for (let at = 0; at < keyWords; at++) {
    const bits = mask[at] ?? 0
    other[at] = ((key[at] ?? 0) & bits) | ((noise[at] ?? 0) & ~bits & validBits(at, key[8]))
  }
  // A flow can match only the bit of later fragments, and no packet has that bit with others.
  if (ipFrag(mask) === fragLater)
    writeField(other, 'ipFrag', ipFrag(other) & fragLater || ipFrag(other) & 1)
  if (((other[7] ?? 0) & 0x1000) === 0) other[7] = 0
  return other
}

/** Returns the bits of a word that a frame can set. The high word of a MAC address and a VLAN tag have 16. */
function validBits(at: number, ethType: number | undefined): number {
  if (at === 3 || at === 5 || at === 7 || at === 8) return 0xffff
  return (at === 11 || at === 15) && ethType === 0x0806 ? 0xffff : 0xffff_ffff
}

const anyChange = fc.oneof(
  { weight: 3, arbitrary: topologyChange },
  { weight: 3, arbitrary: policyChange },
  { weight: 3, arbitrary: serviceChange },
  { weight: 3, arbitrary: balanceChange },
  { weight: 1, arbitrary: mirrorChange },
  { weight: 2, arbitrary: redirectChange },
  { weight: 2, arbitrary: bgpChange },
  { weight: 2, arbitrary: gatewayChange },
  { weight: 3, arbitrary: peersChange },
)

const noise = fc.oneof(
  packetKey,
  fc.uint8Array({ minLength: 80, maxLength: 80 }).map((bytes) => new Uint32Array(bytes.buffer)),
)

const aimed = fc
  .tuple(
    fc.oneof(
      {
        weight: 5,
        arbitrary: fc.record({
          key: packetKey,
          on: fc.constantFrom(...interfaces, 'mt-vxlan', 'mt-vxlan'),
          pick: fc.option(fc.nat({ max: 3 }), { nil: undefined }),
        }),
      },
      { weight: 1, arbitrary: peerPacket },
    ),
    origin,
    fc.array(noise, { minLength: 6, maxLength: 6 }),
  )
  .map(([packet, from, noises]) => ({ ...packet, from, noises }))

test('a packet that differs only outside the mask has the same outcome', (t) => {
  check(
    t,
    200,
    fc.property(
      fc.array(fc.oneof({ weight: 2, arbitrary: anyChange }, { weight: 1, arbitrary: arrival }), {
        maxLength: 80,
        size: 'max',
      }),
      fc.array(aimed, { minLength: 20, maxLength: 20 }),
      fc.boolean(),
      (changes, packets, hasEgress) => {
        const world = new World()
        populate(world)
        populatePolicy(world)
        populateServices(world)
        populateBalance(world)
        populateBgp(world)
        populatePeers(world)
        if (hasEgress) populateGateway(world)
        for (const change of changes) change.run(world)
        for (const { key, on, from, pick, noises } of packets) {
          key[0] = world.datapath.ports().find(({ name }) => name === on)?.number ?? 99
          if (on === 'mt-vxlan') key.set([from.id, from.src], 1)
          if (pick !== undefined && key[8] === 0x0800) aim(world, key, on, pick)
          const sim = new Simulation()
          simulate(world.forwarder.topology, key, sim)
          if (sim.context.unkeyed) continue
          const wide = new Widening(world.forwarder.topology).flowFor(key, sim)
          if (wide !== undefined) checkFlows(world, noises, [wide])
          const expected = verdict(world.forwarder.topology, key)
          for (const noise of noises) {
            const other = disturb(key, sim.mask, noise)
            const found = verdict(world.forwarder.topology, other)
            if (found !== expected)
              throw new MismatchError(formatKey(key, sim.mask), expected, found)
          }
        }
      },
    ),
  )
})

/** Two simulations that should agree have different results. */
class MismatchError extends Error {
  override readonly name = 'MismatchError'
  readonly code = 'MISMATCH'

  constructor(subject: string, expected: string, found: string) {
    super(`${subject}\n  expected ${expected}\n  found    ${found}`)
  }
}

/** Checks that every installed flow matches a fresh simulation. */
function checkFlows(
  world: World,
  noises: readonly FlowKey[],
  flows: Iterable<FlowMatch & { actions: readonly Action[] | undefined }> = world.datapath.flows(),
): void {
  const { topology } = world.forwarder
  const sim = new Simulation()
  for (const flow of flows) {
    const { mask, guard, actions = [] } = flow
    const key = guard === undefined ? flow.key : sampleOf(flow.key, mask, guard)
    if (actions[0]?.kind === 'advertise') {
      const now = predictAgain(topology, flow, actions, sim)?.actions
      if (write(now) === write(actions)) continue
      throw new MismatchError(formatFlow(flow, actions), write(actions), write(now ?? null))
    }
    for (const other of [key, ...noises.map((noise) => disturb(key, mask, noise))]) {
      if (guard !== undefined && !passesGuard(other, guard)) continue
      const outcome = simulate(topology, other, sim)
      const now = outcome === 'drop' ? [] : flowActions(sim)
      const isFlow = outcome === 'forward' || outcome === 'drop'
      if (isFlow && write(sorted(now)) === write(sorted(withAbsoluteTtl(actions, ipTtl(other)))))
        continue
      throw new MismatchError(
        `${formatFlow({ key, mask }, actions)}\n  packet ${formatKey(other)}`,
        write(actions),
        `${outcome} ${write(now)} ${sim.reason}`,
      )
    }
  }
}

/** Returns the actions as a simulation without a guard has them for a packet with this TTL. */
function withAbsoluteTtl(actions: readonly Action[], received: number): readonly Action[] {
  let ttl = received
  return actions.map((action): Action => {
    if (action.kind === 'checkPacketLength')
      return { ...action, lessEqual: withAbsoluteTtl(action.lessEqual, ttl) }
    if (action.kind !== 'decrementTtl') return action
    ttl = (ttl - action.count) & 0xff
    return { kind: 'setTtl', ttl }
  })
}

/** Returns the actions with their properties sorted. */
function sorted(actions: readonly Action[]): unknown[] {
  return actions.map((action) => Object.entries(action).sort(([a], [b]) => (a < b ? -1 : 1)))
}

test('after any change no installed flow differs from a fresh simulation', (t) => {
  let [runs, flows, prepared] = [0, 0, 0]
  check(
    t,
    200,
    fc.property(
      fc.array(
        fc.oneof(
          { weight: 10, arbitrary: arrival },
          { weight: 8, arbitrary: anyChange },
          { weight: 1, arbitrary: disruption },
        ),
        { maxLength: 80, size: 'max' },
      ),
      fc.array(noise, { minLength: 3, maxLength: 3 }),
      fc.boolean(),
      // A world with prepared flows takes several times as long to check.
      fc.constantFrom(false, false, false, true),
      (events, noises, hasEgress, guard) => {
        const world = new World({ guard })
        populate(world)
        populatePolicy(world)
        populateServices(world)
        populateBalance(world)
        populateBgp(world)
        populatePeers(world)
        if (hasEgress) populateGateway(world)
        for (const event of events) {
          event.run(world)
          while (world.forwarder.prepare());
          checkFlows(world, noises)
        }
        const status = world.forwarder.status()
        runs++
        flows += guard ? 0 : status.installed
        prepared += status.preparedFlows
      },
    ),
  )
  // A long run ends after a fixed time, so the number of its cases depends on the machine.
  t.true(isOften(flows, 5 * runs), `${flows} flows were installed in ${runs} cases`)
  t.true(isOften(prepared, runs / 2), `${prepared} flows were prepared in ${runs} cases`)
})

test('random bytes never throw and leave no incorrect flow', (t) => {
  check(
    t,
    300,
    fc.property(
      fc.array(fc.tuple(fc.nat({ max: 7 }), fc.uint8Array({ maxLength: 120 })), { maxLength: 30 }),
      (frames) => {
        const world = new World()
        populate(world)
        for (const [n, frame] of frames) world.send(`if${n}`, frame)
        checkFlows(world, [])
      },
    ),
  )
})

test('corrupted valid packets never throw', (t) => {
  check(
    t,
    300,
    fc.property(
      fc.array(
        fc.tuple(
          packetKey,
          fc.nat({ max: 7 }),
          fc.nat({ max: 80 }),
          fc.nat({ max: 255 }),
          fc.nat({ max: 90 }),
        ),
        { maxLength: 30 },
      ),
      (packets) => {
        const world = new World()
        populate(world)
        for (const [key, n, at, value, size] of packets) {
          const frame = frameOf(key)
          frame[at] = value
          world.send(`if${n}`, frame.subarray(0, Math.max(14, size)))
        }
        world.wait(5_000)
        checkFlows(world, [])
      },
    ),
  )
})
