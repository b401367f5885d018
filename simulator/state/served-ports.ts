/** The UDP ports of pool members on which clients have streams with their own address (balancer/direct.ts). */
import { protoUdp } from '../../packet/extract.ts'
import { stateTag, type Tag } from '../table/tag.ts'
import { keyKinds, type StateEntry, zoneWord } from './entry.ts'

const limits = {
  /** A port stays listed after its last connection, because the reply on a first one can overtake its state. */
  lingerMs: 3_600_000,
  lingering: 4_096,
} as const

/** Returns the tag of whether a member's port is listed. */
export function servedTag(zone: number, member: number, port: number): Tag {
  return stateTag(zone, member | 0, 0, port)
}

/** The listed ports by their tags. A collision only lists a port too many. */
export class ServedPorts {
  readonly #connections = new Map<Tag, number>()
  /** The time of the last use of each listed port without a connection, the oldest first. */
  readonly #lingering = new Map<Tag, number>()

  has(tag: Tag): boolean {
    return this.#connections.has(tag) || this.#lingering.has(tag)
  }

  /** Counts an entry that flow state has added or removed, and pushes the tag of a newly listed port. */
  count(
    { forward, backward, zoneNumber, lastSeenMs }: StateEntry,
    change: 1 | -1,
    tags: Tag[],
  ): void {
    if (
      backward.zone !== zoneWord(zoneNumber, keyKinds.reverseBalance, protoUdp) ||
      backward.dst !== forward.src
    )
      return
    const tag = servedTag(zoneNumber, backward.src, backward.ports & 0xffff)
    if (!this.has(tag)) tags.push(tag)
    const count = (this.#connections.get(tag) ?? 0) + change
    this.#lingering.delete(tag)
    if (count > 0) this.#connections.set(tag, count)
    else {
      this.#connections.delete(tag)
      this.#lingering.set(tag, lastSeenMs)
    }
  }

  /** Forgets the ports that have been unused for long, and pushes their tags. */
  sweep(nowMs: number, tags: Tag[]): void {
    for (const [tag, usedMs] of this.#lingering) {
      if (nowMs - usedMs < limits.lingerMs && this.#lingering.size <= limits.lingering) return
      this.#lingering.delete(tag)
      tags.push(tag)
    }
  }
}
