/**
 * Tracing of the ARP or neighbor discovery exchange that precedes a packet. A port's chains apply to it, so a
 * rule can cut off a container although it allows the packet itself.
 */

import { addressAt, addressOf6 } from '../../packet/address6.ts'
import { buildArpRequest } from '../../packet/build.ts'
import {
  buildNeighborAdvertisement,
  buildNeighborSolicitation,
  readNeighborMessage,
} from '../../packet/build6.ts'
import { etherTypeIpv6, extractKey } from '../../packet/extract.ts'
import { createKey, type FlowKey } from '../../packet/flow-key.ts'
import {
  ethDst,
  etherType,
  ethSrc,
  ipDst,
  ipDstWord,
  ipSrc,
  ipSrcWord,
} from '../../packet/key-fields.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { sourceFor, sourceFor6 } from '../../simulator/device/address.ts'
import type { VirtualBridgePort } from '../../simulator/device/device.ts'
import { simulateArrival } from '../../simulator/simulate.ts'
import { traceOneWay } from './one-way.ts'
import { describeTrace, type TraceResult, tracingSimulation, walkIn } from './trace.ts'

/** Returns the trace in which a rule denies the exchange for a packet from port `id`, if one does. */
export function findDeniedResolution(
  topology: VirtualTopology,
  id: string,
  packet: FlowKey,
): TraceResult | undefined {
  const port = topology.ports.get(id)
  if (port?.kind !== 'bridge' || port.peer !== undefined || port.vtep !== undefined)
    return undefined
  const request = requestFor(port, packet)
  const sim = walkIn(topology, id, keyOf(request), { frame: request })
  const { trace, arrival } = traceOneWay(topology, id, sim)
  const denied = [trace, arrival].find(isDeniedByRule)
  // An ARP request is rewritten into its reply, so its trace covers both.
  const solicitation = readNeighborMessage(request)
  if (denied !== undefined || solicitation === undefined) return denied
  const reply = buildNeighborAdvertisement(solicitation, { mac: ethDst(packet), isRouter: false })
  const arriving = tracingSimulation(reply)
  if (simulateArrival(port, keyOf(reply), arriving)) return undefined
  return [describeTrace(id, arriving)].find(isDeniedByRule)
}

/** Builds the request for the next hop: the router if the packet has its MAC address, or else the destination. */
function requestFor({ bridge }: VirtualBridgePort, packet: FlowKey): Uint8Array {
  const router = [...bridge.routerPorts].find(({ mac }) => mac === ethDst(packet))
  const mac = ethSrc(packet)
  if (etherType(packet) !== etherTypeIpv6) {
    const gateway = router && sourceFor(router, ipSrc(packet))?.address
    return buildArpRequest({ sha: mac, spa: ipSrc(packet), tpa: gateway ?? ipDst(packet) })
  }
  const src = addressAt(packet, ipSrcWord)
  const gateway = router && sourceFor6(router, src)?.address
  const target = gateway ?? addressOf6(addressAt(packet, ipDstWord))
  return buildNeighborSolicitation({ mac, src: addressOf6(src), target })
}

function isDeniedByRule(trace: TraceResult | undefined): boolean {
  if (trace === undefined || trace.outcome === 'forward') return false
  return trace.reasonCode === 'rule-drop' || trace.reasonCode === 'rule-reject'
}

function keyOf(frame: Uint8Array): FlowKey {
  const key = createKey()
  extractKey(frame, 0, key)
  return key
}
