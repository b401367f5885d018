/**
 * The NetworkDriver calls for Swarm, on the managed plugin's socket. All hosts share one network object:
 *
 *   leader    AllocateNetwork …………………………………………………… FreeNetwork
 *   each host   CreateNetwork   CreateEndpoint, Join … Leave   DeleteNetwork     (first, last task)
 *
 * The first host with a task on the network writes it, under the id that all hosts know. The network is
 * deleted once Swarm has freed it and its last endpoint is deleted. Each new leader repeats AllocateNetwork,
 * and FreeNetwork arrives some seconds before the last tasks end.
 */

import type { Links } from '../../datapath/link.ts'
import type { Network } from '../../topology/model.ts'
import { referrers } from '../../topology/referrers.ts'
import { cleanup } from '../../topology/store/store.ts'
import { errorMessage, reportedElsewhere } from '../../values/error.ts'
import type { DriverContext } from '../context.ts'
import { deleteEndpoint } from '../model/endpoint/endpoint.ts'
import { createNetwork, freeNetwork, restoreNetwork } from '../model/network/network.ts'
import type { Call } from '../plugin/call.ts'
import { removeLinks } from '../plugin/join.ts'
import { checkNew, createNetworkCall, deleteNetworkCall, planOf } from '../plugin/network-driver.ts'
import { type NetworkRequest, readRequest, requests } from '../request.ts'

/** The handlers that replace those for local networks. */
export const swarmCalls: Readonly<Record<string, Call>> = {
  'NetworkDriver.CreateNetwork': createCall,
  'NetworkDriver.DeleteNetwork': deleteCall,
}

/**
 * The handlers that must not fail. After an error in FreeNetwork, Docker keeps the subnet allocated until the
 * leader changes. The reconciler finds networks that could not be freed.
 */
export const lenientSwarmCalls: Readonly<Record<string, Call>> = {
  'NetworkDriver.FreeNetwork': freeCall,
}

/**
 * Handles AllocateNetwork: validates the request and returns the options, which Docker passes to the hosts.
 * It must work without the store, because Docker retries only after minutes. It writes nothing, because only
 * the hosts learn whether the network is internal.
 */
export function allocateNetwork(
  links: Links,
  started: Promise<{ readonly context: DriverContext }>,
  body: unknown,
): object {
  const request = readRequest('AllocateNetwork', requests.createNetwork, body)
  const { id } = planOf({ links }, families(request))
  // Each new leader allocates all existing networks again.
  // The agent reports a failure of its start, and `restore` its own.
  started.then(({ context }) => restore(context, id)).catch(reportedElsewhere)
  return { Options: request.Options }
}

async function restore({ recent, store, locks, warn }: DriverContext, id: string): Promise<void> {
  recent.touch(id)
  try {
    await locks.take(id, async () => {
      if (store.get('network', id)?.freed === true)
        await store.transact((draft) => restoreNetwork(draft, id))
    })
  } catch (error) {
    warn(`network ${id} stays marked as freed until the next cleanup: ${errorMessage(error)}`)
  }
}

/** Splits the subnets by address family, because AllocateNetwork lists all of them as IPv4. */
function families(request: NetworkRequest): NetworkRequest {
  const isIpv6 = ({ Pool }: { readonly Pool: string }) => Pool.includes(':')
  return {
    ...request,
    IPv4Data: request.IPv4Data.filter((data) => !isIpv6(data)),
    IPv6Data: [...request.IPv6Data, ...request.IPv4Data.filter(isIpv6)],
  }
}

/**
 * Returns whether a network is local. Outside of a Swarm, Docker 25 and later creates local networks even
 * with a global driver. Swarm's ids are shorter.
 */
function isLocalNetwork(id: string): boolean {
  return /^[0-9a-f]{64}$/.test(id)
}

async function createCall(context: DriverContext, body: unknown): Promise<object> {
  const request = readRequest('CreateNetwork', requests.createNetwork, body)
  if (isLocalNetwork(request.NetworkID)) return createNetworkCall(context, body)
  const plan = { ...planOf(context, request), swarm: true }
  // This is checked here because each task shows the error. An error in AllocateNetwork is only logged.
  checkNew(context, request, plan)
  context.recent.touch(plan.id)
  await context.locks.take(plan.id, () =>
    context.store.transact((draft) => createNetwork(draft, plan)),
  )
  return {}
}

/** Handles DeleteNetwork, which means that this host's last task has left or Docker has lost its tasks. */
async function deleteCall(context: DriverContext, body: unknown): Promise<object> {
  const { NetworkID } = readRequest('DeleteNetwork', requests.networkRef, body)
  if (isLocalNetwork(NetworkID)) return deleteNetworkCall(context, body)
  await context.locks.take(NetworkID, async () => {
    const network = context.store.get('network', NetworkID)
    if (network === undefined || nothingToDo(context, network)) return
    const { value } = await context.store.transact((draft) => {
      const local = referrers(draft, 'endpoint', 'host', context.host).filter(
        ({ network }) => network === NetworkID,
      )
      const links = local.flatMap(({ id }) => deleteEndpoint(draft, id))
      const freed = draft.get('network', NetworkID)?.freed === true
      return freed ? [...links, ...freeNetwork(draft, NetworkID)] : links
    }, cleanup)
    removeLinks(context, value)
  })
  return {}
}

function nothingToDo({ store, host }: DriverContext, { id, freed }: Network): boolean {
  return (
    freed !== true &&
    !referrers(store, 'endpoint', 'host', host).some(({ network }) => network === id)
  )
}

async function freeCall(context: DriverContext, body: unknown): Promise<object> {
  const { NetworkID } = readRequest('FreeNetwork', requests.networkRef, body)
  await context.locks.take(NetworkID, async () => {
    if (context.store.get('network', NetworkID) === undefined) return
    const { value } = await context.store.transact(
      (draft) => freeNetwork(draft, NetworkID),
      cleanup,
    )
    removeLinks(context, value)
  })
  return {}
}
