/**
 * Lowers a flow's actions to those of the kernel module. Agent zones become kernel zones, and actions that
 * depend on the packet's connection become a fork.
 *
 *   checkReply, rest   ─▶  ct, recirculate ─┬─ a reply with the mark ─▶ rest
 *                                           ├─ not a reply ─▶ drop (no flow if `isRefused`)
 *                                           └─ no flow: upcall
 *
 * While a zone is at its connection limit, actions that would commit for it are behind a gate:
 *
 *   commit, rest       ─▶  ct, recirculate ─┬─ would start a connection ─▶ drop and count
 *                                           └─ otherwise ─▶ commit, rest
 *
 * The module writes the label on every commit, even for a reply, which would make the replier the owner.
 * `track` therefore names its owner only on the first branch of such a fork. That costs a lookup per packet,
 * so it is done only while the zone is crowded. Until then, connections count against the zone itself.
 */

import type { Action } from '../../../packet/action.ts'
import { type CtAction, ctStates } from '../../../packet/ct.ts'
import { protoTcp } from '../../../packet/extract.ts'
import { createKey, type FlowKey, word } from '../../../packet/flow-key.ts'
import { ethSrcHighWord, flagsWord, ipProto, recirculationId } from '../../../packet/key-fields.ts'
import { tcpAck } from '../../../packet/tcp.ts'
import { formatActions } from '../../../packet/text.ts'
import { Tags } from '../action.ts'
import { canonize, createMatch, type KernelMatch, need } from '../match.ts'
import { tagPresent } from '../protocol.ts'
import type { Track } from './action.ts'
import type { ForkPlan, Forks } from './forks.ts'
import type { Branch, Onward } from './hidden-flows.ts'
import type { ZoneLimits } from './zone-limits.ts'
import type { Zones } from './zones.ts'

/** The dependencies of lowering. */
export interface LoweringDependencies {
  readonly zones: Zones
  readonly forks: Forks
  readonly zoneLimits: Pick<ZoneLimits, 'isFull' | 'isCrowded'>
}

/** An action that may begin a connection. */
export type Commit = CtAction | Track
type Check = Extract<Action, { kind: 'checkReply' }>

/** Returns the zone whose limit applies to an action, or undefined if the action starts no connections. */
export function limitedBy(action: Commit): number | undefined {
  return action.kind === 'track' || action.commit ? (action.owner ?? action.zone) : undefined
}

/** Returns the form of an action for packets that may belong to an existing connection. */
export function forExisting(action: Commit): Commit {
  return action.kind === 'track' ? { kind: 'track', zone: action.zone, mark: action.mark } : action
}

/**
 * Returns whether `track` must only look up the connection of a key's packets. A commit would let netfilter
 * pick up a TCP connection mid-stream, and treat the first sender as its origin.
 */
export function isMidStream(action: Commit, key: FlowKey): boolean {
  const isTcp = ipProto(key) === protoTcp
  return action.kind === 'track' && isTcp && (word(key, flagsWord) & tcpAck) !== 0
}

/** The actions of one flow, and what they hold in the kernel. */
export class Lowering {
  /** The actions before lowering. */
  readonly original: readonly Action[]
  readonly actions: readonly Action[]
  /** The actions must be lowered again when one of these zones enters or leaves the crowded or full state. */
  readonly limitedBy = new Set<number>()
  readonly #dependencies: LoweringDependencies
  readonly #key: FlowKey
  readonly #upcallPid: number
  readonly #releases: (() => void)[] = []

  /** `key` must contain only the bits that the flow matches. @throws DatapathError */
  constructor(
    dependencies: LoweringDependencies,
    original: readonly Action[],
    key: FlowKey,
    upcallPid: number,
  ) {
    this.original = original
    this.#dependencies = dependencies
    this.#key = key
    this.#upcallPid = upcallPid
    try {
      this.actions = this.#lower(original, new Tags(key))
    } catch (error) {
      this.release()
      throw error
    }
  }

