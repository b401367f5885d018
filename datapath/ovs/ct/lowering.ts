/**
 * Makes of a flow's actions those that the kernel does: zones get its numbers, and what depends on a
 * packet's connection becomes a fork.
 *
 *   checkReply, rest   ─▶  ct, recirculate ─┬─ an answer, with the mark ─▶ rest
 *                                           ├─ no answer ─▶ dropped; no flow where it `isRefused`
 *                                           └─ no flow: the packet comes to the agent
 *
 * While a zone has as many connections as it may, what would commit one for it is behind a gate:
 *
 *   commit, rest       ─▶  ct, recirculate ─┬─ would begin a connection ─▶ dropped, and counted
 *                                           └─ all else ─▶ commit, rest
 *
 * The module writes a label with each commit, also for an answer, which would make its sender the owner.
 * So `track` names its owner only in such a fork, on the first branch. That costs each packet a look-up,
 * and is done only while the zone is crowded; until then connections count against the zone itself.
 */
import type { Action } from '../../../packet/action.ts'
import { type CtAction, ctStates } from '../../../packet/ct.ts'
import { protoTcp } from '../../../packet/extract.ts'
import { createKey, type FlowKey, word } from '../../../packet/flow-key.ts'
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

/** What lowering draws on. */
export interface LoweringParts {
  readonly zones: Zones
  readonly forks: Forks
  readonly zoneLimits: Pick<ZoneLimits, 'isFull' | 'isCrowded'>
}

/** An action that may begin a connection. */
export type Commit = CtAction | Track
type Check = Extract<Action, { kind: 'checkReply' }>

/** The zone whose limit refuses the connections that an action begins; undefined where it begins none. */
export function limitedBy(action: Commit): number | undefined {
  return action.kind === 'track' || action.commit ? (action.owner ?? action.zone) : undefined
}

/** An action as it is for packets that may be of a connection that stands. */
export function forStanding(action: Commit): Commit {
  return action.kind === 'track' ? { kind: 'track', zone: action.zone, mark: action.mark } : action
}

/**
 * Whether `track` must only look up the connection of a key's packets. A commit would let netfilter pick up
 * a TCP connection in mid-stream, and take whoever sends first for its origin.
 */
export function isMidStream(action: Commit, key: FlowKey): boolean {
  const isTcp = (word(key, 9) & 0xff) === protoTcp
  return action.kind === 'track' && isTcp && (word(key, 19) & tcpAck) !== 0
}

/** The actions of one flow, and what they hold in the kernel. */
export class Lowering {
  /** As they were given. */
  readonly asked: readonly Action[]
  readonly actions: readonly Action[]
  /** When one of these becomes crowded or full, or is so no longer, the actions must be made anew. */
  readonly limitedBy = new Set<number>()
  readonly #parts: LoweringParts
  readonly #key: FlowKey
  readonly #upcallPid: number
  readonly #releases: (() => void)[] = []

  /** `key` has what the flow matches, and no more. @throws DatapathError */
  constructor(parts: LoweringParts, asked: readonly Action[], key: FlowKey, upcallPid: number) {
    this.asked = asked
    this.#parts = parts
    this.#key = key
    this.#upcallPid = upcallPid
    try {
      this.actions = this.#lower(asked, new Tags(key))
    } catch (error) {
      this.release()
      throw error
    }
  }

  /** The flow is gone, or has other actions. */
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
          // What follows must not be reached past a fork in it.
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
          done.push(forStanding(numbered))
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

  /** `commit` is what was `asked`, in the kernel's zone. Undefined where new connections fare as others. */
  #gate(
    asked: Commit,
    commit: Commit,
    rest: () => readonly Action[],
    tags: Tags,
  ): Action[] | undefined {
    const { zoneLimits } = this.#parts
    const counted = limitedBy(asked)
    if (counted === undefined) return undefined
    const isOwned = asked.kind === 'track' && asked.owner !== undefined
    this.limitedBy.add(counted)
    if (isOwned) this.limitedBy.add(asked.zone)
    const isFull = zoneLimits.isFull(counted)
    if (!isFull && !(isOwned && zoneLimits.isCrowded(asked.zone))) return undefined
    const onward = this.#onward([forStanding(commit)], rest(), tags)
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
    const from = [word(this.#key, 3) >>> 16, word(this.#key, 5) >>> 16] as const
    const kind = [7, 8, 9, 18].map((at) => match.key[at])
    const name = `${what} ${from} ${kind} ${this.#upcallPid} ${formatActions(actions)}`
    return { name, branches, from }
  }

  #fork(number: number, plan: ForkPlan): Action[] {
    const { id, release } = this.#parts.forks.hold(plan)
    this.#releases.push(release)
    return [
      { kind: 'ct', zone: number, commit: false },
      { kind: 'recirculate', id },
    ]
  }

  #number(zone: number): number {
    const { number, release } = this.#parts.zones.hold(zone)
    this.#releases.push(release)
    return number
  }
}

/** What the kernel must know of a packet to take actions for it: none of its addresses. */
function kindOfPacket(key: FlowKey, tags: Tags): KernelMatch {
  const kind = createKey()
  kind[7] = tags.count === 0 ? 0 : tagPresent
  for (const at of [8, 9, 18]) kind[at] = word(key, at)
  const match = createMatch()
  canonize(kind, createKey(), need.connection, match)
  return match
}
