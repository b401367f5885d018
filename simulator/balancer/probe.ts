/** Recognition of health checks (forwarder/health.ts) and of their replies. */

import { addressAt, equalWords6 } from '../../packet/address6.ts'
import { etherTypeIpv6, protoTcp } from '../../packet/extract.ts'
import { type FlowKey, fragLater, fragNone, word } from '../../packet/flow-key.ts'
import {
  etherType,
  flagsWord,
  ipDstWord,
  ipFrag,
  ipProto,
  ipSrc,
  ipSrcWord,
  tcpFlags,
  tpDst,
  tpSrc,
} from '../../packet/key-fields.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import { hasAddress, hasAddress6 } from '../device/address.ts'
import type { Probe, VirtualPort, VirtualRouter } from '../device/device.ts'
import type { Simulation } from '../walk/simulation.ts'

/** The source ports of health checks. They are below the range that NAT allocates. */
export const probePorts = { first: 512, last: 1023 } as const

const synAck = tcpSyn | tcpAck

/** Returns whether the destination port is one that health checks use. The router handles such packets itself. */
export function isProbed(sim: Simulation, probes: VirtualRouter['probes']): boolean {
  if (probes === undefined) return false
  sim.seeProtocol()
  if (ipProto(sim.work) !== protoTcp) return false
  sim.seeLaterFragment()
  if (ipFrag(sim.work) === fragLater) return false
  sim.seeTpDst()
  const port = tpDst(sim.work)
  return port >= probePorts.first && port <= probePorts.last
}

/** Records a SYN-ACK to a router address if it replies to a health check. */
export function noteProbeReply(sim: Simulation, probes: ReadonlyMap<number, Probe>): void {
  const { work } = sim
  sim.seeFragment()
  if (ipFrag(work) !== fragNone) return
  const isIpv6 = etherType(work) === etherTypeIpv6
  sim.seeIpSrc(isIpv6 ? 128 : 32)
  sim.seeTpSrc()
  sim.seeTpDst()
  sim.seeBits(flagsWord, synAck)
  if ((tcpFlags(work) & synAck) !== synAck) return
  const probe = probes.get(tpDst(work))
  if (probe !== undefined && isMember(probe, work, ipSrcWord, tpSrc(work)))
    sim.effects.push({ kind: 'probeAnswer', probe })
}

/** Returns whether a packet that a device sends through a port is the SYN of a health check, or its final reset. */
export function isHealthCheck(port: VirtualPort, key: FlowKey): boolean {
  if (port.kind !== 'router' || ipProto(key) !== protoTcp) return false
  const probe = port.router.probes?.get(tpSrc(key))
  if (probe === undefined || !isMember(probe, key, ipDstWord, tpDst(key))) return false
  return etherType(key) === etherTypeIpv6
    ? hasAddress6(port, addressAt(key, ipSrcWord))
    : hasAddress(port, ipSrc(key))
}

function isMember(
  { monitored: { address, member } }: Probe,
  key: FlowKey,
  at: typeof ipSrcWord | typeof ipDstWord,
  port: number,
): boolean {
  const isIpv6 = etherType(key) === etherTypeIpv6
  if (member.port !== port) return false
  return typeof address === 'number'
    ? !isIpv6 && address === word(key, at)
    : isIpv6 && equalWords6(address, addressAt(key, at))
}
