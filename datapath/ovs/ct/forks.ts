/**
 * The module has no action that asks what `ct` has found: only flows can. So a list of actions that
 * depends on it is cut in two. The first half ends with `recirculate`, and a fork, a few hidden flows
 * under that number, does the rest. Flows whose rest is the same share one.
 */
import { DatapathError } from '../../datapath.ts'
import type { Branch, HiddenFlows, HiddenName } from './hidden-flows.ts'
import { zoneNote } from './zones.ts'

export const limits = { forks: 1 << 16 } as const

/** Above the numbers of `recirculate`, and below those that tell of zones. */
export const forkIds = { first: 0x1_0000, end: zoneNote } as const

/** What a fork is made of. */
export interface ForkPlan {
  /** The same for forks that do the same, and for no others. */
  readonly name: string
  readonly branches: readonly Branch[]
  /** What the flow before it matches in the high 16 bits of words 3 and 5 of its key. */
  readonly from: readonly [recirculation: number, state: number]
  /** The zone whose new connections its first branch refuses, since it has too many. */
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
  /** Those that no flow leads to any more: packets may be on their way to them until `tidy`. */
  readonly #unheld = new Set<Fork>()
  readonly #refusing = new Set<Fork>()
  /** Flows of an agent before, by their number. */
  readonly #inherited = new Map<number, HiddenName[]>()
  readonly #onRefused: (zone: number, packets: number) => void
  #next: number = forkIds.first

  /** `onRefused` hears what a fork has refused when it goes. */
  constructor(hidden: HiddenFlows, onRefused: (zone: number, packets: number) => void) {
    this.#hidden = hidden
    this.#onRefused = onRefused
  }

  /** A flow of an agent before: it serves until `tidy`, when flows lead to forks of ours. */
  inherit(name: HiddenName): void {
    const others = this.#inherited.get(name.recirculation) ?? []
    this.#inherited.set(name.recirculation, [...others, name])
  }

  /** The number of a fork, which stays until `release` is called. */
  hold(plan: ForkPlan): { readonly id: number; readonly release: () => void } {
    const fork = this.#byName.get(plan.name) ?? this.#add(plan)
    fork.holders++
    this.#unheld.delete(fork)
    const release = (): void => {
      if (--fork.holders === 0) this.#unheld.add(fork)
    }
    return { id: fork.id, release }
  }

  /** What a packet was that no branch of a fork has matched; undefined when the fork is gone. */
  from(id: number): ForkPlan['from'] | undefined {
    return this.#byId.get(id)?.plan.from
  }

  /** Packets that the forks which stand have refused for a zone. */
  refused(zone: number): number {
    let packets = 0
    for (const { id, plan } of this.#refusing)
      if (plan.refusesFor === zone) packets += this.#hidden.packets(nameOf(id, 0))
    return packets
  }

  /** Removes those that nothing leads to; the kernel must have heard of all flows that went. */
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
      throw new DatapathError('ENOSPC', `${limits.forks} flows look for answers: remove some`)
    const fork = { id: this.#takeId(), plan, holders: 0 }
    // What the kernel takes of it before it refuses a branch is tidied away.
    this.#byId.set(fork.id, fork)
    this.#unheld.add(fork)
    for (const [index, branch] of plan.branches.entries())
      this.#hidden.add(nameOf(fork.id, index), branch)
    this.#byName.set(plan.name, fork)
    if (plan.refusesFor !== undefined) this.#refusing.add(fork)
    return fork
  }

  /** In turn, so that a packet that waits for the agent is not taken for one of a later fork. */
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