  /** Releases the zones and forks, after the flow was removed or its actions were replaced. */
  release(): void {
    for (const release of this.#releases.splice(0)) release()
  }

  #lower(list: readonly Action[], tags: Tags): Action[] {
    const done: Action[] = []
    for (const [at, action] of list.entries()) {
      const rest = (): readonly Action[] => list.slice(at + 1)
      tags.follow(action)
      switch (action.kind) {
        case 'checkPacketLength': {
          // Later actions move into the branches, so that they cannot bypass a fork in a branch.
          const greater = this.#lower([...action.greater, ...rest()], tags.copy())
          const lessEqual = this.#lower([...action.lessEqual, ...rest()], tags.copy())
          return [...done, { ...action, greater, lessEqual }]
        }
        case 'clone':
          done.push({ kind: 'clone', actions: this.#lower(action.actions, tags.copy()) })
          break
        case 'checkReply':
          return [...done, ...this.#check(action, rest(), tags)]
        case 'recirculate':
          return [...done, action]
        case 'track':
        case 'ct': {
          if (!tags.showsIp) break
          const numbered = { ...action, zone: this.#number(action.zone) }
          if (isMidStream(action, this.#key)) {
            done.push({ kind: 'ct', zone: numbered.zone, commit: false })
            break
          }
          const gate = this.#gate(action, numbered, rest, tags)
          if (gate !== undefined) return [...done, ...gate]
          done.push(forExisting(numbered))
          break
        }
        default:
          done.push(action)
      }
    }
    return done
  }

  #check({ zone, mark, isRefused }: Check, rest: readonly Action[], tags: Tags): Action[] {
    if (!tags.showsIp) return isRefused ? [{ kind: 'userspace', reason: 0 }] : []
    const onward = this.#onward([], rest, tags)
    const branches: Branch[] = [{ states: [ctStates.reply, ctStates.reply], mark, onward }]
    if (!isRefused) branches.push({ states: [ctStates.reply, 0] })
    const plan = this.#plan(`check ${mark} ${isRefused}`, branches, onward)
    return this.#fork(this.#number(zone), plan)
  }

  /** `commit` is `original` with its kernel zone. Returns undefined if new connections need no special handling. */
  #gate(
    original: Commit,
    commit: Commit,
    rest: () => readonly Action[],
    tags: Tags,
  ): Action[] | undefined {
    const { zoneLimits } = this.#dependencies
    const counted = limitedBy(original)
    if (counted === undefined) return undefined
    const isOwned = original.kind === 'track' && original.owner !== undefined
    this.limitedBy.add(counted)
    if (isOwned) this.limitedBy.add(original.zone)
    const isFull = zoneLimits.isFull(counted)
    if (!isFull && !(isOwned && zoneLimits.isCrowded(original.zone))) return undefined
    const onward = this.#onward([forExisting(commit)], rest(), tags)
    const first = isFull ? {} : { onward: this.#onward([commit], rest(), tags) }
    const branches: Branch[] = [
      { states: [ctStates.new, ctStates.new], isKnown: false, ...first },
      { states: [ctStates.new, ctStates.new], isKnown: true, onward },
      { states: [ctStates.new, 0], onward },
    ]
    const plan = this.#plan(`${isFull ? 'gate' : 'own'} ${counted}`, branches, onward)
    return this.#fork(commit.zone, isFull ? { ...plan, refusesFor: counted } : plan)
  }

  #onward(first: readonly Action[], rest: readonly Action[], tags: Tags): Onward {
    const match = kindOfPacket(this.#key, tags)
    const actions = [...first, ...this.#lower(rest, tags.copy())]
    return { match, actions, upcallPid: this.#upcallPid }
  }

  #plan(what: string, branches: readonly Branch[], { match, actions }: Onward): ForkPlan {
    const from = [recirculationId(this.#key), word(this.#key, ethSrcHighWord) >>> 16] as const
    const kind = [7, 8, 9, 18].map((at) => match.key[at])
    const name = `${what} ${from} ${kind} ${this.#upcallPid} ${formatActions(actions)}`
    return { name, branches, from }
  }

  #fork(number: number, plan: ForkPlan): Action[] {
    const { id, release } = this.#dependencies.forks.hold(plan)
    this.#releases.push(release)
    return [
      { kind: 'ct', zone: number, commit: false },
      { kind: 'recirculate', id },
    ]
  }

  #number(zone: number): number {
    const { number, release } = this.#dependencies.zones.hold(zone)
    this.#releases.push(release)
    return number
  }
}

/** Returns the minimal match for which the kernel accepts the actions. It has no addresses. */
function kindOfPacket(key: FlowKey, tags: Tags): KernelMatch {
  const kind = createKey()
  kind[7] = tags.count === 0 ? 0 : tagPresent
  for (const at of [8, 9, 18]) kind[at] = word(key, at)
  const match = createMatch()
  canonize(kind, createKey(), need.connection, match)
  return match
}
