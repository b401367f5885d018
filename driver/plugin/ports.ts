/** The ProgramExternalConnectivity and RevokeExternalConnectivity calls. Port mappings are stored in the endpoint. */

import { errorMessage } from '../../text/error.ts'
import type { Endpoint, Publication } from '../../topology/model.ts'
import type { Revision } from '../../topology/store/store.ts'
import { type DriverContext, settle } from '../context.ts'
import { DriverError } from '../error.ts'
import { bindingOf } from '../model/docker-option.ts'
import { publish, requireEndpoint } from '../model/endpoint.ts'
import { isNeutronBridge } from '../model/neutron-network.ts'
import { choosePublications, placeRequests } from '../model/port-mapping.ts'
import { clearPorts } from '../model/reclaim.ts'
import {
  type PortRequest,
  readHasOtherGateway6,
  readPortMap,
  readRequest,
  requests,
} from '../request.ts'

/** The turn of those who choose host ports; no id of Docker's looks like it. */
const publishing = '/publications'

/** A container stops also on a host whose rules cannot be changed. */
const revokeMs = 2_000

/** Answers ProgramExternalConnectivity. */
export async function publishCall(context: DriverContext, body: unknown): Promise<object> {
  const call = 'ProgramExternalConnectivity'
  const request = readRequest(call, requests.external, body)
  const binding = bindingOf(context.store.get('network', request.NetworkID))
  const wanted = readPortMap(request.Options, binding)
  const hasOtherGateway6 = readHasOtherGateway6(request.Options)
  await context.turns.take(request.EndpointID, () => {
    const endpoint = requireEndpoint(context.store, request.NetworkID, request.EndpointID)
    return publishPorts(context, endpoint, wanted, hasOtherGateway6)
  })
  return {}
}

/** Publishes these ports of an endpoint and no others, within the endpoint's turn. */
export async function publishPorts(
  context: DriverContext,
  endpoint: Endpoint,
  wanted: readonly PortRequest[],
  hasOtherGateway6 = false,
): Promise<void> {
  const { store, ports } = context
  if (wanted.length === 0 && endpoint.publications.length === 0) return
  if (isNeutronBridge(store, store.get('network', endpoint.network)?.bridge ?? ''))
    throw new DriverError(
      'INVALID_OPTION',
      "midonet: Neutron networks do not support published ports; assign a floating IP to the container's port",
    )
  // One at a time chooses, so that two do not choose the same port.
  const { revision } = await context.turns.take(publishing, async () => {
    try {
      await clearPorts(context, wanted)
      const placed = placeRequests(store, endpoint, wanted, hasOtherGateway6)
      for (const request of placed.left) leaveOut(context, endpoint, request)
      const take = (one: Publication) => ports.take(one)
      const chosen = await choosePublications(store, endpoint, placed.requests, take)
      return await store.transact((draft) => publish(draft, endpoint.id, chosen))
    } finally {
      keepPorts(context)
    }
  })
  try {
    await settle(context, revision)
  } catch (error) {
    await withdraw(context, endpoint.id, endpoint.publications)
    throw error
  }
}

/**
 * Handles a mapping that the endpoint cannot serve. An IPv6 address is an error. An IPv4 address may be
 * served by a network of another driver, so the container starts and the status reports the mapping.
 */
function leaveOut({ report }: DriverContext, endpoint: Endpoint, request: PortRequest): void {
  const { hostAddress, hostPort, protocol } = request
  if (hostAddress.includes(':'))
    throw new DriverError(
      'INVALID_OPTION',
      `midonet: a port cannot be published on ${hostAddress}: the container has no IPv6 address ` +
        'to forward it to; use an IPv4 address',
    )
  const port = `${hostAddress}:${hostPort}/${protocol} of endpoint ${endpoint.id.slice(0, 12)}`
  report(`port ${port} is not forwarded: the container has no IPv4 address on its network`)
}

/**
 * Answers RevokeExternalConnectivity, once the host's rules are changed: a client that they still led to
 * the container would wait in vain instead of being refused, however often it tries.
 */
export async function revokeCall(context: DriverContext, body: unknown): Promise<object> {
  const call = 'RevokeExternalConnectivity'
  const { EndpointID } = readRequest(call, requests.endpointRef, body)
  const revision = await context.turns.take(EndpointID, () => withdraw(context, EndpointID, []))
  if (revision !== undefined)
    await settle(context, revision, revokeMs).catch((error) => {
      const reason = errorMessage(error)
      context.report(
        `ports may still be forwarded to endpoint ${EndpointID.slice(0, 12)}: ${reason}`,
      )
    })
  return {}
}

/** Returns the revision of the change; undefined when there was nothing to withdraw. */
async function withdraw(
  context: DriverContext,
  id: string,
  rest: readonly Publication[],
): Promise<Revision | undefined> {
  const { store } = context
  const endpoint = store.get('endpoint', id)
  if (endpoint === undefined || endpoint.publications.length + rest.length === 0) return undefined
  const { revision } = await store.transact((draft) => publish(draft, id, rest))
  // Who is given the port next may bind it as soon as Docker has our answer.
  await letGoOfPorts(context)
  return revision
}

/** Lets go of ports that no container of this host publishes any more. */
export async function letGoOfPorts(context: DriverContext): Promise<void> {
  await context.turns.take(publishing, async () => keepPorts(context))
}

function keepPorts(context: DriverContext): void {
  context.ports.keep(publishedHere(context))
}

/** Those that are held. Runtimes of CNI hold their ports themselves: podman binds them after ADD. */
function publishedHere({ store, host }: DriverContext): readonly Publication[] {
  return store
    .list('endpoint')
    .filter((endpoint) => endpoint.host === host && endpoint.cni === undefined)
    .flatMap(({ publications }) => publications)
}

/**
 * Holds what containers publish that an agent before has left, and lets go of what goes with its
 * endpoint. Returns the way to stop.
 */
export function followPorts(context: DriverContext): () => void {
  const { store, host, ports, turns, report } = context
  const has = (endpoint: Endpoint | undefined) =>
    endpoint?.host === host && endpoint.publications.length > 0
  const stop = store.watch(({ changes }) => {
    const isGone = changes.some(
      (change) => change.kind === 'endpoint' && has(change.before) && !has(change.value),
    )
    if (isGone) void letGoOfPorts(context)
  })
  void turns.take(publishing, async () => {
    for (const one of publishedHere(context)) {
      const reason = await ports.take(one)
      if (reason !== undefined)
        report(
          `${reason}; a container publishes this port, so that process receives no traffic on it`,
        )
    }
  })
  return () => {
    stop()
    ports.close()
  }
}
