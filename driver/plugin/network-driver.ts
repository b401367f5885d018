/**
 * Docker's NetworkDriver calls. A call may be repeated, arrive in any order, or name an unknown id. Cleanup
 * calls (Leave, Delete…, Revoke…) always succeed, because Docker neither shows their errors nor retries them.
 */

import { formatCidr, formatIpv6, networkOf, parseCidr, parseMac } from '../../packet/address.ts'
import { parseCidr6 } from '../../packet/address6.ts'
import type { Endpoint } from '../../topology/model.ts'
import { networkNameKey } from '../../topology/named-network.ts'
import { referrers } from '../../topology/referrers.ts'
import { cleanup, type Draft } from '../../topology/store/store.ts'
import { errorMessage } from '../../values/error.ts'
import { type DriverContext, limits } from '../context.ts'
import { DriverError } from '../error.ts'
import {
  bindEndpoint,
  createEndpoint,
  deleteEndpoint,
  dropAddress6,
  type EndpointPlan,
  holderOf,
  isAllocatedHere,
  macOfPlan,
} from '../model/endpoint/endpoint.ts'
import { linkOf, peerOf } from '../model/endpoint/link-names.ts'
import { clearSubnets, isStale } from '../model/endpoint/reclaim.ts'
import { resolveName } from '../model/network/attach.ts'
import { withHostAccess } from '../model/network/host-access.ts'
import {
  createNetwork,
  deleteNetwork,
  type NetworkPlan,
  releaseEndpoint,
} from '../model/network/network.ts'
import { checkSourceAddresses } from '../model/network/source-address.ts'
import { takenByHost } from '../model/network/subnet.ts'
import { checkEncrypted, checkInterfaceName } from '../model/options/docker-option.ts'
import {
  checkUserOptions,
  readDnsServers,
  readEndpointOptions,
  readNetworkOptions,
  userOptionsOf,
} from '../model/options/options.ts'
import { startsWithProxy } from '../model/policy/dns.ts'
import { hostAddressesOf } from '../model/policy/host-peers.ts'
import { type NetworkRequest, readRequest, requests } from '../request.ts'
import type { Call, CallContext } from './call.ts'
import { isStoreSpace, swarmHasNoName } from './ipam-driver.ts'
import { createPair, joinCall, leaveCall, removeLinks, removeLinksLater } from './join.ts'
import { describePorts, rememberExposedPorts } from './port-info.ts'
import { publishCall, revokeCall } from './ports.ts'

/** The handlers by call name. */
export const networkCalls: Readonly<Record<string, Call>> = {
  'NetworkDriver.CreateNetwork': createNetworkCall,
  'NetworkDriver.DeleteNetwork': deleteNetworkCall,
  'NetworkDriver.CreateEndpoint': createEndpointCall,
  'NetworkDriver.DeleteEndpoint': deleteEndpointCall,
  'NetworkDriver.Join': joinCall,
  'NetworkDriver.Leave': leaveCall,
  'NetworkDriver.ProgramExternalConnectivity': publishCall,
  'NetworkDriver.RevokeExternalConnectivity': revokeCall,
  'NetworkDriver.AllocateNetwork': () => {
    throw new DriverError(
      'INVALID_REQUEST',
      "midonet: this driver name supports only local networks; in Swarm, use the managed plugin's name with its tag",
    )
  },
  'NetworkDriver.FreeNetwork': () => ({}),
}

/** Calls that never fail, because an error would stop a container's start (EndpointOperInfo) or be ignored. */
export const lenientNetworkCalls: Readonly<Record<string, Call>> = {
  'NetworkDriver.EndpointOperInfo': operInfoCall,
  'NetworkDriver.DiscoverNew': () => ({}),
  'NetworkDriver.DiscoverDelete': () => ({}),
}

/** Handles CreateNetwork for a local network. */
export async function createNetworkCall(context: DriverContext, body: unknown): Promise<object> {
  const request = readRequest('CreateNetwork', requests.createNetwork, body)
  const plan = { ...planOf(context, request), hostId: context.host }
  const pools = [...request.IPv4Data, ...request.IPv6Data]
  const hasStoreIpam = pools.some(({ AddressSpace }) => isStoreSpace(AddressSpace))
  checkNew(context, request, plan)
  context.recent.touch(plan.id)
  await context.locks.take(plan.id, async () => {
    const { value } = await context.store.transact((draft) => {
      const links = clearSubnets(draft, context.pending, plan)
      const named = resolveName(draft, context, plan, hasStoreIpam)
      // An inherited option can rule out an option of this host.
      if (named !== plan) checkNew(context, request, named)
      createNetwork(draft, withHostAccess(named, userOptionsOf(request.Options)))
      return links
    })
    removeLinks(context, value)
  })
  return {}
}

