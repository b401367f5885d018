/** The ProgramExternalConnectivity and RevokeExternalConnectivity calls. Port mappings are stored in the endpoint. */

import type { Links } from '../../datapath/link.ts'
import { idle } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onStore } from '../../runtime/trigger.ts'
import type { Endpoint, PortMapping } from '../../topology/model.ts'
import { everyAddress, everyIpv4 } from '../../topology/published.ts'
import { publisherMark } from '../../topology/references.ts'
import { marked } from '../../topology/referrers.ts'
import { type Change, cleanup, type Revision } from '../../topology/store/store.ts'
import { errorMessage } from '../../values/error.ts'
import type { DriverState } from '../context.ts'
import { type DriverContext, settle } from '../context.ts'
import { DriverError } from '../error.ts'
import {
  portTaken,
  publish,
  publishingSiblings,
  requireEndpoint,
} from '../model/endpoint/endpoint.ts'
import { clearPorts } from '../model/endpoint/reclaim.ts'
import { isNeutronBridge } from '../model/network/neutron-network.ts'
import { bindingOf } from '../model/options/docker-option.ts'
import { takeOverIpv4 } from '../model/ports/port-handover.ts'
import { chooseMappings, placeRequests } from '../model/ports/port-mapping.ts'
import {
  type PortRequest,
  readHasOtherGateway6,
  readPortMap,
  readRequest,
  requests,
} from '../request.ts'

/** The lock key that serializes host port selection. It cannot collide with a Docker id. */
export const portSelectionKey = '/port-selection'

/** The timeout for revoking ports. A container must be able to stop even if the host's rules cannot be changed. */
const revokeMs = 2_000

/** Handles ProgramExternalConnectivity. */
export async function publishCall(context: DriverContext, body: unknown): Promise<object> {
  const call = 'ProgramExternalConnectivity'
  const request = readRequest(call, requests.external, body)
  const binding = bindingOf(context.store.get('network', request.NetworkID))
  const wanted = readPortMap(request.Options, binding)
  const hasOtherGateway6 = readHasOtherGateway6(request.Options)
  await context.locks.take(request.EndpointID, () => {
    const endpoint = requireEndpoint(context.store, request.NetworkID, request.EndpointID)
    return publishPorts(context, endpoint, wanted, { hasOtherGateway6 })
  })
  return {}
}

/** Replaces an endpoint's published ports. The caller must hold the endpoint's lock. */
export async function publishPorts(
  context: DriverContext,
  endpoint: Endpoint,
  wanted: readonly PortRequest[],
  { hasOtherGateway6 = false, isBoundByRuntime = false } = {},
): Promise<void> {
  const { store, ports } = context
  if (wanted.length === 0 && endpoint.publications.length === 0) return
  if (isNeutronBridge(store, store.get('network', endpoint.network)?.bridge ?? ''))
    throw new DriverError(
      'INVALID_OPTION',
      "midonet: Neutron networks do not support published ports; assign a floating IP to the container's port",
    )
  const before = [endpoint, ...publishingSiblings(store, endpoint)]
  // The lock prevents two calls from choosing the same port.
  const { revision } = await context.locks.take(portSelectionKey, async () => {
    try {
      await clearPorts(context, wanted)
      const placed = placeRequests(store, endpoint, wanted, hasOtherGateway6)
      for (const request of placed.unserved) handleUnserved(context, endpoint, request)
      const reserve = async (mapping: PortMapping) => {
        const vip = context.vipPorts.holderOf(mapping)
        if (vip !== undefined) return `${portTaken(mapping).message} to ${vip}`
        return isBoundByRuntime ? undefined : ports.reserve(mapping)
      }
      const defers = placed.requests.map((request) =>
        mustDeferIpv6(context.links, endpoint, request),
      )
      const requests = placed.requests.map((request, at) =>
        defers[at] ? { ...request, hostAddress: everyIpv4 } : request,
      )
      const chosen = await chooseMappings(store, endpoint, requests, reserve)
      ports.deferIpv6(
        endpoint.id,
        chosen.filter((_, at) => defers[at]),
      )
      return await store.transact((draft) => {
        publish(draft, endpoint.id, chosen)
        if (hasOtherGateway6) takeOverIpv4(draft, endpoint.id)
      })
    } finally {
      retainPublishedPorts(context)
    }
  })
  try {
    await settle(context, revision)
  } catch (error) {
    // The endpoint comes first, because it may have taken IPv4 from its siblings.
    await store.transact((draft) => {
      for (const { id, publications } of before) publish(draft, id, publications)
    })
    await releaseUnusedPorts(context)
    throw error
  }
}

