/**
 * Synchronization of the topology with Neutron. The plugin sends each changed object. Every 30 seconds it
 * also sends all ids and revisions, followed by the objects that differ.
 */

import { setImmediate } from 'node:timers/promises'
import { LRUCache } from 'lru-cache'
import { neutronIdOf, recordId } from '../api/neutron-objects/cloud.ts'
import type { NeutronChange, Resource } from '../api/neutron-objects/resource.ts'
import type { Problem } from '../problems/index.ts'
import type { Scope } from '../runtime/scope.ts'
import type { DeletionGuard } from '../topology/deletion-guard.ts'
import { StoreError } from '../topology/error.ts'
import type { NeutronRecord } from '../topology/model.ts'
import { isEphemeral } from '../topology/schema/host.ts'
import { neutronResources } from '../topology/schema/neutron.ts'
import type { Store } from '../topology/store/store.ts'
import { Writer } from './writer.ts'

const limits = {
  /** The maximum number of objects in a transaction. */
  batch: 250,
  /** How long a deleted id is remembered. */
  deletedMs: 10 * 60_000,
  /** A rejection that does not recur within this time was resolved through another agent. */
  rejectedMs: 2 * 60_000,
  rejections: 1_000,
} as const

/** The revisions of all objects of the included resources, by id. */
export type Revisions = { readonly [R in Resource]?: Readonly<Record<string, number>> }

/** An object that the plugin must read and send again. */
export type Difference = Omit<NeutronChange, 'object'>

