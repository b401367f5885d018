/**
 * Properties of NAT on several hosts, while flow state messages are lost, duplicated and delayed, agents
 * restart, ports move and the egress gateway changes. A failure prints its seed; rerun it with SEED=<seed>.
 */

import test from 'ava'
import { limits as fetchLimits } from '../../forwarder/sync/fetch.ts'
import { idleMs } from '../../packet/connection-life.ts'
import { isLong, scaled } from '../effort.ts'
import fc from '../fast-check.ts'
import {
  addresses,
  cluster,
  defaultRoute,
  describe,
  frame,
  publicAddress,
  snatRules,
  sourceOf,
} from './cluster-world.ts'

const server = '8.8.8.8'

type Step =
  | { readonly kind: 'request'; readonly from: 'in1' | 'in4'; readonly port: number }
  | { readonly kind: 'reply'; readonly by: 'up2' | 'up3'; readonly which: number }
  | { readonly kind: 'restart'; readonly host: string }
  | { readonly kind: 'move'; readonly port: string; readonly to: string }
  | { readonly kind: 'reroute'; readonly to: 'up2' | 'up3' }
  | { readonly kind: 'rest'; readonly ms: number }

const anyHost = fc.constantFrom('h1', 'h2', 'h3')
const ports = ['in1', 'in4', 'up2', 'up3']
/** Moves to the first places of all ports. Most are on h1, because random moves rarely make a connection local. */
const placement: fc.Arbitrary<Step[]> = fc.tuple(
  ...ports.map((port) =>
    fc.record({
      kind: fc.constant('move' as const),
      port: fc.constant(port),
      to: fc.oneof(fc.constant('h1'), anyHost),
    }),
  ),
)
const step: fc.Arbitrary<Step> = fc.oneof(
  {
    weight: 8,
    arbitrary: fc.record({
      kind: fc.constant('request' as const),
      from: fc.constantFrom('in1' as const, 'in4' as const),
      port: fc.integer({ min: 4000, max: 4004 }),
    }),
  },
  {
    weight: 8,
    arbitrary: fc.record({
      kind: fc.constant('reply' as const),
      by: fc.constantFrom('up2' as const, 'up3' as const),
      which: fc.nat(20),
    }),
  },
  { weight: 1, arbitrary: fc.record({ kind: fc.constant('restart' as const), host: anyHost }) },
  {
    weight: 1,
    arbitrary: fc.record({
      kind: fc.constant('move' as const),
      port: fc.constantFrom(...ports),
      to: anyHost,
    }),
  },
  {
    weight: 1,
    arbitrary: fc.record({
      kind: fc.constant('reroute' as const),
      to: fc.constantFrom('up2' as const, 'up3' as const),
    }),
  },
  {
    weight: 2,
    arbitrary: fc.record({
      kind: fc.constant('rest' as const),
      ms: fc.constantFrom(50, 1_000, 35_000),
    }),
  },
)

interface Connection {
  readonly from: 'in1' | 'in4'
  readonly port: number
  readonly nat: number
  /** The hosts of its client and of the gateways, at its first packet. */
  readonly hosts: readonly (string | undefined)[]
  /** When its SYN was sent; undefined once its handshake is complete. */
  openingMs: number | undefined
}

/** A half-open connection may expire after this time. */
const halfOpenMs = idleMs.tcpHalfOpen - 10_000

class Fault extends Error {
  override readonly name = 'Fault'
  readonly code = 'FAULT'
}

