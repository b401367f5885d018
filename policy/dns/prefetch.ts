/**
 * The agent's own lookups of the exact names in enforced lists. A program may learn the address of a listed name from
 * elsewhere, as a client of Redis Cluster does from a redirect, and then never looks the name up.
 */
import { idle, type Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { entriesOf, type Policy } from '../../topology/policy/list.ts'
import { checksAll, currentMeaning } from '../../topology/policy/name-check.ts'
import { type Answer, types } from './message.ts'

/** The limits of these lookups. */
export const limits = {
  /** The names of one list. */
  names: 32,
  /** The queries in progress, for one endpoint and for all. Silent servers hold up only their own containers. */
  perEndpoint: 8,
  atOnce: 64,
  /** The shortest time between two lookups of a name, and the same after a denied connection. */
  refreshMs: 300_000,
  deniedMs: 10_000,
  /** The delay after a failure. It doubles up to `refreshMs`. */
  retryMs: 1_000,
} as const

/** The dependencies of the lookups. */
export interface PrefetchDependencies {
  ask(endpoint: string, name: string, type: number): Promise<Answer | undefined>
  /** Allows the addresses of an answer, and returns whether it has. */
  open(endpoint: string, name: string, answer: Answer): boolean | Promise<boolean>
  /** Returns the names whose addresses the previous agent has stored. */
  knownNames(endpoint: string): ReadonlySet<string>
}

interface Question {
  readonly name: string
  readonly type: number
  /** Infinite while its query is in progress. */
  dueMs: number
  /** The time from which a denied connection brings it forward. */
  staleMs: number
  failures: number
}

/** Returns the names to look up. A connection with a checked server name hardly ever comes from a redirect. */
export function prefetchedNames(policy: Policy | undefined): readonly string[] {
  const entries = policy?.observes === true ? [] : entriesOf(policy, 'egress')
  const names = [false, true].flatMap((isChecked) =>
    entries.flatMap((entry) => {
      const { peer } = entry
      if (peer.kind !== 'dns' || peer.name.startsWith('*.')) return []
      return checksAll(entry, currentMeaning) === isChecked ? peer.name : []
    }),
  )
  return [...new Set(names)].slice(0, limits.names)
}

/** The lookups for all endpoints. */
export class Prefetcher {
  readonly #scope: Scope
  readonly #dependencies: PrefetchDependencies
  readonly #questions = new Map<string, readonly Question[]>()
  readonly #loop: Loop
  #inFlight = 0

  constructor(scope: Scope, dependencies: PrefetchDependencies) {
    this.#scope = scope
    this.#dependencies = dependencies
    const pass = () => this.#askDue()
    this.#loop = scope.loop({ name: 'dns-prefetch', firstMs: idle, hasCooldown: false, pass })
  }

  /** Sets the names of an endpoint, which has the addresses of the families in `own`. */
  follow(endpoint: string, names: readonly string[], own: readonly string[]): void {
    const nowMs = this.#scope.clock.now()
    const before = this.#questions.get(endpoint)
    const isNew = before === undefined && names.length > 0
    const known = isNew ? this.#dependencies.knownNames(endpoint) : undefined
    const questions = names.flatMap((name) =>
      own.map((address): Question => {
        const type = address.includes(':') ? types.aaaa : types.a
        const dueMs = known?.has(name) ? nowMs + limits.refreshMs : nowMs
        const same = before?.find((question) => question.name === name && question.type === type)
        return same ?? { name, type, dueMs, staleMs: nowMs, failures: 0 }
      }),
    )
    this.#questions.set(endpoint, questions)
    if (questions.length > 0) this.#loop.within(0)
  }

  forget(endpoint: string): void {
    this.#questions.delete(endpoint)
  }

  /** Asks again for the names whose TTL has passed, because the denied address may be a new one of theirs. */
  noteDenied(endpoint: string): void {
    const nowMs = this.#scope.clock.now()
    for (const question of this.#questions.get(endpoint) ?? []) {
      if (question.dueMs === idle || question.dueMs <= question.staleMs) continue
      question.dueMs = question.staleMs
      this.#loop.within(Math.max(0, question.dueMs - nowMs))
    }
  }

  #askDue(): number {
    const nowMs = this.#scope.clock.now()
    let nextMs = idle
    for (const [endpoint, questions] of this.#questions) {
      let asked = questions.filter(({ dueMs }) => dueMs === idle).length
      for (const question of questions)
        if (question.dueMs > nowMs) nextMs = Math.min(nextMs, question.dueMs)
        else if (asked++ < limits.perEndpoint && this.#inFlight < limits.atOnce)
          void this.#ask(endpoint, question)
    }
    return nextMs - nowMs
  }

  async #ask(endpoint: string, question: Question): Promise<void> {
    const { name, type, failures } = question
    const { ask, open } = this.#dependencies
    question.dueMs = idle
    this.#inFlight++
    const answer = await ask(endpoint, name, type)
    const isWanted = this.#questions.get(endpoint)?.includes(question) === true
    const isOpen =
      answer && isWanted && !this.#scope.signal.aborted && (await open(endpoint, name, answer))
    this.#inFlight--
    const nowMs = this.#scope.clock.now()
    const ttlMs = 1000 * Math.max(0, ...(answer?.addresses.map(({ ttlS }) => ttlS) ?? []))
    const retryMs = Math.min(limits.retryMs * 2 ** failures, limits.refreshMs)
    question.failures = isOpen ? 0 : failures + 1
    question.dueMs = nowMs + (isOpen ? Math.max(ttlMs, limits.refreshMs) : retryMs)
    question.staleMs = nowMs + Math.max(ttlMs, limits.deniedMs)
    this.#loop.within(0)
  }
}
