/**
 * Forks: branches on the result of `ct`. No action of the module can test that result; only a flow can match
 * it. An action list that depends on it is therefore split in two. The first half ends with `recirculate`. A
 * fork, which is a few hidden flows with that recirculation id, runs the second half. Flows with the same
 * second half share a fork.
 */
import { DatapathError } from '../../datapath.ts'
import type { Branch, HiddenFlows, HiddenName } from './hidden-flows.ts'
import { zoneNote } from './zones.ts'

/** The maximum number of forks. */
export const limits = { forks: 1 << 16 } as const

/** The recirculation ids of forks: above those of the `recirculate` action and below those of zone notes. */
export const forkIds = { first: 0x1_0000, end: zoneNote } as const

/** The description of a fork. */
export interface ForkPlan {
  /** Identifies the fork's behaviour. Equal names share a fork. */
  readonly name: string
  readonly branches: readonly Branch[]
  /** The recirculation id, and the ct state and hash, that the preceding flow matches. */
  readonly from: readonly [recirculation: number, state: number]
  /** The zone whose new connections the first branch drops, because the zone is at its limit. */
  readonly refusesFor?: number
}

interface Fork {
  readonly id: number
  readonly plan: ForkPlan
  holders: number
}

/** The forks in the kernel. All methods throw DatapathError. */
export class Forks {
  readonly #hidden: HiddenFlows
  readonly #byName = new Map<string, Fork>()
  readonly #byId = new Map<number, Fork>()
  /** Forks that no flow refers to. They stay until `tidy`, because packets may still be in flight. */
  readonly #unheld = new Set<Fork>()
  readonly #refusing = new Set<Fork>()
  /** The hidden flows of a previous agent, by recirculation id. */
  readonly #inherited = new Map<number, HiddenName[]>()
  readonly #onRefused: (zone: number, packets: number) => void
  #next: number = forkIds.first

  /** `onDropped` receives the drop count of a fork when the fork is removed. */
  constructor(hidden: HiddenFlows, onDropped: (zone: number, packets: number) => void) {
    this.#hidden = hidden
    this.#onRefused = onDropped
  }

  /** Adopts a flow of a previous agent. It stays until `tidy`, by which time flows use the new forks. */
  inherit(name: HiddenName): void {
    const others = this.#inherited.get(name.recirculation) ?? []
    this.#inherited.set(name.recirculation, [...others, name])
  }

  /** Returns the id of a fork, which exists until `release` is called. */
  hold(plan: ForkPlan): { readonly id: number; readonly release: () => void } {
    const fork = this.#byName.get(plan.name) ?? this.#add(plan)
    fork.holders++
    this.#unheld.delete(fork)
    const release = (): void => {
      if (--fork.holders === 0) this.#unheld.add(fork)
    }
    return { id: fork.id, release }
  }

  /** Returns the state before the fork of a packet that matched no branch, or undefined if the fork is gone. */
  from(id: number): ForkPlan['from'] | undefined {
    return this.#byId.get(id)?.plan.from
  }

  /** Returns the number of packets that the existing forks have dropped for a zone. */
  dropped(zone: number): number {
    let packets = 0
    for (const { id, plan } of this.#refusing)
      if (plan.refusesFor === zone) packets += this.#hidden.packets(nameOf(id, 0))
    return packets
  }

  /** Removes unreferenced forks. All flow removals must have reached the kernel. */
  tidy(): void {
    for (const names of this.#inherited.values())
      for (const name of names) this.#hidden.remove(name)
    this.#inherited.clear()
    for (const fork of this.#unheld) {
      const { id, plan } = fork
      if (plan.refusesFor !== undefined)
        this.#onRefused(plan.refusesFor, this.#hidden.packets(nameOf(id, 0)))
      for (const index of plan.branches.keys()) this.#hidden.remove(nameOf(id, index))
      this.#byName.delete(plan.name)
      this.#byId.delete(id)
      this.#refusing.delete(fork)
      this.#unheld.delete(fork)
    }
  }

  #add(plan: ForkPlan): Fork {
    if (this.#byId.size >= limits.forks)
      throw new DatapathError(
        'ENOSPC',
        `${limits.forks} flows with reply checks are in use: remove some`,
      )
    const fork = { id: this.#takeId(), plan, holders: 0 }
    // If the kernel rejects a branch, `tidy` removes the branches that it has accepted.
    this.#byId.set(fork.id, fork)
    this.#unheld.add(fork)
    for (const [index, branch] of plan.branches.entries())
      this.#hidden.add(nameOf(fork.id, index), branch)
    this.#byName.set(plan.name, fork)
    if (plan.refusesFor !== undefined) this.#refusing.add(fork)
    return fork
  }

  /** Allocates ids round-robin, so that a queued upcall is not attributed to a later fork. */
  #takeId(): number {
    for (;;) {
      const id = this.#next
      this.#next = id + 1 === forkIds.end ? forkIds.first : id + 1
      if (!this.#byId.has(id) && !this.#inherited.has(id)) return id
    }
  }
}

function nameOf(recirculation: number, index: number): HiddenName {
  return { recirculation, index, value: 0 }
}
