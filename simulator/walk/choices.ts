/**
 * Temporary tags for the inputs to a new connection's assignment, such as the members of a pool. A drop
 * depends on them. Once the connection is in flow state, its flow depends only on the entry, so a change of
 * the pool does not remove the flows of established connections.
 */

import type { Tag } from '../table/tag.ts'
import { empty } from './action-lists.ts'
import type { Walk } from './walk.ts'

/** The temporary tags of one simulation. */
export class Choices {
  /** Their indexes among the simulation's tags, in ascending order. */
  readonly #places: number[] = []

  clear(): void {
    empty(this.#places)
  }

  /** Adds a tag that applies until the connection is committed. */
  add(walk: Walk, tag: Tag): void {
    this.#places.push(walk.tagCount)
    walk.tag(tag)
  }

  /** Removes the temporary tags if all new entries have been committed. */
  settle(walk: Walk): void {
    if (this.#places.length === 0) return
    for (const effect of walk.effects)
      if (effect.kind === 'addState' && effect.entry.place < 0) return
    let taken = 0
    let place = this.#places[0] ?? 0
    for (let at = place; at < walk.tagCount; at++)
      if (at === place) place = this.#places[++taken] ?? -1
      else walk.tags[at - taken] = walk.tags[at] ?? 0
    walk.tagCount -= taken
    this.clear()
  }
}
