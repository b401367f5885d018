/** Recognition of replies to health checks (forwarder/health.ts) at a router. */

import { addressAt, equalWords6 } from '../../packet/address6.ts'
import { etherTypeIpv6, protoTcp } from '../../packet/extract.ts'
import { fragLater, fragNone } from '../../packet/flow-key.ts'
import {
  etherType,
  flagsWord,
  ipFrag,
  ipProto,
  ipSrc,
  ipSrcWord,
  tcpFlags,
  tpDst,
  tpSrc,
} from '../../packet/key-fields.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import type { Probe, VirtualRouter } from '../device/device.ts'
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
  if (probe === undefined) return
  const { address, member } = probe.monitored
  const isFromMember =
    typeof address === 'number'
      ? !isIpv6 && address === ipSrc(work)
      : isIpv6 && equalWords6(address, addressAt(work, ipSrcWord))
  if (isFromMember && member.port === tpSrc(work)) sim.effects.push({ kind: 'probeAnswer', probe })
}
