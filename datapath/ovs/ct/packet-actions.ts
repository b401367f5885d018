/**
 * Resolves the actions for a single packet that the agent executes. The result of each fork is read from the
 * table, so no fork is needed and the packet cannot return to the agent in a loop.
 *
 * Fragments are tracked here and not by the kernel. Its `ct` holds them until the datagram is complete, and
 * then continues with the flow of the last fragment, which port-based rules have not evaluated.
 */

import type { Action } from '../../../packet/action.ts'
import { applyActions } from '../../../packet/apply.ts'
import { type FlowKey, fragNone } from '../../../packet/flow-key.ts'
import { ipFrag } from '../../../packet/key-fields.ts'
import { keyOfFrame } from '../../connection-lookup.ts'
import type { KernelConnections } from './connections.ts'
import { type Commit, forExisting, isMidStream, limitedBy } from './lowering.ts'
import type { ZoneLimits } from './zone-limits.ts'
import type { Zones } from './zones.ts'

/** The dependencies of `PacketActions`. */
export interface PacketActionsDependencies {
  readonly connections: KernelConnections
  readonly zones: Zones
  readonly zoneLimits: ZoneLimits
}

type Check = Extract<Action, { kind: 'checkReply' }>

/** The resolved actions of one packet. */
export class PacketActions {
  /** The actions that remain for the kernel. */
  readonly actions: readonly Action[]
  /** Whether a flow with these actions would have made an upcall. */
  makesUpcall = false
  readonly #dependencies: PacketActionsDependencies
  readonly #packet: Uint8Array
  readonly #length: number
  readonly #key: FlowKey
  readonly #isFragment: boolean

  /** `length` is the length that `checkPacketLength` compares. @throws DatapathError */
  constructor(
    dependencies: PacketActionsDependencies,
    packet: Uint8Array,
    length: number,
    original: readonly Action[],
  ) {
    this.#dependencies = dependencies
    this.#packet = packet
    this.#length = length
    this.#key = keyOfFrame(packet)
    this.#isFragment = ipFrag(this.#key) !== fragNone
    this.actions = this.#walk(original, [], [])
  }

  /** Resolves `list` and appends to `done`. `outer` holds the actions that ran before the enclosing clone. */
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
          this.makesUpcall = true
          break
        default:
          done.push(action)
      }
    return done
  }

  #check({ zone, mark, isRefused }: Check, frame: Uint8Array, done: Action[]): boolean {
    const { connections, zones } = this.#dependencies
    const verdict = connections.verdict(frame, zone, mark)
    if (verdict !== 'reply') {
      this.makesUpcall ||= isRefused || verdict === 'stale'
      return false
    }
    if (this.#isFragment) connections.noteFragment(frame, zone, undefined)
    // The kernel only updates a connection for packets that pass through `ct`.
    else done.push({ kind: 'ct', zone: zones.use(zone), commit: false })
    return true
  }

  #commit(action: Commit, frame: () => Uint8Array, done: Action[]): boolean {
    const { connections, zones, zoneLimits } = this.#dependencies
    if (!this.#isFragment && isMidStream(action, this.#key)) {
      done.push({ kind: 'ct', zone: zones.use(action.zone), commit: false })
      return true
    }
    const counted = limitedBy(action)
    const begins = (): boolean => connections.begins(frame(), action.zone)
    if (counted !== undefined && zoneLimits.isFull(counted) && begins()) {
      zoneLimits.countDrops(counted, 1)
      return false
    }
    const isOwned = action.owner !== undefined && zoneLimits.isCrowded(action.zone) && begins()
    if (action.kind === 'track' && this.#isFragment)
      connections.noteFragment(frame(), action.zone, action.mark)
    else done.push({ ...(isOwned ? action : forExisting(action)), zone: zones.use(action.zone) })
    return true
  }
}

const anyOutput: Action = { kind: 'output', port: 0 }

/** Returns the packet after the actions, without the NAT of `ct`. */
function rewritten(packet: Uint8Array, actions: readonly Action[]): Uint8Array {
  if (actions.length === 0) return packet
  return applyActions(packet, [...actions, anyOutput]).at(-1)?.frame ?? packet
}
