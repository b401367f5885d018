/**
 * Removal of a host from the topology.
 *
 *   removedHost ─▶ uplinks ─▶ endpoints ─▶ networks ─▶ addresses ─▶ bindings and the rest ─▶ host
 *
 * The `removedHost` object comes first, so that the host's agent stops writing. Each later transaction deletes a
 * bounded part of what remains, so an interrupted removal can be repeated. Ports and devices that users have
 * created stay, and lose only their bindings.
 */
import { ApiError } from '../../api/error.ts'
import { removeAttachment, removeNetwork } from '../../driver/cni/network.ts'
import { globalSpace } from '../../driver/plugin/ipam-driver.ts'
import { StoreError } from '../../topology/error.ts'
import { deletePool, releaseAddress } from '../../topology/ipam.ts'
import type { Kind, Network, Pool } from '../../topology/model.ts'
import { referenceMark } from '../../topology/references.ts'
import { networksOverlapping, poolsOverlapping, referrers } from '../../topology/referrers.ts'
import { releaseDevice } from '../../topology/release.ts'
import { isEphemeral } from '../../topology/schema/host.ts'
import { isOfServicePort } from '../../topology/service-port.ts'
import type { Draft, Reader, Store } from '../../topology/store/store.ts'
import { removeUplink } from '../../topology/uplink.ts'

/** The number of objects that one transaction deletes, each with the objects that were generated for it. */
const batchMax = 32

/** The outcome of a removal. The counts include only what this call has deleted. */
export interface HostRemoval {
  readonly id: string
  readonly name: string
  readonly endpoints: number
  readonly networks: number
}

interface RemovalOptions {
  readonly force?: boolean
  /** Runs when the removal is certain, before the host's objects are deleted. */
  readonly onMarked?: () => Promise<void>
}

/** The deletion of one object. */
interface Step {
  readonly kind: Kind
  readonly run: (draft: Draft) => void
}

/**
 * Removes a host and everything that belongs to it.
 * @throws ApiError NOT_FOUND, or CONFLICT if its agent is running and `force` is not set; StoreError
 */
export async function removeHost(
  store: Store,
  hostId: string,
  { force = false, onMarked }: RemovalOptions = {},
): Promise<HostRemoval> {
  const { value: name } = await store.transact((draft) => markRemoved(draft, hostId, force))
  await onMarked?.()
  const removal = { id: hostId, name, endpoints: 0, networks: 0 }
  for (let size = batchMax; ; ) {
    try {
      const { value: kinds } = await store.transact((draft) => deleteSome(draft, hostId, size))
      if (kinds.length === 0) return removal
      removal.endpoints += kinds.filter((kind) => kind === 'endpoint').length
      removal.networks += kinds.filter((kind) => kind === 'network').length
    } catch (error) {
      if (!(error instanceof StoreError) || error.code !== 'TOO_LARGE' || size === 1) throw error
      size >>= 1
    }
  }
}

/** Stores the `removedHost` object, and returns the host's name. */
function markRemoved(draft: Draft, id: string, force: boolean): string {
  const earlier = draft.get('removedHost', id)
  if (earlier !== undefined) return earlier.name
  const name = draft.get('host', id)?.name
  if (name === undefined)
    throw new ApiError('NOT_FOUND', `no host has the id ${id}; see midonet host list`)
  if (!force && draft.get('hostAlive', id) !== undefined)
    throw new ApiError(
      'CONFLICT',
      `the agent of host ${name} is running; stop it first, or use --force to disconnect its containers`,
    )
  draft.put('removedHost', { id, name, time: new Date().toISOString() })
  return name
}

/** Runs the next steps, and returns their kinds. */
function deleteSome(draft: Draft, host: string, size: number): readonly Kind[] {
  // The host may have been admitted again in the meantime.
  if (draft.get('removedHost', host) === undefined) return []
  for (const stage of stages) {
    const steps = stage(draft, host).slice(0, size)
    for (const { run } of steps) run(draft)
    if (steps.length > 0) return steps.map(({ kind }) => kind)
  }
  return []
}

