/**
 * The TLS server name in a simulation. The name is not in a flow key. If the datapath checks it, the flow gets the
 * allowed names (port/tracked.ts).
 *
 * Otherwise the packets of a new connection get no flow, and the forwarder reads them (forwarder/tls/inspector.ts). A
 * verified connection then has one flow in each direction. Those never match a SYN, so another connection with the same
 * ports is checked again.
 */

import { etherTypeIpv6, protoTcp } from '../../packet/extract.ts'
import { fragNone, word } from '../../packet/flow-key.ts'
import {
  ethDstHighWord,
  ethDstLow,
  etherType,
  flagsWord,
  ipFrag,
  ipProto,
  tcpFlags,
  tpDst,
} from '../../packet/key-fields.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import { matchesName } from '../../topology/policy/entry.ts'
import type { VirtualBridgePort } from '../device/device.ts'
import type { TlsConnections, TlsSide } from '../state/tls-connections.ts'
import type { Inspection } from '../walk/outcome.ts'
import type { Simulation } from '../walk/simulation.ts'
import { isIp } from '../walk/walk.ts'
import { seeDstPortRange } from './port-range.ts'

/** Matches the condition `serverName`. A connection whose name is still to come matches for the time being. */
export function matchesServerName(sim: Simulation, pattern: string): boolean {
  const { context, work } = sim
  if (context.serverName !== undefined) return matchesName(pattern, context.serverName)
  const port = context.frame.inPort
  if (port?.kind !== 'bridge' || !isWholeSegment(sim)) return false
  if (context.allowedNames === 'any') {
    context.matchedName = true
    return true
  }
  if (context.allowedNames !== undefined) {
    context.allowedNames.push(pattern)
    return false
  }
  const table = port.tls
  // A trace also evaluates the lists of other hosts' containers.
  if (table === undefined) return mayOpen(sim)
  if (table.isPassive) {
    readPassively(sim, port, table)
    return true
  }
  const connection = hasSyn(sim) ? undefined : table.find(work, 'client')
  if (connection?.phase === 'verified') {
    seeConnection(sim, table, 'client')
    return matchesName(pattern, connection.name ?? '')
  }
  if (connection === undefined ? mayOpen(sim) : connection.phase === 'opening') {
    inspect(sim, { port, sender: 'client', connection })
    return true
  }
  // A flow for each stray segment would let a container fill the flow table.
  context.unkeyed = true
  return false
}

/** The ports on which observe mode reads the server name without an entry. Other connections cost no upcalls. */
const observedPorts = [443, 8443] as const

/** Has the forwarder read the server name if the packet of an observed container is for a port of HTTPS. */
export function observeServerName(
  sim: Simulation,
  port: VirtualBridgePort,
  table: TlsConnections,
): void {
  // A list names a neighbor as a container. Its pair then needs one flow instead of eight.
  const receiver = port.bridge.macs.find(word(sim.work, ethDstHighWord), ethDstLow(sim.work))?.port
  if (receiver?.container !== undefined || !isWholeSegment(sim)) return
  const dstPort = tpDst(sim.work)
  for (const port of observedPorts) seeDstPortRange(sim, port, port)
  if (observedPorts.some((port) => port === dstPort)) readPassively(sim, port, table)
}

/** Passes the first packets of an observed container's connection to the forwarder, which only reads them. */
function readPassively(sim: Simulation, port: VirtualBridgePort, table: TlsConnections): void {
  const connection = hasSyn(sim) ? undefined : table.find(sim.work, 'client')
  sim.tag(table.tag)
  if ((hasSyn(sim) && mayOpen(sim)) || connection !== undefined)
    inspect(sim, { port, sender: 'client', connection })
  else if (table.size > 0) seeConnection(sim, table, 'client')
}

/** Returns whether the packet is a TCP segment, and no fragment of one. */
export function isWholeSegment(sim: Simulation): boolean {
  if (!isIp(sim)) return false
  sim.seeProtocol()
  if (ipProto(sim.work) === protoTcp) sim.seeFragment()
  return ipProto(sim.work) === protoTcp && ipFrag(sim.work) === fragNone
}

function hasSyn(sim: Simulation): boolean {
  sim.seeBits(flagsWord, tcpSyn)
  return (tcpFlags(sim.work) & tcpSyn) !== 0
}

/** The packet of a trace has no flags. The forwarder lets only a SYN open a connection. */
function mayOpen(sim: Simulation): boolean {
  sim.seeBits(flagsWord, tcpAck)
  return (tcpFlags(sim.work) & tcpAck) === 0
}

/** Has the forwarder read the packet, which then gets no flow. */
export function inspect(sim: Simulation, inspection: Inspection): void {
  sim.context.unkeyed = true
  sim.inspection ??= inspection
}

/** Restricts the flow to the packet's connection. */
export function seeConnection(sim: Simulation, table: TlsConnections, sender: TlsSide): void {
  sim.seeIpSrc(addressBits(sim))
  sim.seeIpDst(addressBits(sim))
  sim.seeTpSrc()
  sim.seeTpDst()
  sim.tag(table.tagOf(sim.work, sender))
}

/** Returns the length of the packet's addresses. */
export function addressBits({ work }: Simulation): number {
  return etherType(work) === etherTypeIpv6 ? 128 : 32
}