/**
 * Returns whether a request must leave the IPv6 wildcard free until its container runs. Docker joins networks in any
 * order, and binds that wildcard for an IPv6-only bridge without asking this driver to release it.
 */
function mustDeferIpv6(links: Links, endpoint: Endpoint, request: PortRequest): boolean {
  if (endpoint.cni !== undefined || endpoint.address6 !== undefined) return false
  if (request.protocol !== 'tcp' || request.hostAddress !== everyAddress) return false
  return links
    .addresses6()
    .filter(
      ({ interface: name, cidr }) =>
        !cidr.startsWith('fe80:') && links.find(name)?.kind === 'bridge',
    )
    .some(({ interface: name }) => !links.addresses().some((address) => address.interface === name))
}

/**
 * Handles a mapping that the endpoint cannot serve. An IPv6 address is an error. An IPv4 address may be
 * served by a network of another driver, so the container starts and the status reports the mapping.
 */
function handleUnserved({ warn }: DriverContext, endpoint: Endpoint, request: PortRequest): void {
  const { hostAddress, hostPort, protocol } = request
  if (hostAddress.includes(':'))
    throw new DriverError(
      'INVALID_OPTION',
      `midonet: a ${protocol.toUpperCase()} port cannot be published on ${hostAddress}: the container has ` +
        'no IPv6 address to forward it to; use an IPv4 address, or create the network with --ipv6',
    )
  const port = `${hostAddress}:${hostPort}/${protocol} of endpoint ${endpoint.id.slice(0, 12)}`
  warn(`port ${port} is not forwarded: the container has no IPv4 address on its network`)
}

/**
 * Handles RevokeExternalConnectivity and waits until the host's rules are updated. Otherwise a client could
 * still be forwarded to the container, and would time out on every retry instead of being refused.
 */
export async function revokeCall(context: DriverContext, body: unknown): Promise<object> {
  const call = 'RevokeExternalConnectivity'
  const { EndpointID } = readRequest(call, requests.endpointRef, body)
  context.recent.touch(EndpointID)
  const revision = await context.locks.take(EndpointID, () => withdraw(context, EndpointID))
  if (revision !== undefined)
    await settle(context, revision, revokeMs).catch((error) => {
      const reason = errorMessage(error)
      context.warn(`ports may still be forwarded to endpoint ${EndpointID.slice(0, 12)}: ${reason}`)
    })
  return {}
}

/** Removes an endpoint's mappings. Returns the revision, or undefined if there were none. */
async function withdraw(context: DriverContext, id: string): Promise<Revision | undefined> {
  const { store } = context
  if (!store.get('endpoint', id)?.publications.length) return undefined
  const { revision } = await store.transact((draft) => publish(draft, id, []), cleanup)
  // The port's next user may bind it as soon as Docker receives the response.
  await releaseUnusedPorts(context)
  return revision
}

/** Releases the host ports that no local container publishes any longer. */
export async function releaseUnusedPorts(context: DriverState): Promise<void> {
  await context.locks.take(portSelectionKey, async () => retainPublishedPorts(context))
}

/** The same, for a caller that holds the lock. */
export function retainPublishedPorts(context: DriverState): void {
  context.ports.retainOnly(publishedHere(context))
}

/**
 * Returns the mappings whose ports the agent reserves. CNI runtimes reserve their ports: podman binds them
 * after ADD.
 */
function publishedHere({ store, host }: DriverState): readonly PortMapping[] {
  return marked(store, 'endpoint', publisherMark(host))
    .filter((endpoint) => endpoint.cni === undefined)
    .flatMap(({ publications }) => publications)
}

/** Reserves the ports of existing containers at startup, and releases ports when their endpoint is deleted. */
export function followPorts(scope: Scope, context: DriverState): void {
  const { store, host, ports, locks, warn } = context
  const has = (endpoint: Endpoint | undefined) =>
    endpoint?.host === host && endpoint.publications.length > 0
  const isGone = (change: Change) =>
    change.kind === 'endpoint' && has(change.before) && !has(change.value)
  const reserve = async () => {
    for (const published of publishedHere(context)) {
      const reason = await ports.reserve(published)
      if (reason !== undefined)
        warn(
          `${reason}; a container publishes this port, so that process receives no traffic on it`,
        )
    }
  }
  scope.own(ports)
  scope.loop({
    name: 'host-port-reservation',
    hasCooldown: false,
    pass: () => locks.take(portSelectionKey, reserve),
  })
  scope.loop({
    name: 'host-port-release',
    firstMs: idle,
    hasCooldown: false,
    triggers: [onStore(store, isGone)],
    pass: () => releaseUnusedPorts(context),
  })
}