/** Each stage lists its remaining steps. */
const stages: readonly ((reader: Reader, host: string) => readonly Step[])[] = [
  (reader, host) =>
    referrers(reader, 'uplink', 'host', host).map(({ id }) => ({
      kind: 'uplink',
      run: (draft) => removeUplink(draft, id),
    })),
  (reader, host) =>
    referrers(reader, 'endpoint', 'host', host).map(({ id }) => ({
      kind: 'endpoint',
      run: (draft) => removeAttachment(draft, id),
    })),
  (reader, host) =>
    reader
      .list('network')
      .filter((network) => network.host === host)
      .map((network) => ({ kind: 'network', run: (draft) => dropNetwork(draft, network) })),
  (reader, host) =>
    reader
      .list('address')
      // Swarm's leader requests addresses for the tasks of all hosts.
      .filter((address) => address.host === host && !address.pool.startsWith(globalSpace))
      .map(({ pool, address }) => ({
        kind: 'address',
        run: (draft) => dropAddress(draft, pool, address, host),
      })),
  (reader, host) =>
    (['dockerName', 'natShare', 'poolClaim'] as const).flatMap((kind) =>
      reader
        .list(kind)
        .flatMap((object) => (object.host === host ? deletion(kind, object.id) : [])),
    ),
  (reader, host) =>
    [...reader.holders(referenceMark('host', host))].flatMap(({ kind, id }) => {
      if (isEphemeral(kind)) return []
      return kind === 'binding' && isOfServicePort(id) ? servicePort(id) : deletion(kind, id)
    }),
  (reader, host) => (reader.get('host', host) === undefined ? [] : [deletion('host', host)]),
  // A running agent would restore these objects while the host exists.
  (reader, host) =>
    [...reader.holders(referenceMark('host', host))].map(({ kind, id }) => deletion(kind, id)),
]

function deletion(kind: Kind, id: string): Step {
  return { kind, run: (draft) => draft.delete(kind, id) }
}

/** Deletes the port of one of the agent's proxies, and its bridge. */
function servicePort(id: string): Step {
  return {
    kind: 'port',
    run: (draft) => {
      for (const kind of ['port', 'bridge'] as const) releaseDevice(draft, { kind, id })
    },
  }
}

/** Deletes a network, and releases the references to pools that its engine will never release. */
function dropNetwork(draft: Draft, network: Network): void {
  removeNetwork(draft, network.id)
  if (network.cni !== undefined) return
  for (const { subnet } of [...network.subnets, ...network.subnets6]) {
    const pools = poolsOverlapping(draft, subnet).filter((pool) => !pool.id.startsWith(globalSpace))
    // A network does not record its pool. A count that stays too high is harmless, because the reconciler
    // deletes unused pools.
    const [pool] = pools
    if (pool === undefined || pools.length > 1 || pool.subnet !== subnet) continue
    const references = Math.max(pool.references - 1, usersOf(draft, pool, network.host), 1)
    draft.put('pool', { ...pool, references })
  }
}

/** Releases an address, and deletes its pool if nothing else uses that. A shared gateway passes to another host. */
function dropAddress(draft: Draft, poolId: string, address: string, host: string): void {
  releaseAddress(draft, poolId, address, host)
  const pool = draft.get('pool', poolId)
  if (pool === undefined || draft.isClaimed(referenceMark('pool', poolId))) return
  if (pool.references === 1 && usersOf(draft, pool, host) === 0) deletePool(draft, poolId)
}

/** Returns a lower bound for the references that other hosts have to a pool. */
function usersOf(reader: Reader, { id, subnet }: Pool, host: string | undefined): number {
  const users = [
    ...networksOverlapping(reader, subnet),
    ...referrers(reader, 'address', 'pool', id),
  ]
  return new Set(users.flatMap((user) => (user.host === host ? [] : [user.host]))).size
}
