/**
 * The Join and Leave calls, which attach a container to an endpoint through a veth pair and detach it.
 *
 * Hosts take turns to commit, so both calls normally leave the binding alone: CreateEndpoint has already bound
 * the port, and the unbinding waits for the commit of DeleteEndpoint.
 */

import { LinkError, type Links } from '../../datapath/link.ts'
import { unfilteredLabel } from '../../names/option-names.ts'
import { hostCidr } from '../../topology/cidr.ts'
import type { Endpoint, Network } from '../../topology/model.ts'
import { otherEndpointsOf } from '../../topology/policy/in-force.ts'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import { atStrictest } from '../../topology/policy/stored.ts'
import { cleanup } from '../../topology/store/store.ts'
import { errorMessage } from '../../values/error.ts'
import { admitMember, joinPool, type Membership } from '../balance/join.ts'
import { addsFilters, applyDecision, decide, isApplied, repairOf } from '../container/decide.ts'
import { BypassError, checkInterfaces } from '../container/exposure.ts'
import type { Decision } from '../container/filters.ts'
import type { Owner, Unknown } from '../container/identify.ts'
import { putNameScope } from '../container/name-scopes.ts'
import { type DriverContext, limits, settle } from '../context.ts'
import { putKnownNames } from '../dns/registry.ts'
import { DriverError } from '../error.ts'
import {
  bindEndpoint,
  requireEndpoint,
  requireNetwork,
  unbindEndpoint,
} from '../model/endpoint/endpoint.ts'
import { linkOf, peerOf } from '../model/endpoint/link-names.ts'
import { hold } from '../model/endpoint/refilter.ts'
import { gatewaysFor, siblingRoutes } from '../model/network/network.ts'
import { interfaceNameKey, interfacePrefixOf } from '../model/options/docker-option.ts'
import { needsDnsProxy, startsWithProxy } from '../model/policy/dns.ts'
import { checkOwnList } from '../model/policy/effective.ts'
import { isHeld } from '../model/policy/hold.ts'
import { readPolicy } from '../model/policy/options.ts'
import { checkProxyUse } from '../model/policy/proxy-use.ts'
import { leaveEndpoint } from '../model/ports/port-handover.ts'
import { readRequest, requests } from '../request.ts'
import type { CallContext } from './call.ts'

/** The filters of a joining endpoint: those that CreateEndpoint has given it, a hold, or those of its container. */
type JoinFilters = 'unchanged' | 'hold' | Decision

type JoinRoutes = { readonly StaticRoutes?: readonly object[] }

/** Handles Join: applies the container's filters, waits for the datapath, and returns the container's end. */
export async function joinCall(context: CallContext, body: unknown): Promise<object> {
  const request = readRequest('Join', requests.join, body)
  const { store, identifier, engineDns, nameSync } = context
  const id = request.EndpointID
  const sandbox = request.SandboxKey || undefined
  touchEndpoint(context, id)
  return context.locks.take(id, async () => {
    // An endpoint may join again. An empty transaction commits the unbinding that its Leave has deferred.
    if (store.get('endpoint', id)?.sandbox !== undefined) await store.transact(() => {})
    const owner = await identifier.identify(requireEndpoint(store, request.NetworkID, id))
    const network = requireNetwork(store, request.NetworkID)
    if (owner.container !== undefined) await admit(context, owner)
    await engineDns.prepareCheck(network, owner.container)
    const endpoint = withOmittedProxy(
      context,
      requireEndpoint(store, network.id, id),
      network,
      owner,
    )
    const filters = chooseFilters(context, { ...endpoint, sandbox }, network, owner)
    const others = owner.container ? decideOthers(context, { ...endpoint, sandbox }, owner) : []
    const link = linkOf(store, endpoint)
    const membership = await admitMember(context, endpoint, owner)
    await attach(context, { endpoint, network, link, sandbox, others, membership }, filters)
    if (owner.container !== undefined) {
      const repair = typeof filters === 'string' ? undefined : repairOf(owner, filters)
      if (repair !== undefined) context.report(repair)
      await nameSync.prepareNames(network, owner.container, id)
    }
    const routes = proxyRoutes(context, { ...endpoint, sandbox }, network, owner)
    const names = { SrcName: peerOf(link), ...namesInside(context, id, network, owner) }
    const response: JoinRoutes = { ...joinResponse(context, endpoint, network, names), ...routes }
    const toVips = context.vipRoutes.join({ ...endpoint, sandbox }, owner.container)
    if (toVips.length === 0) return response
    return { ...response, StaticRoutes: [...(response.StaticRoutes ?? []), ...toVips] }
  })
}

