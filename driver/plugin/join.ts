/**
 * The Join and Leave calls, which attach a container to an endpoint through a veth pair and detach it.
 *
 * Hosts take turns to commit, so both calls normally leave the binding alone: CreateEndpoint has already bound
 * the port, and the unbinding waits for the commit of DeleteEndpoint.
 */

import { setImmediate } from 'node:timers/promises'
import { LinkError, type Links } from '../../datapath/link.ts'
import { errorMessage } from '../../text/error.ts'
import type { Endpoint, Network } from '../../topology/model.ts'
import { atStrictest } from '../../topology/policy/stored.ts'
import { type DriverContext, limits, settle } from '../context.ts'
import {
  bindEndpoint,
  requireEndpoint,
  requireNetwork,
  unbindEndpoint,
} from '../model/endpoint/endpoint.ts'
import { linkOf, peerOf } from '../model/endpoint/link-names.ts'
import { gatewaysFor, siblingRoutes } from '../model/network/network.ts'
import { interfacePrefixOf } from '../model/options/docker-option.ts'
import { putNames } from '../model/policy/peers.ts'
import { checkProxyUse } from '../model/policy/proxy-use.ts'
import { leaveEndpoint } from '../model/ports/port-handover.ts'
import { readRequest, requests } from '../request.ts'

/** Handles Join: creates and binds the veth pair, waits for the datapath, and returns the container's end. */
export async function joinCall(context: DriverContext, body: unknown): Promise<object> {
  const request = readRequest('Join', requests.join, body)
  const id = request.EndpointID
  touchEndpoint(context, id)
  return context.locks.take(id, async () => {
    // An endpoint may join again. An empty transaction commits the unbinding that its Leave has deferred.
    if (context.store.get('endpoint', id)?.sandbox !== undefined)
      await context.store.transact(() => {})
    const created = requireEndpoint(context.store, request.NetworkID, id)
    const isClosed = await context.containers.restoreOptions(created)
    const endpoint = requireEndpoint(context.store, request.NetworkID, id)
    const network = requireNetwork(context.store, request.NetworkID)
    // The lists of a closed endpoint are not those of its container.
    const own = isClosed ? created : endpoint
    checkProxyUse(context.store, { ...own, sandbox: request.SandboxKey || undefined }, network)
    await context.containers.checkInternalDns(atStrictest(own), network)
    const link = linkOf(context.store, endpoint)
    await attach(context, endpoint, network, link, request.SandboxKey || undefined)
    context.containers.prepareNames(network)
    return joinResponse(context, endpoint, network, link)
  })
}

/** Keeps the reconciler away from an endpoint and its link while a call is in progress. */
export function touchEndpoint({ store, host, recent }: DriverContext, id: string): void {
  recent.touch(id)
  recent.touch(linkOf(store, store.get('endpoint', id) ?? { id, host }))
}

/** Records the sandbox, and creates and binds the veth pair if it is missing. Rolls back if a step fails. */
async function attach(
  context: DriverContext,
  endpoint: Endpoint,
  network: Network,
  link: string,
  sandbox: string | undefined,
): Promise<void> {
  const { store, links } = context
  const isBound =
    endpoint.interface !== undefined &&
    links.find(endpoint.interface) !== undefined &&
    store.get('binding', endpoint.id) !== undefined
  if (isBound && endpoint.sandbox === sandbox) return settle(context, store.revision)
  try {
    if (!isBound) createPair(links, link, endpoint.mac, network)
    const names = await context.containers.findNames(network)
    const { revision } = await store.transact((draft) => {
      for (const one of names)
        if ((draft.get('endpoint', one.id) ?? draft.get('network', one.id)) !== undefined)
          putNames(draft, one)
      bindEndpoint(draft, requireEndpoint(draft, network.id, endpoint.id), link, sandbox)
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

function joinResponse(
  { store }: DriverContext,
  endpoint: Endpoint,
  network: Network,
  link: string,
): object {
  const response = {
    InterfaceName: {
      SrcName: peerOf(link),
      DstPrefix: interfacePrefixOf(network),
    },
  }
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
 * Handles Leave and responds immediately, because Docker ignores errors. The link stays until DeleteEndpoint.
 * Deleting it takes tens of milliseconds and would delay Docker, which next moves the container's end back to
 * the host.
 */
export function leaveCall(context: DriverContext, body: unknown): object {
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
        deferMs: canWait ? limits.nextCallMs : undefined,
      })
      .catch((error) => {
        const what = `endpoint ${EndpointID.slice(0, 12)} stays bound after Leave until Docker deletes it`
        warn(`${what}: ${errorMessage(error)}`)
      })
    if (!canWait) await unbinding
  })
  return {}
}

/** Deletes an endpoint's links after the response is sent, so that Docker does not wait for the kernel. */
export async function removeLinksLater(
  context: DriverContext,
  id: string,
  names: readonly string[],
): Promise<void> {
  for (const name of names) context.recent.touch(name)
  await context.locks.take(id, async () => {
    await setImmediate()
    removeLinks(context, names)
  })
}

/** Deletes links and logs failures. The reconciler deletes the remaining links later. */
export function removeLinks({ links, warn }: DriverContext, names: readonly string[]): void {
  for (const name of names) {
    try {
      links.remove(name)
    } catch (error) {
      warn(`link ${name} could not be removed: ${errorMessage(error)}`)
    }
  }
}