/** The synchronization state of an agent. Any number of agents and Neutron servers may run concurrently. */
export class NeutronSync {
  readonly #scope: Scope
  readonly #store: Store
  readonly #deletionGuard: DeletionGuard
  readonly #now: () => number
  /** The recent rejections by record id. */
  readonly #rejections = new LRUCache<string, { readonly why: string; readonly atMs: number }>({
    max: limits.rejections,
  })
  /** Whether the store is unchanged since all translations were last verified. */
  #isVerified = false

  /** `now` returns the wall clock time in milliseconds. */
  constructor(scope: Scope, store: Store, deletionGuard: DeletionGuard, now = Date.now) {
    this.#scope = scope
    this.#store = store
    this.#deletionGuard = deletionGuard
    this.#now = now
    scope.watch({
      name: 'openstack-changes',
      source: store,
      handle: ({ changes }) => {
        this.#isVerified &&= changes.every(({ kind }) => isEphemeral(kind))
      },
      resync: () => {
        this.#isVerified = false
      },
    })
    scope.addProblems('openstack-objects', () => this.#findProblems())
  }

  /** Returns the Neutron objects that were rejected or only partly translated. */
  #findProblems(): readonly Problem[] {
    const rejected = [...this.#rejections.entries()]
      .reverse()
      .filter(([, { atMs }]) => this.#now() - atMs <= limits.rejectedMs)
      .map(([object, { why }]) => ({ object, reason: why }))
    const incomplete = this.#store
      .list('neutron')
      .flatMap(({ id, leftOut = [] }) => leftOut.map((reason) => ({ object: id, reason })))
    const summarize = <Code>(code: Code, all: typeof rejected) =>
      all.slice(0, 1).map((first) => ({ code, ...first, more: all.length - 1 }))
    return [
      ...summarize('openstack-object-rejected' as const, rejected),
      ...summarize('openstack-object-incomplete' as const, incomplete),
    ]
  }

  /**
   * Applies the current state of Neutron objects. A rejected object does not block the others. Returns the
   * reason for each rejection, by Neutron id.
   * @throws StoreError
   */
  async apply(
    changes: readonly NeutronChange[],
    isRepair = false,
  ): Promise<Record<string, string>> {
    const changed = await this.#write(changes)
    const idOf = ({ resource, id }: NeutronChange) => recordId(resource, id)
    if (isRepair)
      this.#noteRepair(
        'read again',
        changes.map(idOf).filter((id) => changed.has(id)),
      )
    return Object.fromEntries(
      changes.flatMap((change) => {
        const why = this.#rejections.peek(idOf(change))?.why
        return why === undefined ? [] : [[change.id, why]]
      }),
    )
  }

  /**
   * Returns the objects that differ from Neutron's list, in dependency order. An object that is missing from
   * the list is not deleted here; the plugin requests it from Neutron first.
   */
  compare(revisions: Revisions): readonly Difference[] {
    const stored = this.#store
      .list('neutron')
      .filter((record) => record.given && revisions[record.resource])
    const gone = stored.filter(
      (record) => revisions[record.resource]?.[neutronIdOf(record)] === undefined,
    )
    const source = revisions.loadbalancers === undefined ? 'neutron' : 'octavia'
    const cause = { code: 'openstack-objects-missing' } as const
    const mayDelete = this.#deletionGuard.allows(source, {
      gone: gone.length,
      all: stored.length,
      cause,
    })
    const rank = ({ resource }: NeutronRecord) => neutronResources.indexOf(resource)
    const removed = (mayDelete ? gone : [])
      .sort((a, b) => rank(b) - rank(a))
      .map((record) => ({
        resource: record.resource,
        id: neutronIdOf(record),
        replaces: record.revision,
      }))
    const changed = neutronResources.flatMap((resource) =>
      Object.entries(revisions[resource] ?? {}).flatMap(([id, revision]) => {
        const record = this.#store.get('neutron', recordId(resource, id))
        const isSame = record?.given !== undefined && record.revision === revision
        return isSame ? [] : [{ resource, id, replaces: record?.revision }]
      }),
    )
    return [...removed, ...changed]
  }

  /**
   * Translates all objects again. This reverts manual changes and applies the translation of a newer version.
   * It also removes the records of objects that were deleted long ago.
   * @throws StoreError
   */
  async verify(): Promise<void> {
    const isOld = (record: NeutronRecord | undefined) =>
      record?.made.length === 0 &&
      this.#now() - Date.parse(record.deletedAt ?? '') > limits.deletedMs
    const old = this.#store
      .list('neutron')
      .filter(isOld)
      .slice(0, 10 * limits.batch)
    if (old.length > 0)
      await this.#store.transact((draft) => {
        for (const { id } of old) if (isOld(draft.get('neutron', id))) draft.delete('neutron', id)
      })
    if (this.#isVerified) return
    this.#isVerified = true
    const records = this.#store.list('neutron')
    const ids = neutronResources.flatMap((kind) =>
      records.filter(({ resource }) => resource === kind).map(({ id }) => id),
    )
    this.#noteRepair('translated again', [...(await this.#write(ids))])
  }

  /** Applies changes and retranslates the records that are given by id. Returns the ids of the changed records. */
  async #write(work: readonly (NeutronChange | string)[]): Promise<ReadonlySet<string>> {
    const changed = new Set<string>()
    const batches = batchesOf(work, limits.batch)
    for (let batch = batches.shift(); batch !== undefined; batch = batches.shift()) {
      const ids = batch.map((item) =>
        typeof item === 'string' ? item : recordId(item.resource, item.id),
      )
      try {
        const { writer, left } = await this.#commit(batch)
        for (const id of writer.changed) changed.add(id)
        for (const id of typeof batch[0] === 'string' ? writer.changed : ids)
          this.#rejections.delete(id)
        batches.unshift(...batchesOf(left, limits.batch))
      } catch (error) {
        this.#isVerified = false
        if (
          !(error instanceof Error) ||
          (error instanceof StoreError && error.code !== 'TOO_LARGE')
        )
          throw error
        if (batch.length > 1) batches.unshift(...batchesOf(batch, Math.ceil(batch.length / 2)))
        else this.#rejections.set(ids[0] ?? '', { why: error.message, atMs: this.#now() })
      }
      // A transaction without changes never yields to the event loop, which would starve other work.
      await setImmediate()
    }
    return changed
  }

  async #commit(batch: readonly (NeutronChange | string)[]) {
    const now = new Date(this.#now()).toISOString()
    const { value } = await this.#store.transact((draft) => {
      const writer = new Writer(
        draft,
        batch.filter((item) => typeof item === 'string'),
      )
      for (const item of batch) if (typeof item !== 'string') writer.take(item, now)
      return { writer, left: writer.finish() }
    })
    return value
  }

  #noteRepair(how: string, ids: readonly string[]): void {
    if (ids.length === 0) return
    const what = `OpenStack object ${firstOf(ids)} was out of sync: ${how}`
    this.#scope.health.recordRepair(what)
  }
}

function firstOf([first = '', ...rest]: readonly string[]): string {
  return rest.length === 0 ? first : `${first} (and ${rest.length} more)`
}

function batchesOf<T>(all: readonly T[], size: number): T[][] {
  return Array.from({ length: Math.ceil(all.length / size) }, (_, at) =>
    all.slice(at * size, (at + 1) * size),
  )
}