/** Rejects a container that has an interface on which its policy cannot apply. @throws DriverError */
async function admit(context: CallContext, owner: Owner): Promise<void> {
  try {
    checkInterfaces(owner.exposure)
  } catch (error) {
    if (!(error instanceof BypassError) || !owner.isUncertain) throw error
    throw new DriverError('NOT_READY', error.message, { cause: error })
  }
  await context.checkTask(owner)
}

/** Docker omits the DNS servers from CreateEndpoint if another driver has already published the container's ports. */
function withOmittedProxy(
  { engineDns }: CallContext,
  endpoint: Endpoint,
  network: Network,
  owner: Owner | Unknown,
): Endpoint {
  if (endpoint.usesDnsProxy || network.internal || owner.container === undefined) return endpoint
  if (owner.exposure.interfaces.every(({ driver }) => driver === 'midonet')) return endpoint
  const servers = engineDns.serversOf(owner.container)
  if (!startsWithProxy(servers, endpoint.address6 !== undefined)) return endpoint
  engineDns.given.emit({ endpoint: endpoint.id, servers })
  return { ...endpoint, usesDnsProxy: true }
}

/** Returns the container's other endpoints that get a list from the joining one. @throws DriverError */
function decideOthers(context: CallContext, joining: Endpoint, owner: Owner): Joining['others'] {
  const { store, identifier } = context
  if (owner.exposure.restricted.length === 0) return []
  return otherEndpointsOf(store, joining).flatMap((endpoint) => {
    const name = owner.exposure.interfaces.find(({ id }) => id === endpoint.network)?.network
    const other = name === undefined ? undefined : identifier.ownerOf(endpoint, name, owner)
    const options = other?.options
    if (other === undefined || options === undefined || isHeld(store, endpoint.id)) return []
    const network = requireNetwork(store, endpoint.network)
    const decision = decide(
      context,
      { endpoint, isRunning: true },
      { ...other, options },
      (planned) => {
        if (joining.usesDnsProxy !== true) checkProxyUse(store, planned, network, owner.container)
      },
    )
    return decision.inherits && !isApplied(store, endpoint, decision)
      ? { id: endpoint.id, decision }
      : []
  })
}

/** @throws DriverError if the container must not start */
function chooseFilters(
  context: CallContext,
  endpoint: Endpoint,
  network: Network,
  owner: Owner | Unknown,
): JoinFilters {
  const { store, engineDns } = context
  const { options } = owner
  const checkDns = (planned: Endpoint) => {
    checkProxyUse(store, planned, network, owner.container)
    engineDns.checkInternal(atStrictest(planned), network, owner.container)
  }
  if (owner.container !== undefined && options !== undefined)
    return decide(context, { endpoint, isRunning: false }, { ...owner, options }, checkDns)
  const own = options && readPolicy(options)
  const mayBeFiltered = owner.container === undefined ? owner.mayBeFiltered : addsFilters(owner)
  if (mayBeFiltered || isHeld(store, endpoint.id)) {
    // No label can replace an option. Docker's own resolver would pass on the lookups of a closed container.
    if (needsDnsProxy(own)) checkDns(endpoint)
    return 'hold'
  }
  checkOwnList(own ?? endpoint.policy, network)
  checkDns(endpoint)
  return 'unchanged'
}

