/**
 * Docker's IpamDriver calls. Each call is a store transaction, so an address is never allocated twice.
 * Releases always succeed.
 */

import { isAnySubnet, releaseAddress, releasePool, requestPool } from '../../topology/ipam.ts'
import { lowestFree } from '../../topology/lowest-address.ts'
import type { Pool } from '../../topology/model.ts'
import { cleanup, type Reader } from '../../topology/store/store.ts'
import { addressId } from '../../topology/validate/pool.ts'
import type { DriverContext } from '../context.ts'
import { DriverError } from '../error.ts'
import { clearAbandonedAddress, clearAbandonedEndpoints } from '../model/endpoint/abandoned.ts'
import { clearPools } from '../model/endpoint/reclaim.ts'
import { takeUnusedAddress } from '../model/endpoint/released.ts'
import { claimId, clearClaims, dropClaim, requestNamedPool } from '../model/network/attach.ts'
import { takenByHost } from '../model/network/subnet.ts'
import { readPoolName, readSpace } from '../model/options/options.ts'
import { readRequest, requests } from '../request.ts'
import type { Call } from './call.ts'

const addressType = 'RequestAddressType'
const gatewayType = 'com.docker.network.gateway'
const localSpace = 'midonet-local'
/** The address space in which Docker requests the subnets of Swarm networks. */
export const globalSpace = 'midonet-global'

/** Why a Swarm network has no `org.midonet.network`. */
export const swarmHasNoName =
  'midonet: a Swarm network already spans its hosts; remove org.midonet.network, or use -d midonet without a tag'

/** Returns whether an address space is one of this driver's. */
export function isStoreSpace(space: string | null | undefined): boolean {
  return space === localSpace || space === globalSpace
}

/** The handlers that need no store. */
export const plainIpamCalls: Readonly<Record<string, () => object>> = {
  // The store persists allocations, so a replay would request addresses that are already allocated.
  'IpamDriver.GetCapabilities': () => ({
    RequiresMACAddress: false,
    RequiresRequestReplay: false,
  }),
  'IpamDriver.GetDefaultAddressSpaces': () => ({
    LocalDefaultAddressSpace: localSpace,
    GlobalDefaultAddressSpace: globalSpace,
  }),
}

/** The handlers that need the store, by call name. */
export const ipamCalls: Readonly<Record<string, Call>> = {
  'IpamDriver.RequestPool': requestPoolCall,
  'IpamDriver.ReleasePool': releasePoolCall,
  'IpamDriver.RequestAddress': requestAddressCall,
  'IpamDriver.ReleaseAddress': releaseAddressCall,
}

async function requestPoolCall(context: DriverContext, body: unknown): Promise<object> {
  const request = readRequest('RequestPool', requests.requestPool, body)
  const { store, host } = context
  const name = readPoolName(request.Options)
  if (name !== undefined && request.AddressSpace === globalSpace)
    throw new DriverError('INVALID_OPTION', swarmHasNoName)
  // An automatically chosen subnet must not overlap the host's ranges or any network.
  const isChosen = isAnySubnet(request.Pool ?? '')
  const avoid = isChosen ? takenByHost(context.links).map(({ cidr }) => cidr) : []
  const { value } = await store.transact((draft) => {
    if (!isChosen) clearPools(draft, context, request.Pool ?? '')
    const networks = (isChosen ? draft.list('network') : []).flatMap(({ subnets, subnets6 }) =>
      [...subnets, ...subnets6].map(({ subnet }) => subnet),
    )
    const wanted = {
      space: readSpace(request.AddressSpace, request.Options),
      subnet: request.Pool || undefined,
      range: request.SubPool || undefined,
      v6: request.V6 ?? false,
      avoid: [...avoid, ...networks],
      host,
    }
    clearClaims(draft)
    const pool =
      name === undefined
        ? requestPool(draft, wanted)
        : requestNamedPool(draft, context, { ...wanted, name, isChosen })
    // The claim of an earlier request that Docker has abandoned must not name this network.
    if (name === undefined) dropClaim(draft, host, pool.id)
    context.recent.touch(pool.id)
    return pool
  })
  if (name !== undefined) context.recent.touch(claimId(host, value.id))
  return { PoolID: value.id, Pool: value.subnet, Data: {} }
}

async function releasePoolCall({ store, host }: DriverContext, body: unknown): Promise<object> {
  const { PoolID } = readRequest('ReleasePool', requests.poolRef, body)
  if (store.get('pool', PoolID) !== undefined)
    await store.transact((draft) => {
      dropClaim(draft, host, PoolID)
      // The removal has released this host's reference. The other hosts would lose one, and could not share the pool.
      if (draft.get('removedHost', host) !== undefined && !PoolID.startsWith(globalSpace)) return
      // A Swarm's addresses belong to whichever host was its leader.
      releasePool(draft, PoolID, PoolID.startsWith(globalSpace) ? undefined : host)
    }, cleanup)
  return {}
}

async function requestAddressCall(context: DriverContext, body: unknown): Promise<object> {
  const request = readRequest('RequestAddress', requests.requestAddress, body)
  await clearAbandonedEndpoints(context)
  const { value } = await context.store.transact((draft) => {
    const pool = draft.get('pool', request.PoolID)
    if (pool === undefined)
      throw new DriverError(
        'NOT_FOUND',
        `midonet: pool ${request.PoolID} is unknown; remove the network and create it again`,
      )
    if (request.Address) clearAbandonedAddress(draft, context, pool.id, request.Address)
    const address = takeUnusedAddress(draft, context, pool, {
      address: request.Address || undefined,
      gateway: request.Options[addressType] === gatewayType,
      host: context.host,
      lowest: mayReuse(draft, pool, context.host) ? lowestFree(context.store, pool) : undefined,
    })
    context.recent.touch(addressId(pool.id, address))
    return `${address}/${pool.subnet.split('/')[1]}`
  })
  return { Address: value, Data: {} }
}

/**
 * Returns whether a released address may be allocated again at once. Docker's IPAM does so outside a Swarm, which
 * keeps dynamic addresses away from the fixed addresses of stopped containers. However, a host that does not follow
 * the store would give the new container the location and the security groups of the previous one.
 */
function mayReuse(reader: Reader, { space }: Pool, host: string): boolean {
  if (space.startsWith(globalSpace)) return false
  return reader
    .list('host')
    .every(({ id }) => id === host || reader.get('hostAlive', id) !== undefined)
}

async function releaseAddressCall({ store, host }: DriverContext, body: unknown): Promise<object> {
  const { PoolID, Address } = readRequest('ReleaseAddress', requests.releaseAddress, body)
  await store.transact((draft) => {
    const pool = draft.get('pool', PoolID)
    // The Swarm leader allocates for all hosts, and each new leader requests all gateways again.
    const isOfSwarm = pool?.space.startsWith(globalSpace) === true
    const isGateway = draft.get('address', addressId(PoolID, Address))?.gateway === true
    if (isOfSwarm && isGateway && pool.references > 1) return
    releaseAddress(draft, PoolID, Address, host)
  }, cleanup)
  return {}
}
