/**
 * The Neutron records of one transaction. New records are buffered until they are translated, so that the
 * store validates and indexes each record once.
 */
import type { NeutronRecord } from '../../topology/model.ts'
import type { Draft } from '../../topology/store/store.ts'

/** A write buffer and key index over the Neutron records of a draft. */
export class Records {
  readonly #draft: Draft
  readonly #byId = new Map<string, NeutronRecord>()
  /** Record ids by key. A key is loaded when it is first queried or changed. */
  readonly #byKey = new Map<string, Set<string>>()

  constructor(draft: Draft) {
    this.#draft = draft
  }

  /** Returns a record in its state before translation. */
  get(id: string): NeutronRecord | undefined {
    const known = this.#byId.get(id)
    if (known !== undefined) return known
    const record = this.#draft.get('neutron', id)
    if (record !== undefined) this.#byId.set(id, record)
    return record
  }

  /** Returns the ids of the records that have a key. */
  withKey(key: string): ReadonlySet<string> {
    return this.#idsOf(key)
  }

  /** Replaces the buffered record with the same id. The draft is not changed yet. */
  take(record: NeutronRecord): void {
    for (const key of this.get(record.id)?.keys ?? []) this.#idsOf(key).delete(record.id)
    for (const key of record.keys) this.#idsOf(key).add(record.id)
    this.#byId.set(record.id, record)
  }

  #idsOf(key: string): Set<string> {
    let ids = this.#byKey.get(key)
    if (ids !== undefined) return ids
    ids = new Set(this.#draft.recordsWith('keys', key))
    this.#byKey.set(key, ids)
    return ids
  }
}
