/**
 * Property: no two hosts allocate the same SNAT port, despite message loss, store outages, restarts, upgrades
 * and port moves. A failure prints its seed; rerun it with SEED=<seed>.
 */
import assert from 'node:assert/strict'
import test from 'ava'
import { idleMs } from '../../packet/connection-life.ts'
import { countPorts, joined } from '../../topology/port-span.ts'
import { scaled } from '../effort.ts'
import fc from '../fast-check.ts'
import type { Cluster } from './cluster.ts'
import { describe, sourceOf } from './cluster-world.ts'
import { ack, announce, expire, natCluster, rst, segment, syn, zoneShares } from './nat-world.ts'

const hosts = ['h1', 'h2', 'h3']
const host = fc.constantFrom(...hosts)
const from = fc.constantFrom('in1', 'in4')
const step = fc.oneof(
  {
    weight: 6,
    arbitrary: fc.record({
      kind: fc.constant('open'),
      from,
      count: fc.integer({ min: 1, max: 12 }),
    }),
  },
  { weight: 2, arbitrary: fc.record({ kind: fc.constant('close'), from }) },
  { weight: 1, arbitrary: fc.record({ kind: fc.constant('move'), from, host }) },
  {
    weight: 4,
    arbitrary: fc.record({ kind: fc.constantFrom('restart', 'disconnect', 'reconnect'), host }),
  },
  {
    weight: 3,
    arbitrary: fc.record({ kind: fc.constant('rest'), ms: fc.constantFrom(1_000, 15_000, 55_000) }),
  },
)
type Step = typeof step extends fc.Arbitrary<infer One> ? One : never

/** The open connections and the owner of each translated port. The server never replies. */
class Clients {
  readonly #made: Cluster
  /** Indexed by endpoint and source port. */
  readonly #open = new Map<string, { readonly from: string; readonly port: number }>()
  readonly #owners = new Map<number, { readonly name: string; readonly usedMs: number }>()
  #next = 10_000
  opened = 0

  constructor(made: Cluster) {
    this.#made = made
  }

  open(from: string): void {
    this.#send(from, this.#next++, syn)
  }

  /** Sends one packet at a time, so that each output can be attributed to its connection. */
  #send(from: string, port: number, flags: number): void {
    const name = `${from}:${port}`
    const usedMs = this.#made.nowMs
    this.#made.delivered.length = 0
    this.#made.send(from, segment(from, port, flags))
    this.#made.run(100, 25)
    if (this.#made.delivered.length === 0) this.#made.run(3_500, 100)
    for (const left of this.#made.delivered.splice(0)) {
      const owner = this.#ownerOf(sourceOf(left)) ?? name
      assert.equal(owner, name, `${describe(left)} was given to ${owner} and to ${name}`)
      // Unreplicated state does not follow a port that moves, so its connection gets a new translation.
      for (const [had, unregistered] of this.#owners)
        if (unregistered.name === name) this.#owners.delete(had)
      this.#owners.set(sourceOf(left), { name, usedMs })
      this.#open.set(name, { from, port })
      this.opened++
    }
  }

  /** A connection without a reply loses its port after the documented idle timeout. */
  #ownerOf(port: number): string | undefined {
    const owner = this.#owners.get(port)
    if (owner === undefined) return undefined
    return this.#made.nowMs - owner.usedMs < idleMs.tcpNew ? owner.name : undefined
  }

  close(from: string): void {
    for (const [name, connection] of this.#open) {
      if (connection.from !== from) continue
      this.#made.send(from, segment(from, connection.port, rst))
      this.#open.delete(name)
    }
    for (const [port, { name }] of this.#owners)
      if (!this.#open.has(name)) this.#owners.delete(port)
    this.#made.run(500, 20)
  }

  /** Keeps the connections and their flows alive, because a new agent recovers its state from the flows. */
  keepAlive(): void {
    for (const { from, port } of [...this.#open.values()]) this.#send(from, port, ack)
  }
}

function take(made: Cluster, clients: Clients, step: Step): void {
  switch (step.kind) {
    case 'open':
      for (let left = step.count; left > 0; left--) clients.open(step.from)
      return
    case 'close':
      clients.close(step.from)
      return
    case 'move':
      // A host that is disconnected from the store would miss the move.
      if (hosts.every((name) => made.store.reaches(name))) made.bind(step.from, step.host)
      made.run(2_000, 50)
      return
    case 'restart':
      clients.keepAlive()
      made.restart(step.host)
      if (made.store.reaches(step.host)) announce(made, step.host)
      made.run(3_000, 50)
      return
    case 'disconnect':
      made.disconnect(step.host)
      // The gateway must stay alive to provide egress.
      if (step.host !== 'h2') expire(made, step.host)
      return
    case 'reconnect':
      made.reconnect(step.host)
      announce(made, step.host)
      made.run(50)
      return
    case 'rest':
      clients.keepAlive()
      made.run(step.ms, 1_000)
  }
}

function checkBlocks(made: Cluster): void {
  const blocks = zoneShares(made).flatMap((share) => share.blocks)
  assert.equal(countPorts(joined(blocks)), countPorts(blocks), 'blocks overlap')
}

for (const unregistered of [['h1'], ['h1', 'h2']])
  test(`a connection keeps its port after it has outlived its host: no reserve on ${unregistered}`, (t) => {
    const registered = hosts.filter((name) => !unregistered.includes(name))
    const made = natCluster({ ports: [2000, 2008], registered })
    const clients = new Clients(made)
    const steps: readonly Step[] = [
      { kind: 'open', from: 'in1', count: 1 },
      { kind: 'move', from: 'in1', host: 'h2' },
      { kind: 'disconnect', host: 'h1' },
      { kind: 'open', from: 'in4', count: 2 },
    ]
    for (const step of steps) take(made, clients, step)
    t.is(clients.opened, 3)
  })

test('no two hosts allocate the same port, and all blocks are released', (t) => {
  let opened = 0
  const property = fc.property(
    fc.constantFrom<[number, number]>([2000, 2008], [2000, 2047], [65_500, 65_535], [1, 65_535]),
    fc.subarray(hosts),
    fc.nat(),
    fc.array(step, { maxLength: 30, size: 'max' }),
    (ports, unregistered, seed, steps) => {
      const registered = hosts.filter((name) => !unregistered.includes(name))
      const made = natCluster({
        ports,
        registered,
        network: { seed, loss: 0.1, repeat: 0.1, delayMs: 20 },
      })
      const clients = new Clients(made)
      for (const step of steps) {
        take(made, clients, step)
        checkBlocks(made)
      }
      for (const name of hosts) take(made, clients, { kind: 'reconnect', host: name })
      // Wait longer than the lifetime of an unreplied connection.
      made.run(480_000, 4_000)
      assert.deepEqual(zoneShares(made), [])
      opened += clients.opened
    },
  )
  const found = fc.check(property, { numRuns: scaled(100) })
  const steps = JSON.stringify(found.counterexample)
  t.false(found.failed, `SEED=${found.seed}: ${found.errorInstance}\n${steps}`)
  t.true(opened > found.numRuns)
})