/** Validates the options of a new network. Docker may repeat the call for an existing network. @throws DriverError */
export function checkNew(
  { store, links, host }: DriverContext,
  { NetworkID, Options }: NetworkRequest,
  plan: NetworkPlan,
): void {
  if (store.get('network', NetworkID) !== undefined) return
  checkUserOptions(Options, plan.options)
  if (plan.swarm === true && networkNameKey in plan.options.given)
    throw new DriverError('INVALID_OPTION', swarmHasNoName)
  checkEncrypted(store, host, userOptionsOf(Options))
  checkSourceAddresses(store, links, plan)
  if (Options['com.docker.network.enable_ipv4'] === false && plan.subnets6.length === 0)
    throw new DriverError(
      'INVALID_OPTION',
      'midonet: IPv4 or IPv6 must be enabled; add --ipv6, or remove --ipv4=false',
    )
}

/** Converts a CreateNetwork request to a plan. @throws DriverError if the request is invalid */
export function planOf(
  { links }: Pick<DriverContext, 'links'>,
  request: NetworkRequest,
): NetworkPlan {
  return {
    id: request.NetworkID,
    options: readNetworkOptions(request.Options),
    subnets: request.IPv4Data.flatMap(readSubnet),
    subnets6: request.IPv6Data.map(({ Pool, Gateway }) => ({
      subnet: Pool,
      ...(Gateway ? { gateway: Gateway } : {}),
    })),
    host: takenByHost(links),
    newId: () => crypto.randomUUID(),
  }
}

function readSubnet({ Pool, Gateway }: { Pool: string; Gateway?: string | null | undefined }) {
  // IPAM driver null: the network has no addresses.
  if (Pool === '0.0.0.0/0') return []
  const pool = parseCidr(Pool)
  if (pool === undefined || networkOf(pool) !== pool.address)
    throw new DriverError('INVALID_REQUEST', `CreateNetwork: ${Pool} is not an IPv4 subnet`)
  if (!Gateway) return [{ subnet: formatCidr(pool) }]
  const gateway = parseCidr(Gateway)
  if (gateway === undefined || gateway.prefixLength !== pool.prefixLength)
    throw new DriverError(
      'INVALID_REQUEST',
      `CreateNetwork: ${Gateway} is not a valid gateway for ${Pool}`,
    )
  return [{ subnet: formatCidr(pool), gateway: formatCidr(gateway) }]
}

/** Handles DeleteNetwork for a local network. */
export async function deleteNetworkCall(context: DriverContext, body: unknown): Promise<object> {
  const { NetworkID } = readRequest('DeleteNetwork', requests.networkRef, body)
  await context.locks.take(NetworkID, async () => {
    if (context.store.get('network', NetworkID) === undefined) return
    const { value } = await context.store.transact(
      (draft) => deleteNetwork(draft, NetworkID),
      cleanup,
    )
    removeLinks(context, value)
  })
  return {}
}

async function createEndpointCall(context: CallContext, body: unknown): Promise<object> {
  const request = readRequest('CreateEndpoint', requests.createEndpoint, body)
  const options = readEndpointOptions(request.Options)
  checkInterfaceName(request.Options, context.records.release?.version)
  const given = request.Interface?.MacAddress || undefined
  const address6 = readAddress6(request.Interface?.AddressIPv6)
  const servers = readDnsServers(request.Options)
  const plan = {
    id: request.EndpointID,
    network: request.NetworkID,
    host: context.host,
    address: readAddress(request.Interface?.Address),
    address6,
    mac: readMac(given),
    fixedMacs: context.records.fixedMacs,
    ...options,
    defaultEgress: context.defaultEgress,
    usesDnsProxy: startsWithProxy(servers, address6 !== undefined),
    hostAddresses: hostAddressesOf(context.links),
  }
  context.recent.touch(plan.id)
  const endpoint = await context.locks.take(plan.id, () => addEndpoint(context, plan))
  context.examiner.noteOptions(endpoint.id, request.Options)
  context.engineDns.given.emit({ endpoint: endpoint.id, servers })
  rememberExposedPorts(context, endpoint, request.Options)
  // Docker rejects a response that repeats a value from its request.
  return { Interface: given === undefined ? { MacAddress: endpoint.mac } : {} }
}

/** Stores an endpoint. A new endpoint also gets its veth pair and its binding, which saves Join a turn to commit. */
async function addEndpoint(context: DriverContext, plan: EndpointPlan): Promise<Endpoint> {
  const { store } = context
  const isNew = store.get('endpoint', plan.id) === undefined
  const network = isNew ? store.get('network', plan.network) : undefined
  const link = linkOf(store, plan)
  for (const name of [link, peerOf(link)]) context.recent.touch(name)
  if (network !== undefined) createPair(context.links, link, macOfPlan(plan), network)
  try {
    const { value } = await store.transact((draft) => {
      const stale = clearHolders(draft, context, plan)
      const created = createEndpoint(draft, plan)
      if (network !== undefined) bindEndpoint(draft, created, link, undefined)
      return { endpoint: created, ...stale }
    })
    removeLinks(context, value.links)
    for (const what of value.repairs) context.report(`${what}: Docker reassigned the address`)
    return value.endpoint
  } catch (error) {
    if (network !== undefined) removeLinks(context, [link])
    throw error
  }
}

