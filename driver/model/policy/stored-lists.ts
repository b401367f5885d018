/**
 * The users of stored lists, and the transactions that give them a changed list. A list can have more users than one
 * transaction of etcd can change, so the list is committed first, and its endpoints follow in batches.
 */

import type { Endpoint, Network } from '../../../topology/model.ts'
import { type Direction, directions } from '../../../topology/policy/entry.ts'
import { otherEndpointsOf } from '../../../topology/policy/in-force.ts'
import { referencesIn, type WrittenPolicy } from '../../../topology/policy/list.ts'
import { withCurrentLists } from '../../../topology/policy/stored.ts'
import { referrers } from '../../../topology/referrers.ts'
import type { Draft, Reader, Store } from '../../../topology/store/store.ts'
import { hasCode } from '../../../values/error.ts'
import { readPolicy } from './options.ts'
import { renewLists } from './policy.ts'

/** A batch ends with the endpoint that reaches one of these bounds. */
const batchMax = {
  /** etcd compares only so many rewritten endpoints with their earlier version (topology/store/etcd/commit.ts). */
  endpoints: 60,
  writes: 1_000,
} as const

/** A list of an endpoint or a network that refers to a stored list. */
export interface ListUse {
  readonly kind: 'endpoint' | 'network'
  readonly id: string
  readonly host: string | undefined
  readonly direction: Direction
  readonly written: readonly string[]
}

/** Returns the default lists of a network. Few networks have a reference, so the others are not parsed. */
function referringListsOf({ options }: Network): WrittenPolicy {
  return Object.values(options).some((text) => text.includes('@')) ? readPolicy(options) : {}
}

/** Returns the lists that refer to a stored list, first those of endpoints. */
export function usesOf(reader: Reader, name: string): readonly ListUse[] {
  const uses = (kind: ListUse['kind'], { id, host }: Endpoint | Network, lists?: WrittenPolicy) =>
    directions.flatMap((direction): ListUse | [] => {
      const written = lists?.[direction] ?? []
      return referencesIn(written).includes(name) ? { kind, id, host, direction, written } : []
    })
  return [
    ...referrers(reader, 'endpoint', 'policyList', name).flatMap((endpoint) =>
      uses('endpoint', endpoint, endpoint.writtenPolicy),
    ),
    ...reader
      .list('network')
      .flatMap((network) => uses('network', network, referringListsOf(network))),
  ]
}

/** Returns whether an endpoint lacks a change of its stored lists. */
export function isOutdated(reader: Reader, endpoint: Endpoint): boolean {
  return endpoint.writtenPolicy !== undefined && withCurrentLists(reader, endpoint) !== endpoint
}

/** Gives endpoints the current entries of their stored lists. @throws StoreError */
export async function applyStoredLists(
  store: Store,
  endpoints: readonly Endpoint[],
): Promise<void> {
  // The replicas of a service share their chains, so they are cheapest in one batch.
  const pending = endpoints
    .filter((endpoint) => isOutdated(store, endpoint))
    .toSorted((a, b) => a.network.localeCompare(b.network))
    .map(({ id }) => id)
  const failures: unknown[] = []
  while (pending.length > 0) {
    const batch = pending.slice(0, batchMax.endpoints)
    const count = await store
      .transact((draft) => renewBatch(draft, batch))
      .then(({ value }) => value)
      .catch(async (error) => {
        if (!hasCode(error, 'TOO_LARGE')) throw error
        // One endpoint must not keep the change from the others.
        await renewAlone(store, batch[0] ?? '').catch((failure) => failures.push(failure))
        return 1
      })
    pending.splice(0, count)
  }
  if (failures.length > 0) throw failures[0]
}

/** Returns the number of endpoints that have fitted into the transaction. */
function renewBatch(draft: Draft, ids: readonly string[]): number {
  let writes = 0
  const counting: Draft = {
    get: (kind, id) => draft.get(kind, id),
    list: (kind) => draft.list(kind),
    holders: (mark) => draft.holders(mark),
    isClaimed: (mark) => draft.isClaimed(mark),
    recordsWith: (list, word) => draft.recordsWith(list, word),
    put(kind, value) {
      writes++
      draft.put(kind, value)
    },
    delete(kind, id) {
      writes++
      draft.delete(kind, id)
    },
  }
  let count = 0
  for (const id of ids) {
    if (writes >= batchMax.writes) break
    renewContainer(counting, id)
    count++
  }
  return count
}

/** If the old and the new chains of a container do not fit into one transaction, it is closed between two. */
async function renewAlone(store: Store, id: string): Promise<void> {
  const renew = () => store.transact((draft) => renewContainer(draft, id))
  await renew().catch(async (error) => {
    if (!hasCode(error, 'TOO_LARGE')) throw error
    await store.transact((draft) => renewContainer(draft, id, closed))
    await renew()
  })
}

function closed(reader: Reader, endpoint: Endpoint): Endpoint {
  const { policy } = withCurrentLists(reader, endpoint)
  const changed = directions.filter(
    (direction) => `${policy?.[direction]}` !== `${endpoint.policy?.[direction]}`,
  )
  if (changed.length === 0) return endpoint
  return {
    ...endpoint,
    policy: { ...policy, ...Object.fromEntries(changed.map((direction) => [direction, []])) },
  }
}

/** The lists of a container share their external entries, so all its endpoints change together. */
function renewContainer(
  draft: Draft,
  id: string,
  change: (reader: Reader, endpoint: Endpoint) => Endpoint = withCurrentLists,
): void {
  const endpoint = draft.get('endpoint', id)
  if (endpoint === undefined) return
  const before = [endpoint, ...otherEndpointsOf(draft, endpoint)]
  const all = before.map((endpoint) => change(draft, endpoint))
  const changed = all.filter((endpoint) => !before.includes(endpoint))
  for (const endpoint of changed) draft.put('endpoint', endpoint)
  if (changed.length > 0) renewLists(draft, all)
}
