/**
 * The agent's table of installed flows, with their tags and last use.
 *
 * A link connects one flow and one tag. The links of a tag form a doubly linked list, and those of a flow
 * form a singly linked list. Removing a flow is therefore linear in its tags, and invalidating a tag is
 * linear in its flows. All links live in one typed array, which avoids an object per link.
 *
 *   tag ── first ─▶ link ◀─ before, after ─▶ link …      flow ── links ─▶ link ── next ─▶ link …
 */
import type { FlowId } from '../../datapath/datapath.ts'
import type { Tag } from '../../simulator/table/tag.ts'
import type { Aging } from '../../simulator/walk/outcome.ts'
import { TagTable } from './tag-table.ts'

/** An installed flow. */
export interface Flow extends FlowShares {
  readonly id: FlowId
  /** The entries that its packets keep alive. There is rarely more than one, so the first needs no array. */
  readonly source: Aging | undefined
  readonly otherSources: readonly Aging[]
  /** The last known time at which the flow carried a packet. */
  usedMs: number
  /** The idle timeout, which is Infinity for a flow that forwards. */
  idleMs: number
  readonly endsMs: number | undefined
}

/** A group of flows. The table keeps its count. */
export interface Tally {
  flows: number
}

/** The groups in which a flow counts. */
export interface FlowShares {
  /** A flow with a pin is neither swept nor evicted. */
  readonly pin?: Tally | undefined
  readonly mask?: Tally | undefined
  /** The flows without a pin that have the same ingress. */
  readonly ingress?: Tally | undefined
}

/** The dependencies of a flow. */
export interface FlowDependencies {
  /** Only the first `tagCount` elements are valid. */
  readonly tags: readonly Tag[]
  readonly tagCount: number
  /** The learned MAC addresses and connections that its packets keep alive. The table copies the list. */
  readonly sources: readonly Aging[]
  /** The hard timeout, which few flows have. */
  readonly endsMs: number | undefined
}

/** Allocated per flow instead of reused, which keeps objects that are used together close in memory. */
interface TableFlow extends Flow {
  /** The first link, or 0 for none. */
  links: number
  /** The index in the ring, or -1 for a pinned flow. */
  place: number
}

/** The limits of eviction. */
export const limits = {
  /** The number of flows that are sampled to choose one to evict. */
  evictionCandidates: 32,
} as const

const firstCapacity = 4096
/** The word offsets in a link: previous and next in the tag's list, the flow's next link, the flow, and the tag. */
const after = 1
const next = 2
const flowAt = 3
const tagAt = 4
const linkWords = 5

const noSources: readonly never[] = []
const noShares: FlowShares = {}

/** The flows by id and by tag. */
export class FlowTable {
  readonly #flows: (TableFlow | undefined)[] = []
  #pinned = 0
  /** The ids of the flows that are not pinned, for round-robin scans. */
  readonly #ring: FlowId[] = []
  /** The first link of each tag in use. */
  readonly #firsts = new TagTable()
  /** The links, with `linkWords` numbers each. Link 0 is the null link. */
  #links = new Int32Array(linkWords)
  /** The head of the free list. */
  #freeLink = 0
  /** The flows with a hard timeout, in insertion order. */
  readonly #ending = new Set<Flow>()
  #hand = 0

  get size(): number {
    return this.#ring.length + this.#pinned
  }

  get pinned(): number {
    return this.#pinned
  }

  get tagCount(): number {
    return this.#firsts.size
  }

  has(id: FlowId): boolean {
    return this.#flows[id] !== undefined
  }

  /** Returns a flow. If its id is reused, the new flow is a different object. */
  get(id: FlowId): Flow | undefined {
    return this.#flows[id]
  }