/** Keeps the reconciler away from an endpoint and its link while a call is in progress. */
export function touchEndpoint({ store, host, recent }: DriverContext, id: string): void {
  recent.touch(id)
  recent.touch(linkOf(store, store.get('endpoint', id) ?? { id, host }))
}

/** An endpoint that joins a sandbox through a link. */
interface Joining {
  readonly endpoint: Endpoint
  readonly network: Network
  readonly link: string
  readonly sandbox: string | undefined
  /** The container's other endpoints whose filters change with this one. */
  readonly others: readonly { readonly id: string; readonly decision: Decision }[]
  readonly membership: Membership | undefined
}

/**
 * Commits the filters, the names and the sandbox of an endpoint together, and creates and binds the veth pair if it is
 * missing. Rolls back the binding if a step fails.
 */
async function attach(context: CallContext, joining: Joining, filters: JoinFilters): Promise<void> {
  const { endpoint, network, link, sandbox, others, membership } = joining
  const { store, links } = context
  const isBound =
    endpoint.interface !== undefined &&
    links.find(endpoint.interface) !== undefined &&
    store.get('binding', endpoint.id) !== undefined
  const isUnchanged =
    typeof filters === 'string' ? filters === 'unchanged' : isApplied(store, endpoint, filters)
  if (isBound && isUnchanged && others.length === 0 && !membership && endpoint.sandbox === sandbox)
    return settle(context, store.revision)
  try {
    if (!isBound) createPair(links, link, endpoint.mac, network)
    const { revision } = await store.transact((draft) => {
      const current = () => requireEndpoint(draft, network.id, endpoint.id)
      if (endpoint.usesDnsProxy) draft.put('endpoint', { ...current(), usesDnsProxy: true })
      if (filters === 'hold') hold(draft, endpoint.id)
      else if (filters !== 'unchanged') applyDecision(draft, context, current(), filters)
      for (const { id, decision } of others) {
        const other = draft.get('endpoint', id)
        if (other !== undefined) applyDecision(draft, context, other, decision)
      }
      if (membership !== undefined) joinPool(draft, endpoint.id, membership)
      putKnownNames(draft, context, network)
      for (const { id } of [endpoint, ...others]) putNameScope(draft, context.records, id, true)
      bindEndpoint(draft, current(), link, sandbox)
    })
    await settle(context, revision)
  } catch (error) {
    try {
      await store.transact((draft) => unbindEndpoint(draft, endpoint.id))
    } finally {
      removeLinks(context, [link])
    }
    throw error
  }
}

/**
 * Creates an endpoint's veth pair, which must exist before the datapath sees its binding. It does not first check
 * for an old pair, because netlink requests are slow on a busy host.
 */
export function createPair(links: Links, name: string, mac: string, { mtu }: Network): void {
  const request = { name, peerName: peerOf(name), peerMac: mac, mtu }
  try {
    links.createVeth(request)
  } catch (error) {
    if (!(error instanceof LinkError && error.code === 'EEXIST')) throw error
    // A pair with this name is left over from an interrupted call, or from before a Leave.
    links.remove(request.name)
    links.remove(request.peerName)
    links.createVeth(request)
  }
}

/** A network that is open on purpose may win the default route, but only MidoNet leads to the DNS proxy. */
function proxyRoutes(
  { store }: DriverContext,
  endpoint: Endpoint,
  network: Network,
  owner: Owner | Unknown,
): object {
  if (!endpoint.usesDnsProxy || owner.container === undefined) return {}
  if (!(unfilteredLabel in owner.container.labels)) return {}
  const hasEgress = (one: Network | undefined) => one?.gatewayMode === 'virtual' && !one.internal
  const { ipv4 } = gatewaysFor(network, endpoint)
  // Among several, the one with the default route must judge the lookups, and only Docker knows which that is.
  const networks = [
    ...owner.exposure.interfaces.map(({ id }) => id),
    ...otherEndpointsOf(store, endpoint).map((other) => other.network),
  ]
  const isOnly = !networks.some((id) => id !== network.id && hasEgress(store.get('network', id)))
  if (ipv4 === undefined || !hasEgress(network) || !isOnly) return {}
  return { StaticRoutes: [{ Destination: hostCidr(dnsProxyAddress), RouteType: 0, NextHop: ipv4 }] }
}

