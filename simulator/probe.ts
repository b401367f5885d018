/** Answers to health checks (forwarder/health.ts), as they come to a router. */

import { protoTcp } from '../packet/extract.ts'
import { fragLater, fragNone } from '../packet/flow-key.ts'
import { flagsWord, ipFrag, ipProto, ipSrc, tcpFlags, tpDst, tpSrc } from '../packet/key-fields.ts'
import { tcpAck, tcpSyn } from '../packet/tcp.ts'
import type { Probe, VirtualRouter } from './device/device.ts'
import type { Simulation } from './walk/simulation.ts'

/** Source ports of health checks: below those that translations give. */
export const probePorts = { first: 512, last: 1023 } as const

const synAck = tcpSyn | tcpAck

/** Whether a packet for the router may answer a probe, by its port: such a one is the router's. */
export function isProbed(sim: Simulation, probes: VirtualRouter['probes']): boolean {
  if (probes === undefined) return false
  sim.seeProtocol()
  if (ipProto(sim.work) !== protoTcp) return false
  sim.seeFragment()
  if (ipFrag(sim.work) === fragLater) return false
  sim.seeTpDst()
  const port = tpDst(sim.work)
  return port >= probePorts.first && port <= probePorts.last
}

/** Notes an answer to a probe among the packets for a router's own addresses. */
export function noteAnswer(sim: Simulation, probes: ReadonlyMap<number, Probe>): void {
  const { work } = sim
  sim.seeFragment()
  if (ipFrag(work) !== fragNone) return
  sim.seeIpSrc(32)
  sim.seeTpSrc()
  sim.seeTpDst()
  sim.seeBits(flagsWord, synAck)
  if ((tcpFlags(work) & synAck) !== synAck) return
  const probe = probes.get(tpDst(work))
  if (probe === undefined || probe.monitored.address !== ipSrc(work)) return
  if (probe.monitored.member.port === tpSrc(work)) sim.effects.push({ kind: 'probeAnswer', probe })
}
