/**
 * The merge of a single host's topology into a cluster. An object that both have, with the same id, is shared:
 *
 *   the host's endpoints, networks and uplinks   as on the host
 *   other configuration                          as in the cluster; a chain counts as one object with its rules
 *   security groups and policy peers             as in the cluster, with the host's members added
 *
 * The same steps run twice: on a draft that is discarded, to find all conflicts, and then in transactions. Each
 * step decides from what the cluster has at that time, so a merge can be repeated, and hosts can join concurrently.
 */

import { DriverError } from '../driver/error.ts'
import { deleteEndpoint } from '../driver/model/endpoint/endpoint.ts'
import { networksAround, putNames } from '../driver/model/policy/peers.ts'
import { listComplete, updateMembers } from '../topology/address-group.ts'
import { addressesOfEndpoint } from '../topology/endpoint.ts'
import type { Kind, Pool } from '../topology/model.ts'
import { directions } from '../topology/policy/entry.ts'
import { hostGroupId, internetChainId } from '../topology/policy/ids.ts'
import { staticAddressesOf, staticEntryMark, tunnelKeyMark } from '../topology/references.ts'
import { byName, networksOverlapping, referrers } from '../topology/referrers.ts'
import { Overlay } from '../topology/store/draft.ts'
import type { Draft, Entry, Reader, Store } from '../topology/store/store.ts'
import { exportedKinds, putEntry } from '../topology/store/transfer.ts'
import { encryptedZone, freeTunnelKey } from '../topology/tunnel.ts'
import { tunnelKeysLike } from '../topology/tunnel-key.ts'
import { conflictOf, listConflicts, poolConflicts, type Sides } from './merge-conflict.ts'
import { isPlaceholder, orderUnits, type Unit } from './merge-order.ts'

/** The bounds of one transaction, well below the request size that etcd accepts. Only a single unit may exceed them. */
const batchMax = { objects: 500, bytes: 256 * 1024 } as const

/**
 * Address groups are copied with complete lists. Shares of SNAT ports are granted again in the cluster, and only
 * the cluster decides which hosts are removed.
 */
const copiedKinds: readonly Kind[] = [
  ...exportedKinds.filter((kind) => kind !== 'removedHost'),
  'dockerName',
]

interface Plan extends Sides {
  readonly count: number
  readonly units: readonly Unit[]
  /** The ids of the host's endpoints and uplinks, from which the ids of their parts derive. */
  readonly owners: ReadonlySet<string>
}

/** Returns each reason why the host's topology cannot be merged into the cluster, with a remedy. It writes nothing. */
export async function findMergeConflicts(
  cluster: Store,
  own: Reader,
  hostId: string,
): Promise<readonly string[]> {
  return conflictsOf(await planOf(cluster, own, hostId))
}

/**
 * Writes the host's durable objects to the cluster, and returns their number.
 * @throws DriverError code `CONFLICT` before any write; TopologyError if the cluster gains a conflict meanwhile
 */
export async function mergeTopology(cluster: Store, own: Reader, hostId: string): Promise<number> {
  const plan = await planOf(cluster, own, hostId)
  const conflicts = conflictsOf(plan)
  if (conflicts.length > 0)
    throw new DriverError(
      'CONFLICT',
      ["this host's topology conflicts with the cluster's:", ...conflicts].join('\n  '),
    )
  // A step can also change a few objects of the cluster, so half of a transaction stays free.
  const objectsMax = Math.min(batchMax.objects, (cluster.changesMax ?? Infinity) / 2)
  for (const batch of batchesOf(plan.units, objectsMax))
    await cluster.transact((draft) => {
      for (const unit of batch) writeUnit(draft, plan, unit)
    })
  return plan.count
}