/**
 * Removes a new endpoint's addresses from stale endpoints on this host, or on any host for a Swarm network.
 * Docker reuses an address only after it has dropped the previous endpoint, but a killed Docker skips the
 * cleanup calls. Docker also reuses the IPv6 address of a running container in which a setting disables IPv6.
 * That container keeps its IPv4 address. Docker does not track a fixed MAC address, so its holder must prove stale.
 */
function clearHolders(draft: Draft, context: DriverContext, plan: EndpointPlan) {
  const links: string[] = []
  const repairs: string[] = []
  for (const address of [plan.address, plan.address6, plan.mac]) {
    const holder =
      address === plan.mac
        ? staleMacHolder(draft, context, plan)
        : staleHolder(draft, context.host, plan, address)
    if (holder === undefined) continue
    const what = `endpoint ${holder.id.slice(0, 12)}`
    if (address === holder.address6 && holder.address !== undefined) {
      dropAddress6(draft, holder)
      repairs.push(`${what} no longer has ${address}`)
    } else {
      links.push(...deleteEndpoint(draft, holder.id))
      repairs.push(`${what}, which held ${address}, was removed`)
    }
  }
  return { links, repairs }
}

function staleHolder(
  draft: Draft,
  host: string,
  plan: EndpointPlan,
  address: string | undefined,
): Endpoint | undefined {
  const network = draft.get('network', plan.network)
  if (address === undefined || network === undefined) return undefined
  const holder = holderOf(draft, network, address)
  if (holder === undefined || holder.id === plan.id) return undefined
  // Swarm allocates addresses for all hosts, and the previous holder may be on a failed host.
  return holder.host === host || network.swarm === true ? holder : undefined
}

function staleMacHolder(
  draft: Draft,
  context: DriverContext,
  { id, network, mac }: EndpointPlan,
): Endpoint | undefined {
  const holders = mac === undefined ? [] : referrers(draft, 'endpoint', 'network', network)
  return holders.find(
    (holder) =>
      holder.mac === mac &&
      holder.id !== id &&
      holder.host === context.host &&
      isStale(context, holder),
  )
}

function readAddress(text: string | null | undefined): string | undefined {
  if (!text) return undefined
  const cidr = parseCidr(text)
  if (cidr !== undefined) return formatCidr(cidr)
  throw new DriverError('INVALID_REQUEST', `CreateEndpoint: ${text} is not an IPv4 address`)
}

function readAddress6(text: string | null | undefined): string | undefined {
  if (!text) return undefined
  const cidr = parseCidr6(text)
  if (cidr !== undefined) return `${formatIpv6(cidr.address)}/${cidr.prefixLength}`
  throw new DriverError('INVALID_REQUEST', `CreateEndpoint: ${text} is not an IPv6 address`)
}

function readMac(text: string | undefined): string | undefined {
  if (text === undefined || parseMac(text) !== undefined) return text?.toLowerCase()
  throw new DriverError('INVALID_REQUEST', `CreateEndpoint: ${text} is not a MAC address`)
}

async function deleteEndpointCall(context: DriverContext, body: unknown): Promise<object> {
  const { EndpointID } = readRequest('DeleteEndpoint', requests.endpointRef, body)
  const { store, warn } = context
  const endpoint = store.get('endpoint', EndpointID)
  // Docker sends ReleaseAddress only after this response. That call then waits for the commit of both.
  const isDeferred = endpoint !== undefined && isAllocatedHere(store, endpoint)
  const queued = await context.locks.take(EndpointID, async () => {
    if (store.get('endpoint', EndpointID) === undefined) return undefined
    const deletion = store
      .transact((draft) => releaseEndpoint(draft, EndpointID), {
        ...cleanup,
        deferMs: isDeferred ? limits.nextCallMs : undefined,
      })
      .then(({ value }) => void removeLinksLater(context, EndpointID, value))
    if (!isDeferred) await deletion
    return { deletion }
  })
  queued?.deletion.catch((error) =>
    warn(
      `endpoint ${EndpointID.slice(0, 12)} stays until the next cleanup: ${errorMessage(error)}`,
    ),
  )
  return {}
}

function operInfoCall(context: DriverContext, body: unknown): object {
  const { store } = context
  const { EndpointID } = readRequest('EndpointOperInfo', requests.endpointRef, body)
  const endpoint = store.get('endpoint', EndpointID)
  if (endpoint === undefined) return { Value: {} }
  const network = store.get('network', endpoint.network)
  return {
    Value: {
      ...describePorts(context, endpoint),
      'org.midonet.port': endpoint.id,
      'org.midonet.bridge': network?.bridge ?? '',
      'org.midonet.router': network?.router ?? '',
      'org.midonet.interface': endpoint.interface ?? '',
      'org.midonet.mac': endpoint.mac,
    },
  }
}
