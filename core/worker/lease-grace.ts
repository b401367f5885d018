/**
 * The grace period after a stall of etcd, which is like BGP's graceful restart. A stalled etcd lets the leases of
 * healthy hosts expire. These hosts restore their ephemeral objects within moments, but routers would reject packets
 * in between. The forwarding worker therefore keeps the expired objects until the period ends.
 */
import { referencesOf } from '../../topology/references.ts'
import { isEphemeral } from '../../topology/schema/host.ts'
import { nameOf } from '../../topology/store/draft.ts'
import type { Change, ChangeBatch, Entry } from '../../topology/store/store.ts'

/** The deletions that the worker has not received yet. */
export class LeaseGrace {
  /** By kind and id. The number of ephemeral objects in the cluster bounds the size. */
  readonly #deferred = new Map<string, Change>()

  /** Whether the worker has objects that the store lacks. */
  get isActive(): boolean {
    return this.#deferred.size > 0
  }

  /** Returns the changes of a batch that the worker must get now. */
  follow({ changes, isExpiryAfterStall }: ChangeBatch): readonly Change[] {
    if (!this.isActive && !isExpiryAfterStall) return changes
    const due: Change[] = []
    for (const change of changes) {
      const name = nameOf(change)
      const deferred = this.#deferred.get(name)
      this.#deferred.delete(name)
      if (isExpiryAfterStall && change.value === undefined && isEphemeral(change.kind))
        this.#deferred.set(name, change)
      // TypeScript cannot relate the value's type to the kind.
      else due.push(deferred ? ({ ...change, before: deferred.before } as Change) : change)
    }
    return [...this.#takeOrphans(due), ...due]
  }

  /** Ends the period, and returns the deletions of the objects that no host has restored. */
  end(): readonly Change[] {
    const changes = [...this.#deferred.values()]
    this.#deferred.clear()
    return changes
  }

  /** An object must not outlive one that it refers to. */
  #takeOrphans(changes: readonly Change[]): readonly Change[] {
    const deleted = new Set(changes.filter(({ value }) => value === undefined).map(nameOf))
    if (deleted.size === 0) return []
    const orphans = [...this.#deferred.values()].filter(({ kind, id, before }) =>
      referencesOf({ kind, id, value: before } as Entry).some((key) => deleted.has(nameOf(key))),
    )
    for (const orphan of orphans) this.#deferred.delete(nameOf(orphan))
    return orphans
  }
}
