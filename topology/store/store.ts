/**
 * The interface of the topology store: objects by kind and id, transactions, and ordered watches.
 *
 * The LevelDB, etcd and memory engines implement it and pass the same test suite. Every engine has all
 * objects in memory, so reads are synchronous and cheap. A commit is durable before its promise resolves.
 */
import type { Problem } from '../../problems/index.ts'
import type { Kind, ObjectOf } from '../model.ts'
import type { WordList } from '../word-index.ts'

/** A commit counter, which increases strictly over the life of a store. */
export type Revision = number

/** A write or deletion (`value` is undefined) of one object. `before` is the previous value. */
export type Change<K extends Kind = Kind> = {
  [P in K]: {
    readonly kind: P
    readonly id: string
    readonly value: ObjectOf<P> | undefined
    readonly before: ObjectOf<P> | undefined
  }
}[K]

/** An object with its kind, as a discriminated union. */
export type Entry<K extends Kind = Kind> = {
  [P in K]: { readonly kind: P; readonly id: string; readonly value: ObjectOf<P> }
}[K]

/** The time that hosts have to restore their ephemeral objects after a stall of etcd. */
export const leaseGraceMs = 5_000

/** All changes of one transaction. */
export interface ChangeBatch {
  readonly revision: Revision
  readonly changes: readonly Change[]
  /** Set if a lease has expired while the store did not renew this host's either, so its host may be healthy. */
  readonly isExpiryAfterStall?: true
}

/** Read access to objects. Within a transaction, reads include the transaction's writes. */
export interface Reader {
  /** Returns an object. `id` may be an optional reference of another object. */
  get<K extends Kind>(kind: K, id: string | undefined): ObjectOf<K> | undefined
  /** Returns the objects of a kind, ordered by id. */
  list<K extends Kind>(kind: K): readonly ObjectOf<K>[]
  /** Returns the objects that have a mark (topology/references.ts), from an index and in no particular order. */
  holders(mark: string): Iterable<Entry>
}

/** An uncommitted transaction. It commits only if the data that it has read is still current. */
export interface Draft extends Reader {
  /** Creates or replaces an object. @throws InvalidObjectError if the value does not match its schema */
  put<K extends Kind>(kind: K, value: ObjectOf<K>): void
  /** Deletes an object, and succeeds if it does not exist. */
  delete(kind: Kind, id: string): void
  /** Returns whether any object has a mark (topology/references.ts). */
  isClaimed(mark: string): boolean
  /** Returns the ids of the Neutron records that have a key in a list, from an index. */
  recordsWith(list: WordList, word: string): Iterable<string>
}

/** The options of a transaction. */
export interface TransactSettings {
  /**
   * How long the transaction may wait for a later transaction, to share its commit. Transactions always run in
   * the order in which they were queued.
   */
  readonly deferMs?: number | undefined
  /**
   * How long the transaction waits for a store that is slow, busy or has just become unreachable, instead of
   * failing early. Later transactions may overtake it in the meantime.
   */
  readonly waitMs?: number | undefined
  /**
   * Set if the transaction only follows the removal of a container or network, so that the agent would repeat it after
   * a crash. The embedded engine accepts it without a writable disk, and it is then not durable until there is one.
   */
  readonly isCleanup?: boolean | undefined
}

/** The options of a transaction that follows the removal of a container or network. */
export const cleanup: TransactSettings = { isCleanup: true }

/** A transactional store of topology objects. */
export interface Store extends Reader {
  readonly revision: Revision
  /** The store's current problem, if any. */
  readonly problem?: Problem | undefined
  /** The problems that do not keep the store from working yet. */
  readonly warnings?: readonly Problem[]
  /** The maximum number of objects that one transaction can change, if the engine has such a limit. */
  readonly changesMax?: number

  /**
   * Runs `work` on a draft and commits its writes atomically. `work` is synchronous, and may run again after
   * a conflict. Nothing is committed if it throws or if the result is invalid (TopologyError). Resolves with
   * the result of `work` and the store's revision once the commit is durable and all watchers have been
   * notified.
   */
  transact<T>(
    work: (draft: Draft) => T,
    options?: TransactSettings,
  ): Promise<{ readonly value: T; readonly revision: Revision }>

  /** A dry run of `transact`, which fails in the same way but commits nothing. */
  check(work: (draft: Draft) => void, options?: Pick<TransactSettings, 'waitMs'>): Promise<void>

  /** Delivers each later commit once, in order. Returns a function that stops the watch. */
  watch(listener: (batch: ChangeBatch) => void): () => void

  close(): Promise<void>
}