/** The container's record has the requested name if an earlier agent has created the endpoint. */
function namesInside(
  { examiner }: CallContext,
  id: string,
  network: Network,
  { container }: Owner | Unknown,
): object {
  const attachment = container?.networks.find(({ endpoint }) => endpoint === id)
  const name = examiner.notedInterfaceName(id) ?? attachment?.options?.[interfaceNameKey]
  return { DstPrefix: interfacePrefixOf(network), ...(name !== undefined && { DstName: name }) }
}

function joinResponse(
  { store }: DriverContext,
  endpoint: Endpoint,
  network: Network,
  names: object,
): object {
  const response = { InterfaceName: names }
  const gateways = gatewaysFor(network, endpoint)
  if (network.gatewayMode === 'virtual' && !network.internal)
    // Without a gateway, Docker would attach the container to its gateway bridge.
    return {
      ...response,
      ...(gateways.ipv4 === undefined
        ? { DisableGatewayService: true }
        : { Gateway: gateways.ipv4 }),
      ...(gateways.ipv6 !== undefined && { GatewayIPv6: gateways.ipv6 }),
    }
  const routes = siblingRoutes(store, network, gateways)
  const list = routes.map(({ subnet, nextHop }) => ({
    Destination: subnet,
    RouteType: 0,
    NextHop: nextHop,
  }))
  return { ...response, StaticRoutes: list }
}

/**
 * Handles Leave and waits only for the names, because Docker ignores errors. The link stays until DeleteEndpoint.
 * Deleting it takes tens of milliseconds and would delay Docker, which next moves the container's end back to
 * the host.
 */
export async function leaveCall(context: CallContext, body: unknown): Promise<object> {
  const { EndpointID } = readRequest('Leave', requests.endpointRef, body)
  touchEndpoint(context, EndpointID)
  const { store, warn } = context
  // The lock orders the transaction, but is released at once, so that DeleteEndpoint can share the commit.
  void context.locks.take(EndpointID, async () => {
    const endpoint = store.get('endpoint', EndpointID)
    if (endpoint === undefined) return
    const canWait = endpoint.sandbox !== undefined && endpoint.publications.length === 0
    const unbinding = store
      .transact((draft) => leaveEndpoint(draft, EndpointID), {
        ...cleanup,
        deferMs: canWait ? limits.nextCallMs : undefined,
      })
      .catch((error) => {
        const what = `endpoint ${EndpointID.slice(0, 12)} stays bound after Leave until Docker deletes it`
        warn(`${what}: ${errorMessage(error)}`)
      })
    if (!canWait) await unbinding
  })
  await context.nameSync.withdrawNames(EndpointID)
  return {}
}

/** Deletes an endpoint's links in the background, so that neither Docker nor DNS lookups wait for the kernel. */
export async function removeLinksLater(
  context: DriverContext,
  id: string,
  names: readonly string[],
): Promise<void> {
  const { recent, locks, links } = context
  for (const name of names) recent.touch(name)
  await locks.take(id, async () => {
    // One at a time, because the store's writes need the other threads of the pool.
    for (const name of names)
      await locks
        .take('links', () => links.removeInBackground(name))
        .catch((error) => warnOfLink(context, name, error))
  })
}

/** Deletes links and logs failures. */
export function removeLinks(context: DriverContext, names: readonly string[]): void {
  for (const name of names) {
    try {
      context.links.remove(name)
    } catch (error) {
      warnOfLink(context, name, error)
    }
  }
}

/** The reconciler deletes the link later. */
function warnOfLink({ warn }: DriverContext, name: string, error: unknown): void {
  warn(`link ${name} could not be removed: ${errorMessage(error)}`)
}