async function planOf(cluster: Store, live: Reader, hostId: string): Promise<Plan> {
  // An empty transaction waits until the replica is current.
  await cluster.check(() => {})
  // The host's topology may change between the batches, so they are taken from a copy.
  const entries = copiedKinds.flatMap((kind) =>
    // TypeScript cannot relate the value's type to the kind.
    listComplete(live, kind).map((value) => ({ kind, id: value.id, value }) as Entry),
  )
  const own = draftOn({ get: () => undefined, list: () => [], holders: () => [] })
  for (const entry of entries) putEntry(own, entry)
  const owners = (['endpoint', 'uplink'] as const).flatMap((kind) =>
    referrers(own, kind, 'host', hostId).map(({ id }) => id),
  )
  // Names come last, because storing them fills the peer groups.
  const names = entries.filter(({ kind }) => kind === 'dockerName')
  // The host's address inside WireGuard may be taken in the cluster. Its agent then chooses another one.
  const isInner = (entry: Entry) =>
    entry.kind === 'zoneMember' && entry.value.zone === encryptedZone
  const others = entries.filter((entry) => entry.kind !== 'dockerName' && !isInner(entry))
  const units = [
    ...orderUnits(others, cluster.changesMax ?? Infinity),
    ...[...names, ...namesAround(cluster, own)].map((entry) => [entry]),
  ]
  return { cluster, own, hostId, count: entries.length, units, owners: new Set(owners) }
}

/** Returns the names of the cluster's containers that the host's policies can name. They join its peer groups. */
function namesAround(cluster: Reader, own: Reader): readonly Entry[] {
  const networks = own.list('network').flatMap((network) => networksAround(cluster, network))
  return [...new Set(networks.map(({ id }) => id))]
    .flatMap((id) => referrers(cluster, 'endpoint', 'network', id))
    .flatMap(({ id }) => (own.get('endpoint', id) ? [] : (cluster.get('dockerName', id) ?? [])))
    .map((value) => ({ kind: 'dockerName', id: value.id, value }))
}

function draftOn(base: Reader): Overlay {
  return new Overlay({
    get: (kind, id) => base.get(kind, id),
    list: (kind) => base.list(kind),
    holders: (mark) => base.holders(mark),
    recordsWith: () => [],
  })
}

function conflictsOf(plan: Plan): readonly string[] {
  const conflicts = new Set([...poolConflicts(plan), ...listConflicts(plan)])
  const outcome = draftOn(plan.cluster)
  for (const unit of plan.units) {
    const draft = new Overlay(outcome)
    writeUnit(draft, plan, unit)
    const changes = draft.changes()
    for (const change of changes) {
      const conflict = change.kind === 'pool' ? undefined : conflictOf(plan, change, draft)
      if (conflict !== undefined) conflicts.add(conflict)
    }
    // A rejected object is kept, so that the objects that refer to it cause no further conflicts.
    outcome.absorb(changes)
  }
  return [...conflicts]
}

function* batchesOf(units: readonly Unit[], objectsMax: number): Generator<readonly Unit[]> {
  let batch = { units: [] as Unit[], objects: 0, bytes: 0 }
  for (const unit of units) {
    const bytes = JSON.stringify(unit).length
    const isFull = batch.objects + unit.length > objectsMax || batch.bytes + bytes > batchMax.bytes
    if (isFull && batch.objects > 0) {
      yield batch.units
      batch = { units: [], objects: 0, bytes: 0 }
    }
    batch.units.push(unit)
    batch.objects += unit.length
    batch.bytes += bytes
  }
  if (batch.objects > 0) yield batch.units
}

function writeUnit(draft: Draft, plan: Plan, unit: Unit): void {
  // All decisions precede the first write, because a rule follows the decision for its chain.
  const decided = unit.map((entry) => ({ entry, isWritten: takesPrecedence(draft, plan, entry) }))
  for (const { entry, isWritten } of decided) if (isWritten) deleteSuperseded(draft, plan, entry)
  for (const { entry, isWritten } of decided) {
    if (isWritten) write(draft, entry)
    complete(draft, plan, entry)
  }
}

