/**
 * Swarm's side of the NetworkDriver calls, on the managed plugin's socket. A network of Swarm is one
 * for all hosts:
 *
 *   leader    AllocateNetwork …………………………………………………… FreeNetwork
 *   each host   CreateNetwork   CreateEndpoint, Join … Leave   DeleteNetwork     (first, last task)
 *
 * The first host that has a task on it writes the network, with the id that all hosts know; those
 * after it find it written. It goes when Swarm frees it, with the last endpoint. AllocateNetwork
 * comes again with each new leader, FreeNetwork some seconds before the last tasks end.
 */
import createDebug from 'debug'
import type { Links } from '../../datapath/link.ts'
import type { Network } from '../../topology/model.ts'
import type { Call, DriverContext } from '../context.ts'
import { deleteEndpoint } from '../model/endpoint.ts'
import { createNetwork, freeNetwork, regainNetwork } from '../model/network.ts'
import { removeLinks } from '../plugin/join.ts'
import { checkNew, createNetworkCall, deleteNetworkCall, planOf } from '../plugin/network-driver.ts'
import { type NetworkRequest, readRequest, requests } from '../request.ts'

const log = createDebug('midonet:driver')

/** In place of those of networks of one host. */
export const swarmCalls: Readonly<Record<string, Call>> = {
  'NetworkDriver.CreateNetwork': createCall,
  'NetworkDriver.DeleteNetwork': deleteCall,
}

/**
 * After an error of it Docker's leader keeps the subnet until another one leads. What could not be freed
 * is found by the reconciler.
 */
export const lenientSwarmCalls: Readonly<Record<string, Call>> = {
  'NetworkDriver.FreeNetwork': freeCall,
}

/**
 * Answers AllocateNetwork: checks what is asked for. It needs no store, since Docker asks again only after
 * minutes. Nothing is written: whether the network is internal is told to the hosts only. Answers the
 * options, which Docker then gives to the hosts.
 */
export function allocateNetwork(
  links: Links,
  ready: Promise<DriverContext>,
  body: unknown,
): object {
  const request = readRequest('AllocateNetwork', requests.createNetwork, body)
  const { id } = planOf({ links }, families(request))
  // Each new leader asks for all networks there are.
  ready.then((context) => regain(context, id)).catch((error) => log('%s: %s', id, error))
  return { Options: request.Options }
}

async function regain({ recent, store, turns }: DriverContext, id: string): Promise<void> {
  recent.touch(id)
  await turns.take(id, async () => {
    if (store.get('network', id)?.freed === true)
      await store.transact((draft) => regainNetwork(draft, id))
  })
}

/** Docker gives the subnets of both families as those of IPv4, and the options bare. */
function families(request: NetworkRequest): NetworkRequest {
  const isSix = ({ Pool }: { readonly Pool: string }) => Pool.includes(':')
  return {
    ...request,
    IPv4Data: request.IPv4Data.filter((data) => !isSix(data)),
    IPv6Data: [...request.IPv6Data, ...request.IPv4Data.filter(isSix)],
  }
}

/**
 * Outside of a Swarm Docker 25 and later makes a network of one host with a driver for all of them. Its id
 * tells: Swarm's are shorter.
 */
function isOfHost(id: string): boolean {
  return /^[0-9a-f]{64}$/.test(id)
}

async function createCall(context: DriverContext, body: unknown): Promise<object> {
  const request = readRequest('CreateNetwork', requests.createNetwork, body)
  if (isOfHost(request.NetworkID)) return createNetworkCall(context, body)
  const plan = { ...planOf(context, request), swarm: true }
  // Not when a leader allocates it: of that refusal only its log knows, of this one each task tells.
  checkNew(context, request, plan)
  context.recent.touch(plan.id)
  await context.turns.take(plan.id, () =>
    context.store.transact((draft) => createNetwork(draft, plan)),
  )
  return {}
}

/** The last task of this host has left, or Docker has forgotten those that it had. */
async function deleteCall(context: DriverContext, body: unknown): Promise<object> {
  const { NetworkID } = readRequest('DeleteNetwork', requests.networkRef, body)
  if (isOfHost(NetworkID)) return deleteNetworkCall(context, body)
  await context.turns.take(NetworkID, async () => {
    const network = context.store.get('network', NetworkID)
    if (network === undefined || nothingToDo(context, network)) return
    const { value } = await context.store.transact((draft) => {
      const mine = draft
        .list('endpoint')
        .filter(({ network, host }) => network === NetworkID && host === context.host)
      const links = mine.flatMap(({ id }) => deleteEndpoint(draft, id))
      const freed = draft.get('network', NetworkID)?.freed === true
      return freed ? [...links, ...freeNetwork(draft, NetworkID)] : links
    })
    removeLinks(context, value)
  })
  return {}
}

function nothingToDo({ store, host }: DriverContext, { id, freed }: Network): boolean {
  const isHere = (one: { network: string; host: string }) => one.network === id && one.host === host
  return freed !== true && !store.list('endpoint').some(isHere)
}

async function freeCall(context: DriverContext, body: unknown): Promise<object> {
  const { NetworkID } = readRequest('FreeNetwork', requests.networkRef, body)
  await context.turns.take(NetworkID, async () => {
    if (context.store.get('network', NetworkID) === undefined) return
    const { value } = await context.store.transact((draft) => freeNetwork(draft, NetworkID))
    removeLinks(context, value)
  })
  return {}
}
