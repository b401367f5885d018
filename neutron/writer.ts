/** The writer that stores Neutron objects in a draft, and translates them and the objects that depend on them. */
import { isDeepStrictEqual } from 'node:util'
import { Cloud, existenceOf, objectOf, recordId } from '../api/neutron-objects/cloud.ts'
import { keysOf } from '../api/neutron-objects/key.ts'
import { Records } from '../api/neutron-objects/records.ts'
import type { NeutronChange } from '../api/neutron-objects/resource.ts'
import { type Line, numbered } from '../driver/model/policy/security-group.ts'
import { type Kind, kinds, type NeutronRecord, type ObjectOf } from '../topology/model.ts'
import { nameOf } from '../topology/store/draft.ts'
import type { Draft, Entry } from '../topology/store/store.ts'
import { translate } from './translate/translate.ts'

/** No translation starts after this many writes, because an etcd transaction is limited to about 3500. */
const writesMax = 2_000

/** Writes and translates Neutron objects during a single attempt of a transaction. */
export class Writer {
  /** The ids of the records that were updated, or whose translation changed the topology. */
  readonly changed = new Set<string>()
  readonly #draft: Draft
  readonly #records: Records
  /** The ids of the records that need translation. */
  readonly #due: Set<string>
  /** The dependencies that have changed. */
  readonly #touched = new Set<string>()
  /** The `<kind>/<id>` of the objects that were written, and of those that a record no longer produces. */
  readonly #written = new Set<string>()
  readonly #dropped = new Set<string>()
  #writes = 0

  /** `due` lists records to translate even if they do not change. */
  constructor(draft: Draft, due: Iterable<string> = []) {
    this.#draft = draft
    this.#records = new Records(draft)
    this.#due = new Set(due)
  }

  /** Stores an object, unless a newer revision is already stored. `now` is in ISO 8601 format. @throws ApiError */
  take({ resource, id: own, object: given, replaces }: NeutronChange, now: string): void {
    const id = recordId(resource, own)
    const before = this.#records.get(id)
    const revision = Number(given?.revision_number ?? before?.revision ?? 0)
    if (before !== undefined) {
      // Neutron sometimes uses the same revision for different contents.
      const isLate = before.given === undefined || revision < before.revision
      if (isLate && replaces !== before.revision) return
      if (isDeepStrictEqual(given ?? undefined, before.given)) return
    }
    const content =
      given === null
        ? { deletedAt: now }
        : { given: given.id === own ? given : { ...given, id: own } }
    const { reads = [], made = [] } = before ?? {}
    const object = objectOf(resource, { resource, ...content })
    const keys = object === undefined ? [] : keysOf(resource, object)
    this.#records.take({ id, resource, revision, keys, reads, made, ...content })
    this.changed.add(id)
    this.#due.add(id)
    const old = objectOf(resource, before)
    if (isDeepStrictEqual(old, object)) return
    for (const read of [id, ...keys, ...(before?.keys ?? [])]) this.#touched.add(read)
    if (old === undefined || object === undefined) this.#touched.add(existenceOf(id))
  }

  /** Translates the due records. Returns the ids of the records that need another transaction. */
  finish(): readonly string[] {
    for (const read of this.#touched)
      for (const id of this.#draft.recordsWith('reads', read)) this.#due.add(id)
    for (const id of this.#due) {
      const record = this.#records.get(id)
      if (this.#writes + this.#dropped.size <= writesMax) {
        this.#due.delete(id)
        if (record !== undefined) this.#translate(record)
      } else if (record !== undefined) this.#put('neutron', record)
    }
    for (const name of this.#dropped) {
      const [maker] = this.#draft.recordsWith('made', name)
      if (maker === undefined) this.#remove(name)
    }
    return [...this.#due]
  }

  #translate(record: NeutronRecord): void {
    const writes = this.#writes
    const cloud = new Cloud(this.#records)
    const object = objectOf(record.resource, record)
    const plan = translate(cloud, record.resource, object)
    const made = new Set<string>()
    for (const entry of plan.entries) {
      const name = nameOf(entry)
      made.add(name)
      if (this.#written.has(name)) continue
      this.#written.add(name)
      this.#putMade(entry)
      if (entry.kind === 'chain') this.#putRules(entry.id, plan.rules.get(entry.id) ?? [])
    }
    for (const name of record.made) if (!made.has(name)) this.#dropped.add(name)
    const translated = { ...record, reads: [...cloud.reads], made: [...made] }
    if (plan.leftOut.length > 0) translated.leftOut = plan.leftOut.slice(0, 8)
    else delete translated.leftOut
    this.#put('neutron', translated)
    if (this.#writes > writes) this.changed.add(record.id)
  }

  /** Writes a translated object and preserves the fields that Neutron does not own. */
  #putMade({ kind, id, value }: Entry): void {
    const draft = this.#draft
    if (kind === 'router') {
      const asn = draft.get(kind, id)?.asn
      this.#put(kind, { ...value, ...(asn !== undefined && { asn }) })
    } else if (kind === 'poolMember') {
      const isMonitored = draft.get('balancerPool', value.pool)?.healthMonitor !== undefined
      const status = isMonitored ? draft.get(kind, id)?.status : undefined
      this.#put(kind, { ...value, ...(status !== undefined && { status }) })
    } else this.#put(kind, value)
    if (kind === 'port' && value.kind === 'bridge' && value.peer !== undefined)
      this.#delete('binding', id)
  }

  #putRules(chain: string, lines: readonly Line[]): void {
    for (const rule of numbered(chain, lines)) this.#put('rule', rule)
    let position = lines.length
    while (this.#delete('rule', `${chain}-${position}`)) position++
  }

  /** Deletes an object. The transaction fails if an operator's object still refers to it. */
  #remove(name: string): void {
    const [kindName, id = ''] = name.split('/')
    const kind = kinds.find((kind) => kind === kindName)
    if (kind === 'chain') this.#putRules(id, [])
    if (kind === 'port') this.#delete('binding', id)
    if (kind !== undefined) this.#delete(kind, id)
  }

  #put<K extends Kind>(kind: K, value: ObjectOf<K>): void {
    if (isDeepStrictEqual(this.#draft.get(kind, value.id), value)) return
    this.#draft.put(kind, value)
    this.#writes++
  }

  /** Deletes an object and returns whether it existed. */
  #delete(kind: Kind, id: string): boolean {
    if (this.#draft.get(kind, id) === undefined) return false
    this.#draft.delete(kind, id)
    this.#writes++
    return true
  }
}