/** Returns whether the host's version of an object is written. */
function takesPrecedence(draft: Draft, plan: Plan, entry: Entry): boolean {
  const { kind, id } = entry
  if (kind === 'rule' || kind === 'chain') {
    const chain = draft.get('chain', kind === 'rule' ? entry.value.chain : id)
    return chain === undefined || isPlaceholder(chain) || isPartOfHost(plan, chain.id)
  }
  // The container of another host may have been removed since the plan was made.
  if (kind === 'dockerName' && plan.own.get(kind, id) === undefined) return false
  const existing = draft.get(kind, id)
  if (existing === undefined) return true
  if (kind === 'host') return id === plan.hostId
  return 'host' in existing ? existing.host === plan.hostId : isPartOfHost(plan, id)
}

function isPartOfHost({ owners, hostId }: Plan, id: string): boolean {
  return (
    id.split(/[-:]/).some((part) => owners.has(part)) ||
    id === hostGroupId(hostId) ||
    directions.some((direction) => id === internetChainId(hostId, direction))
  )
}

/** Deletes what an interrupted merge has written and the host has since replaced. */
function deleteSuperseded(draft: Draft, { own, hostId }: Plan, entry: Entry): void {
  if (entry.kind === 'chain')
    for (const rule of referrers(draft, 'rule', 'chain', entry.id))
      if (rule.chain === entry.id && own.get('rule', rule.id)?.position !== rule.position)
        draft.delete('rule', rule.id)
  if (entry.kind !== 'port' || entry.value.kind !== 'bridge') return
  for (const address of staticAddressesOf(entry.value))
    for (const { id } of [...draft.holders(staticEntryMark(entry.value.bridge, address))])
      if (draft.get('endpoint', id)?.host === hostId && own.get('endpoint', id) === undefined)
        deleteEndpoint(draft, id)
}

function write(draft: Draft, entry: Entry): void {
  if (entry.kind === 'dockerName') putNames(draft, entry.value)
  else if (entry.kind === 'binding') draft.put('binding', withFreeKey(draft, entry.value))
  else if (entry.kind === 'vtepPort') draft.put('vtepPort', withFreeKey(draft, entry.value))
  else putEntry(draft, entry)
}

function withFreeKey<T extends { id: string; tunnelKey?: number | undefined }>(
  draft: Draft,
  value: T,
): T {
  const { id, tunnelKey } = value
  if (tunnelKey === undefined) return value
  const isTaken = [tunnelKey, ...tunnelKeysLike(tunnelKey)].some((key) =>
    [...draft.holders(tunnelKeyMark(key))].some((holder) => holder.id !== id),
  )
  if (!isTaken) return value
  const earlier = (draft.get('binding', id) ?? draft.get('vtepPort', id))?.tunnelKey
  return { ...value, tunnelKey: earlier ?? freeTunnelKey(draft, id) }
}

/** Updates the shared objects that list or count the objects of all hosts. */
function complete(draft: Draft, plan: Plan, entry: Entry): void {
  if (entry.kind === 'pool') countReferences(draft, plan.own, entry.value)
  else if (entry.kind === 'dockerName') {
    const names = draft.get('dockerName', entry.id)
    if (names !== undefined) putNames(draft, names)
  } else if (entry.kind === 'endpoint') {
    for (const name of entry.value.securityGroups ?? []) {
      const group = byName(draft, 'addressGroup', name)
      if (group) updateMembers(draft, group, { come: addressesOfEndpoint(entry.value), gone: [] })
    }
  }
}

/** Each network holds one reference. An excess is harmless, because the reconciler deletes an unused pool. */
function countReferences(draft: Draft, own: Reader, { id, subnet }: Pool): void {
  const pool = draft.get('pool', id)
  const users = [draft, own]
    .flatMap((reader) => networksOverlapping(reader, subnet))
    .filter((network) =>
      [...network.subnets, ...network.subnets6].some((each) => each.subnet === subnet),
    )
  const references = new Set(users.map((network) => network.id)).size
  if (pool !== undefined && pool.references < references) draft.put('pool', { ...pool, references })
}
