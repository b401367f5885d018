/**
 * The topology's store: objects by kind and id, changed by transactions, watched in order.
 *
 * One interface, several engines (LevelDB in a folder, etcd, memory for tests), one suite.
 * Every engine keeps all objects in memory as well, so reads are synchronous and cheap; a commit is
 * durable before its promise resolves.
 */
import type { Problem } from '../../text/problem/index.ts'
import type { Kind, ObjectOf } from '../model.ts'
import type { WordList } from '../word-index.ts'

/** Counts commits; strictly rising over the life of a store. */
export type Revision = number

/** One object put or deleted (`value` undefined). `before` is what it replaced. */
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

/** All changes of one transaction. */
export interface ChangeBatch {
  readonly revision: Revision
  readonly changes: readonly Change[]
}

/** What can be read; also inside a transaction, where it shows the transaction's own writes. */
export interface Reader {
  get<K extends Kind>(kind: K, id: string): ObjectOf<K> | undefined
  /** Ordered by id. */
  list<K extends Kind>(kind: K): readonly ObjectOf<K>[]
}

/** A transaction in the making. Everything read must still stand when it commits. */
export interface Draft extends Reader {
  /** @throws InvalidObjectError that names the field, when the value does not fit its schema. */
  put<K extends Kind>(kind: K, value: ObjectOf<K>): void
  /** Deletes an object, and succeeds if it does not exist. */
  delete(kind: Kind, id: string): void
  /** Whether an object has a claim or reference of this mark (mark.ts). */
  isClaimed(mark: string): boolean
  /** The objects that have it, at a cost that does not grow with the topology. */
  holders(mark: string): Iterable<{ readonly kind: Kind; readonly id: string }>
  /** Ids of Neutron's records that have a word in a list, at such a cost too. */
  recordsWith(list: WordList, word: string): Iterable<string>
}

export interface Store extends Reader {
  readonly revision: Revision
  /** What keeps the store from being all it should, with what to do; undefined when all is well. */
  readonly problem?: Problem | undefined

  /**
   * Runs `work` on a draft and commits its writes atomically. `work` is synchronous, and may run again after
   * a conflict. Nothing is committed if it throws or if the result is invalid (TopologyError). Resolves with
   * the result of `work` and the store's revision once the commit is durable and all watchers have been
   * notified.
   */
  transact<T>(
    work: (draft: Draft) => T,
  ): Promise<{ readonly value: T; readonly revision: Revision }>

  /** Delivers each later commit once, in order. Returns a function that stops the watch. */
  watch(listener: (batch: ChangeBatch) => void): () => void

  close(): Promise<void>
}
