/**
 * The names that this host has gained while another host with them was dead. When that host returns, Docker starts its
 * containers again, and clients must not alternate between a database and its outdated copy. Replicas that have had
 * their name before the failure are no takeover.
 *
 * The record belongs to the host's network, so it outlasts a restart of either container and of either agent.
 */
import { isDeepStrictEqual } from 'node:util'
import type { Problem } from '../../problems/index.ts'
import type { Clock } from '../../runtime/clock.ts'
import { idle } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent, onStore } from '../../runtime/trigger.ts'
import { hostNamer } from '../../topology/host-name.ts'
import type { DeadHosts } from '../../topology/liveness.ts'
import type { Endpoint, Network } from '../../topology/model.ts'
import { referrers } from '../../topology/referrers.ts'
import type { DriverState } from '../context.ts'
import { NameOwners, type Takeover } from './owners.ts'
import { affectsNames, attachableNetworks, sharedNetworks } from './registry.ts'

/** The timers and sizes of takeovers. */
export const limits = {
  changeMs: 50,
  /** A host has died up to this long before it is known to be dead. */
  detectionMs: 15_000,
  /** A name that is absent for a shorter time belongs to a container that restarts. */
  absenceMs: 60_000,
  checkMs: 5_000,
  /** As many as the names that a network resolves. */
  perNetwork: 2_000,
} as const

type State = Pick<DriverState, 'store' | 'host'>

/** Records the takeovers of this host, and reports those that have left a name on two hosts. */
export class Takeovers {
  readonly #clock: Clock
  readonly #state: State
  readonly #liveness: DeadHosts
  /** By bridge and name, the times at which this host has gained a name, and has lost it. */
  readonly #held = new Map<string, { readonly sinceMs: number; lostMs: number | undefined }>()
  #deadSince: ReadonlyMap<string, number> = new Map()
  /** For each takeover that one of its hosts no longer has a container for, the time since which that is so. */
  #settledSince: ReadonlyMap<string, number> = new Map()

  constructor(scope: Scope, state: State, liveness: DeadHosts) {
    this.#clock = scope.clock
    this.#state = state
    this.#liveness = liveness
    // After a power cut of all hosts, the first one to boot takes nothing over.
    this.#noteNames(Number.NEGATIVE_INFINITY)
    scope.addProblems('the names of returned hosts', () => this.#problems())
    scope.loop({
      name: 'name-takeovers',
      triggers: [
        onEvent(liveness.changes),
        onStore(state.store, (change) => affectsNames(state, change), limits.changeMs),
      ],
      pass: () => this.#pass(),
    })
  }

  async #pass(): Promise<number> {
    const { store } = this.#state
    const nowMs = this.#clock.now()
    const dead = store.list('host').filter(({ id }) => this.#liveness.isDead(id))
    this.#deadSince = new Map(dead.map(({ id }) => [id, this.#deadSince.get(id) ?? nowMs]))
    this.#noteNames(nowMs)
    const settled = new Map<string, number>()
    for (const network of attachableNetworks(this.#state)) {
      const stored = store.get('dockerName', network.id)?.takeovers ?? []
      if (stored.length + dead.length === 0) continue
      const takeovers = this.#plan(network, stored, settled)
      if (isDeepStrictEqual(takeovers, stored)) continue
      await store.transact((draft) => {
        const current = draft.get('dockerName', network.id)
        if (current === undefined) return
        const { takeovers: _, ...names } = current
        draft.put('dockerName', takeovers.length === 0 ? names : { ...names, takeovers })
      })
    }
    this.#settledSince = settled
    return settled.size > 0 ? limits.checkMs : idle
  }

  /** Returns the takeovers of a network, and adds those that are about to end to `settled`. */
  #plan(network: Network, stored: readonly Takeover[], settled: Map<string, number>): Takeover[] {
    const { store, host } = this.#state
    const nowMs = this.#clock.now()
    const owners = new NameOwners(store, network.bridge, this.#liveness.isDead)
    const kept = stored.filter(({ name, from }) => {
      if (owners.find(name, host) && owners.find(name, from)) return true
      const key = `${network.id} ${name} ${from}`
      const sinceMs = this.#settledSince.get(key) ?? nowMs
      settled.set(key, sinceMs)
      return nowMs - sinceMs < limits.absenceMs
    })
    for (const name of this.#namesOn(network))
      for (const [from, deadMs] of this.#deadSince) {
        const sinceMs = this.#held.get(`${network.bridge} ${name}`)?.sinceMs ?? nowMs
        if (sinceMs < deadMs - limits.detectionMs || !owners.find(name, from)) continue
        if (kept.some((taken) => taken.name === name && taken.from === from)) continue
        const rounds = owners.takeovers.flatMap((taken) => (taken.name === name ? taken.round : []))
        kept.push({ name, from, round: Math.max(0, ...rounds) + 1 })
      }
    return kept.slice(0, limits.perNetwork)
  }

  #namesOn({ id }: Network): ReadonlySet<string> {
    const { store } = this.#state
    const names = referrers(store, 'endpoint', 'network', id).flatMap(
      (endpoint) => store.get('dockerName', endpoint.id)?.names ?? [],
    )
    return new Set(names.map((name) => name.toLowerCase()))
  }

  /** Updates `#held`. A new name gets the time `sinceMs`. */
  #noteNames(sinceMs: number): void {
    const nowMs = this.#clock.now()
    const keys = new Set(
      sharedNetworks(this.#state).flatMap((network) =>
        [...this.#namesOn(network)].map((name) => `${network.bridge} ${name}`),
      ),
    )
    for (const [key, held] of this.#held)
      if (nowMs - (held.lostMs ?? nowMs) >= limits.absenceMs) this.#held.delete(key)
      else held.lostMs = keys.has(key) ? undefined : (held.lostMs ?? nowMs)
    for (const key of keys)
      if (!this.#held.has(key)) this.#held.set(key, { sinceMs, lostMs: undefined })
  }

  /** Returns one problem for each replaced container, with the shortest of its names. */
  #problems(): readonly Problem[] {
    const { store } = this.#state
    const { isDead } = this.#liveness
    const containerOf = ({ id }: Endpoint) => store.get('dockerName', id)?.names[0] ?? id
    const nameOf = hostNamer(store)
    const networks = store
      .list('network')
      .filter(({ id }) => store.get('dockerName', id)?.takeovers)
    const problems = new Map<string, Problem>()
    for (const bridge of new Set(networks.map((network) => network.bridge))) {
      const owners = new NameOwners(store, bridge, isDead)
      for (const { name, from } of owners.takeovers.toSorted(
        (a, b) => b.name.length - a.name.length,
      )) {
        const replaced = owners.find(name, from)
        const replacement = owners.replacementOf(name, from)
        if (replaced === undefined || replacement === undefined || isDead(from)) continue
        const container = containerOf(replaced)
        const hosts = { returned: nameOf(from), current: nameOf(replacement.host) }
        problems.set(`${from} ${container}`, {
          code: 'name-on-two-hosts',
          name,
          container,
          ...hosts,
        })
      }
    }
    return [...problems.values()]
  }
}