/** Runs the steps. Returns the numbers of replies that were delivered and that were sent. */
function run(steps: readonly Step[], seed: number): { arrived: number; sent: number } {
  const world = cluster(snatRules(5000, 5047), { seed, loss: 0.05, repeat: 0.1, delayMs: 20 })
  const known = new Map<string, Connection>()
  const count = { arrived: 0, sent: 0 }
  /** The time at which each host last started without its state file. */
  const emptiedMs = new Map<string | undefined, number>()
  const isFetching = (host: string | undefined) =>
    world.nowMs - (emptiedMs.get(host) ?? Number.NEGATIVE_INFINITY) < fetchLimits.waitMs
  const placeOf = (port: string) => world.topology.get('binding', port)?.host
  const send = ({ from, port }: Pick<Connection, 'from' | 'port'>, flags: number) => {
    const packet = { src: addresses[from] ?? '', dst: server, srcPort: port, dstPort: 80 }
    return world.exchange(from, frame({ from, ...packet, flags }), 2_500)
  }
  for (const step of steps) {
    for (const [name, { openingMs }] of known)
      if (openingMs !== undefined && world.nowMs - openingMs > halfOpenMs) known.delete(name)
    switch (step.kind) {
      case 'request': {
        const name = `${step.from}:${step.port}`
        const existing = known.get(name)
        const openingMs = world.nowMs
        const [out] = send(step, existing === undefined ? 2 : 16)
        if (out === undefined) throw new Fault(`${name}: no packet was sent`)
        const nat = sourceOf(out)
        if (existing !== undefined && existing.nat !== nat)
          throw new Fault(`${name} was ${existing.nat}, is ${nat}`)
        for (const [other, { nat: taken }] of known)
          if (taken === nat && other !== name) throw new Fault(`${name} and ${other} are ${nat}`)
        const hosts = [step.from, 'up2', 'up3'].map(placeOf)
        known.set(name, existing ?? { from: step.from, port: step.port, nat, hosts, openingMs })
        break
      }
      case 'reply': {
        const all = [...known.values()]
        const meant = all[step.which % Math.max(1, all.length)]
        if (meant === undefined) break
        const packet = { src: server, dst: publicAddress, srcPort: 80, dstPort: meant.nat }
        const arrived = world.exchange(
          step.by,
          frame({ from: step.by, ...packet, flags: 18 }),
          2_500,
        )
        count.sent++
        if (arrived.length === 0) break
        count.arrived++
        const wanted = `${placeOf(meant.from)} ${meant.from}: ${server}:80 > ${addresses[meant.from]}:${meant.port}`
        if (arrived.map(describe).join() !== wanted)
          throw new Fault(`${arrived.map(describe).join()} instead of ${wanted}`)
        if (meant.openingMs !== undefined) send(meant, 16)
        meant.openingMs = undefined
        break
      }
      case 'restart': {
        // Without the state file, an agent can recover only what another host has, or has fetched again.
        const needsFile = [...known.values()].some(({ hosts }) =>
          hosts.every((host) => host === step.host || isFetching(host)),
        )
        world.restart(step.host, undefined, needsFile)
        if (!needsFile) emptiedMs.set(step.host, world.nowMs)
        break
      }
      case 'move':
        world.bind(step.port, step.to)
        break
      case 'reroute':
        world.put(defaultRoute(step.to))
        break
      case 'rest':
        world.run(step.ms, step.ms > 10_000 ? 250 : 5)
    }
  }
  return count
}

test('a connection outlives the simultaneous restart of its two hosts, if one has its state file', (t) => {
  const steps: Step[] = [
    { kind: 'move', port: 'up2', to: 'h3' },
    { kind: 'request', from: 'in1', port: 4000 },
    // This removes the flows, from which an agent could restore the connection.
    { kind: 'reroute', to: 'up2' },
    { kind: 'restart', host: 'h1' },
    { kind: 'restart', host: 'h3' },
    { kind: 'request', from: 'in4', port: 4001 },
    { kind: 'reply', by: 'up2', which: 0 },
  ]
  t.deepEqual(run(steps, 0), { arrived: 1, sent: 1 })
})

test('a local connection follows its port through a host that has not received it yet', (t) => {
  const steps: Step[] = [
    ...ports.map((port): Step => ({ kind: 'move', port, to: 'h1' })),
    { kind: 'request', from: 'in4', port: 4000 },
    { kind: 'move', port: 'in4', to: 'h2' },
    { kind: 'move', port: 'in4', to: 'h3' },
    { kind: 'request', from: 'in4', port: 4000 },
  ]
  t.notThrows(() => run(steps, 0))
})

test('reverse NAT across hosts restores the original tuple, and no two connections share a tuple', (t) => {
  const all = { arrived: 0, sent: 0 }
  const property = fc.property(
    fc.oneof(fc.constant([]), placement),
    fc.array(step, { minLength: 5, maxLength: 40 }),
    fc.nat(1_000_000),
    (moves, steps, network) => {
      const { arrived, sent } = run([...moves, ...steps], network)
      all.arrived += arrived
      all.sent += sent
    },
  )
  const numRuns = scaled(isLong ? 1_000 : 40)
  const found = fc.check(property, { numRuns })
  const fault = found.errorInstance
  const reason = fault instanceof Error ? fault.message : String(fault)
  const steps = JSON.stringify(found.counterexample)
  t.false(found.failed, `SEED=${found.seed} after ${found.numRuns} runs: ${reason}; ${steps}`)
  t.log(all)
  t.true(all.arrived >= all.sent * 0.98, `${all.arrived} of ${all.sent} replies were delivered`)
})
