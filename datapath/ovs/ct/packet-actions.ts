/**
 * The actions for one packet that the agent holds. What a fork would find is asked of the table, so
 * that no fork is needed, and a packet cannot come back to the agent without end.
 *
 * Fragments are tracked here, not by the kernel: its `ct` keeps them until the datagram is whole, and
 * then goes on with the flow of the one that came last, which rules about ports have not judged.
 */
import type { Action } from '../../../packet/action.ts'
import { applyActions } from '../../../packet/apply.ts'
import { type FlowKey, fragNone, word } from '../../../packet/flow-key.ts'
import { keyOfFrame } from '../../connection-table.ts'
import type { KernelConnections } from './connections.ts'
import { type Commit, forStanding, isMidStream, limitedBy } from './lowering.ts'
import type { ZoneLimits } from './zone-limits.ts'
import type { Zones } from './zones.ts'

/** What is asked about a packet. */
export interface InHandParts {
  readonly connections: KernelConnections
  readonly zones: Zones
  readonly zoneLimits: ZoneLimits
}

type Check = Extract<Action, { kind: 'checkReply' }>

/** The way of one packet through its actions. */
export class InHand {
  /** What is left for the kernel to do. */
  readonly actions: readonly Action[]
  /** Whether a flow with these actions would have handed the packet to the agent. */
  isHandedOver = false
  readonly #parts: InHandParts
  readonly #packet: Uint8Array
  readonly #length: number
  readonly #key: FlowKey
  readonly #isFragment: boolean

  /** `length` is what `checkPacketLength` is to find. @throws DatapathError */
  constructor(parts: InHandParts, packet: Uint8Array, length: number, asked: readonly Action[]) {
    this.#parts = parts
    this.#packet = packet
    this.#length = length
    this.#key = keyOfFrame(packet)
    this.#isFragment = word(this.#key, 9) >>> 24 !== fragNone
    this.actions = this.#walk(asked, [], [])
  }

  /** Adds to `done`; `outer` was done before the copy was made that the list is for. */
  #walk(list: readonly Action[], outer: readonly Action[], done: Action[]): Action[] {
    const frame = (): Uint8Array => rewritten(this.#packet, [...outer, ...done])
    for (const [at, action] of list.entries())
      switch (action.kind) {
        case 'checkPacketLength': {
          const chosen = this.#length > action.length ? action.greater : action.lessEqual
          return this.#walk([...chosen, ...list.slice(at + 1)], outer, done)
        }
        case 'clone':
          done.push({ kind: 'clone', actions: this.#walk(action.actions, [...outer, ...done], []) })
          break
        case 'checkReply':
          if (!this.#check(action, frame(), done)) return done
          break
        case 'track':
        case 'ct':
          if (!this.#commit(action, frame, done)) return done
          break
        case 'recirculate':
          return [...done, action]
        case 'userspace':
          this.isHandedOver = true
          break
        default:
          done.push(action)
      }
    return done
  }

  #check({ zone, mark, isRefused }: Check, frame: Uint8Array, done: Action[]): boolean {
    const { connections, zones } = this.#parts
    const verdict = connections.verdict(frame, zone, mark)
    if (verdict !== 'reply') {
      this.isHandedOver ||= isRefused || verdict === 'stale'
      return false
    }
    if (this.#isFragment) connections.noteFragment(frame, zone, undefined)
    // The kernel follows a connection only by the packets that it looks at.
    else done.push({ kind: 'ct', zone: zones.use(zone), commit: false })
    return true
  }

  #commit(action: Commit, frame: () => Uint8Array, done: Action[]): boolean {
    const { connections, zones, zoneLimits } = this.#parts
    if (!this.#isFragment && isMidStream(action, this.#key)) {
      done.push({ kind: 'ct', zone: zones.use(action.zone), commit: false })
      return true
    }
    const counted = limitedBy(action)
    const begins = (): boolean => connections.begins(frame(), action.zone)
    if (counted !== undefined && zoneLimits.isFull(counted) && begins()) {
      zoneLimits.refuse(counted, 1)
      return false
    }
    const isOwned = action.owner !== undefined && zoneLimits.isCrowded(action.zone) && begins()
    if (action.kind === 'track' && this.#isFragment)
      connections.noteFragment(frame(), action.zone, action.mark)
    else done.push({ ...(isOwned ? action : forStanding(action)), zone: zones.use(action.zone) })
    return true
  }
}

const anyOutput: Action = { kind: 'output', port: 0 }

/** The packet as actions leave it, but for what `ct` translates. */
function rewritten(packet: Uint8Array, actions: readonly Action[]): Uint8Array {
  if (actions.length === 0) return packet
  return applyActions(packet, [...actions, anyOutput]).at(-1)?.frame ?? packet
}
