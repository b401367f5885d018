/** The Join and Leave calls, which attach a container to an endpoint through a veth pair and detach it. */

import { setImmediate } from 'node:timers/promises'
import { LinkError, type Links, type VethRequest } from '../../datapath/link.ts'
import { errorMessage } from '../../text/error.ts'
import type { Endpoint, Network } from '../../topology/model.ts'
import { type DriverContext, settle } from '../context.ts'
import { interfacePrefixOf } from '../model/docker-option.ts'
import {
  bindEndpoint,
  linkNames,
  requireEndpoint,
  requireNetwork,
  unbindEndpoint,
} from '../model/endpoint.ts'
import { gatewaysFor, siblingRoutes } from '../model/network.ts'
import { readRequest, requests } from '../request.ts'

/** Handles Join: creates and binds the veth pair, waits for the datapath, and returns the container's end. */
export async function joinCall(context: DriverContext, body: unknown): Promise<object> {
  const request = readRequest('Join', requests.join, body)
  const id = request.EndpointID
  context.recent.touch(id)
  context.recent.touch(linkNames(id).host)
  return context.locks.take(id, async () => {
    const endpoint = requireEndpoint(context.store, request.NetworkID, id)
    const network = requireNetwork(context.store, request.NetworkID)
    await attach(context, endpoint, network, request.SandboxKey || undefined)
    context.prepareNames?.(network)
    return joinResponse(context, endpoint, network)
  })
}

/** Creates and binds the veth pair. Rolls back if a step fails. */
async function attach(
  context: DriverContext,
  endpoint: Endpoint,
  network: Network,
  sandbox: string | undefined,
): Promise<void> {
  const { store, links } = context
  const names = linkNames(endpoint.id)
  const bound = endpoint.interface !== undefined && links.find(endpoint.interface) !== undefined
  if (bound && store.get('binding', endpoint.id) !== undefined)
    return settle(context, store.revision)
  // The binding is written while the kernel creates the link. The datapath sees it only after both are done.
  const binding = store.transact((draft) => {
    const current = requireEndpoint(draft, network.id, endpoint.id)
    bindEndpoint(draft, current, names.host, sandbox)
  })
  try {
    createPair(links, {
      name: names.host,
      peerName: names.peer,
      peerMac: endpoint.mac,
      mtu: network.mtu,
    })
    const { revision } = await binding
    await settle(context, revision)
  } catch (error) {
    await Promise.allSettled([binding])
    try {
      await unbind(context, endpoint.id)
    } finally {
      removeLinks(context, [names.host])
    }
    throw error
  }
}

/** Creates a veth pair without first checking for an old pair, because netlink requests are slow on a busy host. */
function createPair(links: Links, request: VethRequest): void {
  try {
    links.createVeth(request)
  } catch (error) {
    if (!(error instanceof LinkError && error.code === 'EEXIST')) throw error
    // A pair with this name is left over from an interrupted Join.
    links.remove(request.name)
    links.remove(request.peerName)
    links.createVeth(request)
  }
}

function joinResponse({ store }: DriverContext, endpoint: Endpoint, network: Network): object {
  const response = {
    InterfaceName: {
      SrcName: linkNames(endpoint.id).peer,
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
  context.recent.touch(EndpointID)
  context.recent.touch(linkNames(EndpointID).host)
  const leaving = context.locks.take(EndpointID, () => unbind(context, EndpointID))
  leaving.catch((error) => {
    const reason = errorMessage(error)
    context.warn(
      `endpoint ${EndpointID.slice(0, 12)} stays bound after Leave until Docker deletes it: ${reason}`,
    )
  })
  return {}
}

async function unbind({ store }: DriverContext, id: string): Promise<void> {
  if (store.get('endpoint', id) !== undefined)
    await store.transact((draft) => unbindEndpoint(draft, id))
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
