/** The server's side of the check of TLS server names (simulator/chain/server-name.ts). */

import { reverseKey, writeField } from '../../packet/flow-key.ts'
import { tcpSyn } from '../../packet/tcp.ts'
import { addressBits, inspect, isWholeSegment, seeConnection } from '../chain/server-name.ts'
import type { VirtualBridgePort } from '../device/device.ts'
import type { TlsConnections } from '../state/tls-connections.ts'
import { Simulation } from '../walk/simulation.ts'
import { acceptsRequest, hasNamesInDatapath, summaryOf } from './tracked.ts'

/** A separate simulation, because the packet's own is still in use. */
const request = new Simulation()

/** Passes the server's packets of an opening connection to the forwarder, which waits for its acknowledgment. */
export function followServer(
  sim: Simulation,
  port: VirtualBridgePort,
  table: TlsConnections,
): void {
  const { context, work } = sim
  if (table.isPassive || context.generated || port.inbound === undefined) return
  if (hasNamesInDatapath(port)) return
  const { chains, readsServerName } = summaryOf(port.inbound)
  for (const { tag } of chains) sim.tag(tag)
  if (!readsServerName || !isWholeSegment(sim) || !context.isResolvedSource(sim, port)) return
  const serverTag = table.serverTagOf(work, 'server')
  sim.seeIpSrc(addressBits(sim))
  sim.seeTpSrc()
  if (!table.hasServer(serverTag)) {
    sim.tag(serverTag)
    return
  }
  if (allowsAnyName(sim, port)) return
  const connection = table.find(work, 'server')
  if (connection?.phase === 'verified') seeConnection(sim, table, 'server')
  else if (connection?.phase === 'opening') inspect(sim, { port, sender: 'server', connection })
  else context.unkeyed = true
}

/**
 * Returns whether an unchecked entry allows the packet's server. No connection to it is then read, not even one
 * that is older than that entry's address. A list matches only the server's address and port, which are in the mask.
 */
function allowsAnyName(sim: Simulation, port: VirtualBridgePort): boolean {
  const syn = reverseKey(sim.work)
  writeField(syn, 'tcpFlags', tcpSyn)
  const isAccepted = acceptsRequest(request, port, syn, false)
  for (const tag of new Set(request.tags.slice(0, request.tagCount))) sim.tag(tag)
  return isAccepted && request.inspection === undefined
}