  /** Adds a flow. It replaces a flow with the same id, as in the datapath, and inherits its pin. */
  add(
    id: FlowId,
    { tags, tagCount, sources, endsMs }: FlowDependencies,
    usedMs: number,
    idleMs: number,
    shares: FlowShares = noShares,
  ): void {
    const pin =
      shares.pin ?? (idleMs === Number.POSITIVE_INFINITY ? this.#flows[id]?.pin : undefined)
    const { mask } = shares
    const ingress = pin === undefined ? shares.ingress : undefined
    if (this.#flows[id] !== undefined) this.remove(id)
    const place = pin === undefined ? this.#ring.length : -1
    const source = sources[0]
    const otherSources = sources.length > 1 ? sources.slice(1) : noSources
    const flow: TableFlow = {
      id,
      source,
      otherSources,
      usedMs,
      idleMs,
      endsMs,
      links: 0,
      place,
      pin,
      mask,
      ingress,
    }
    if (mask !== undefined) mask.flows++
    if (ingress !== undefined) ingress.flows++
    this.#flows[id] = flow
    if (pin === undefined) this.#ring.push(id)
    else this.#countPinned(pin, 1)
    if (endsMs !== undefined) this.#ending.add(flow)
    let own = 0
    for (let at = 0; at < tagCount; at++) own = this.#enlist(id, tags[at] ?? 0, own)
    flow.links = own
  }

  remove(id: FlowId): boolean {
    const flow = this.#flows[id]
    if (flow === undefined) return false
    this.#flows[id] = undefined
    if (flow.endsMs !== undefined) this.#ending.delete(flow)
    if (flow.mask !== undefined) flow.mask.flows--
    if (flow.ingress !== undefined) flow.ingress.flows--
    if (flow.pin !== undefined) this.#countPinned(flow.pin, -1)
    const last = flow.pin === undefined ? this.#ring.pop() : undefined
    const moved = last === undefined || last === id ? undefined : this.#flows[last]
    if (moved !== undefined) {
      this.#ring[flow.place] = moved.id
      moved.place = flow.place
    }
    for (let link = flow.links; link !== 0; ) {
      const following = this.#links[link + next] ?? 0
      this.#delist(link)
      link = following
    }
    return true
  }

  #countPinned(pin: Tally, change: 1 | -1): void {
    pin.flows += change
    this.#pinned += change
  }

  /** Removes the flows that have a tag, and reports each to `removed`. */
  invalidate(tag: Tag, removed: (id: FlowId, isPinned: boolean) => void): void {
    for (let first = this.#firsts.get(tag); first !== 0; first = this.#firsts.get(tag)) {
      const id = this.#links[first + flowAt] ?? 0
      const isPinned = this.#flows[id]?.pin !== undefined
      this.remove(id)
      removed(id, isPinned)
    }
  }

  tagsOf(id: FlowId): readonly Tag[] {
    const tags: Tag[] = []
    for (let link = this.#flows[id]?.links ?? 0; link !== 0; link = this.#links[link + next] ?? 0)
      tags.push(this.#links[link + tagAt] ?? 0)
    return tags
  }

  /** Returns whether any flow has a tag. */
  isUsed(tag: Tag): boolean {
    return this.#firsts.get(tag) !== 0
  }

  /** Yields the flows that have a tag. The table must not change during the iteration. */
  *with(tag: Tag): IterableIterator<Flow> {
    for (let link = this.#firsts.get(tag); link !== 0; link = this.#links[link + after] ?? 0) {
      const flow = this.#flows[this.#links[link + flowAt] ?? 0]
      if (flow !== undefined) yield flow
    }
  }

  /** Yields the next `count` flows in round-robin order. The table may change during the iteration. */
  *next(count: number): IterableIterator<Flow> {
    for (let left = Math.min(count, this.#ring.length); left > 0; left--) {
      if (this.#hand >= this.#ring.length) this.#hand = 0
      const id = this.#ring[this.#hand] ?? 0
      const flow = this.#flows[id]
      if (flow === undefined) return
      yield flow
      // If the flow was removed, another one has taken its place.
      if (this.#ring[this.#hand] === id) this.#hand++
    }
  }

  /** Yields the flows that have reached their hard timeout. */
  *ended(nowMs: number): IterableIterator<Flow> {
    for (const entry of this.#ending) {
      if ((entry.endsMs ?? 0) > nowMs) return
      yield entry
    }
  }

  /** Returns the longest-idle flow among the next few whose ingress has at least `least` flows. */
  longestIdle(idleMs: (flow: Flow) => number, least = 0): Flow | undefined {
    let left: number = limits.evictionCandidates
    let found: Flow | undefined
    let longest = -1
    for (const flow of this.next(this.#ring.length)) {
      if (left === 0) break
      if ((flow.ingress?.flows ?? 0) < least) continue
      left--
      const idle = idleMs(flow)
      if (idle <= longest) continue
      longest = idle
      found = flow
    }
    return found
  }

  // The following methods run for every tag of every flow. They use literal offsets, because each use of a
  // module constant costs a lookup.

  /** Links a flow to a tag, ahead of its links starting at `own`. Returns the flow's new first link. */
  #enlist(id: FlowId, tag: Tag, own: number): number {
    const link = this.#takeLink()
    const first = this.#firsts.replace(tag, link)
    const links = this.#links
    // This flow is the newest, so if it already has the tag, its link is the first.
    if (first !== 0 && links[first + 3] === id) {
      this.#firsts.replace(tag, first)
      this.#freeUp(link)
      return own
    }
    links[link] = 0
    links[link + 1] = first
    links[link + 2] = own
    links[link + 3] = id
    links[link + 4] = tag
    if (first !== 0) links[first] = link
    return link
  }

  #delist(link: number): void {
    const links = this.#links
    const earlier = links[link] ?? 0
    const later = links[link + 1] ?? 0
    const tag = links[link + 4] ?? 0
    if (later !== 0) links[later] = earlier
    if (earlier !== 0) links[earlier + 1] = later
    else if (later !== 0) this.#firsts.replace(tag, later)
    else this.#firsts.delete(tag)
    this.#freeUp(link)
  }

  #freeUp(link: number): void {
    this.#links[link + 2] = this.#freeLink
    this.#freeLink = link
  }

  #takeLink(): number {
    if (this.#freeLink === 0) this.#addLinks()
    const link = this.#freeLink
    this.#freeLink = this.#links[link + 2] ?? 0
    return link
  }

  /** Grows the array and puts all new links on the free list, so that allocation has a single path. */
  #addLinks(): void {
    const start = this.#links.length
    const grown = new Int32Array(Math.max(firstCapacity * linkWords, start * 2))
    grown.set(this.#links)
    this.#links = grown
    for (let link = grown.length - linkWords; link >= start; link -= linkWords) this.#freeUp(link)
  }
}
