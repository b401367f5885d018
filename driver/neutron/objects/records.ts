/**
 * The Neutron records of one transaction. New records are buffered until they are translated, so that the
 * store validates and indexes each record once.
 */
import type { NeutronRecord } from '../../../topology/model.ts'
import type { Draft } from '../../../topology/store/store.ts'

export class Records {
  readonly #draft: Draft
  readonly #byId = new Map<string, NeutronRecord>()
  /** Ids by key, of what was asked for or has changed. */
  readonly #byKey = new Map<string, Set<string>>()

  constructor(draft: Draft) {
    this.#draft = draft
  }

  /** As it was before its translation. */
  get(id: string): NeutronRecord | undefined {
    const known = this.#byId.get(id)
    if (known !== undefined) return known
    const record = this.#draft.get('neutron', id)
    if (record !== undefined) this.#byId.set(id, record)
    return record
  }

  /** Ids of the records that have a key. */
  withKey(key: string): ReadonlySet<string> {
    return this.#idsOf(key)
  }

  /** Puts it in the place of the one with its id; not yet into the draft. */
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
