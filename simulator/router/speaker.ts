/**
 * Traffic between a router port and its routing daemon. The daemon has the port's MAC and IP addresses in a
 * separate namespace, behind a vport that is bound to no port:
 *
 *   peer ── vport of the port ═ router port ─ router
 *                 ▲ │ BGP and BFD of peers to the port's own address; ARP replies and neighbor advertisements
 *                 │ ▼
 *          vport of the speaker ── daemon
 *
 * Both directions bypass the port's chains, because a configured peer is always allowed. No other traffic
 * reaches the daemon, and its packets leave through the port unchanged.
 *
 * For a linked port, the daemon runs on one host. Other hosts tunnel its traffic there with the key of the
 * port's binding.
 */

import { arpReply } from '../../packet/arp.ts'
import {
  etherTypeArp,
  etherTypeIpv4,
  etherTypeIpv6,
  protoIcmpv6,
  protoTcp,
  protoUdp,
} from '../../packet/extract.ts'
import { fields, fragLater } from '../../packet/flow-key.ts'
import {
  arpOp,
  ethDstHighWord,
  ethDstLow,
  etherType,
  ethSrc,
  ipDst,
  ipDstWord,
  ipFrag,
  ipProto,
  ipSrc,
  ipSrcWord,
  tpDst,
  tpSrc,
  vlanTci,
} from '../../packet/key-fields.ts'
import type { Speaker, VirtualPort, VirtualRouterPort } from '../device/device.ts'
import { errands } from '../device/tunnel-key.ts'
import { exitPort, sendAway } from '../port/port.ts'
import type { Simulation } from '../walk/simulation.ts'

const bgp = 179
const neighborAdvertisement = 136
/** RFC 5881 (control, echo), RFC 5883 (over several hops). */
const bfdPorts: readonly number[] = [3784, 3785, 4784]

/** Sends BGP, BFD and address resolution replies to the daemon. Returns whether the router should skip the packet. */
export function isForDaemon(sim: Simulation, port: VirtualRouterPort, speaker: Speaker): boolean {
  const { work } = sim
  const { output, remote } = speaker
  if ((output ?? remote) === undefined || !port.adminUp || !port.router.adminUp) return false
  sim.seeEthDst()
  if (work[ethDstHighWord] !== port.macHigh || ethDstLow(work) !== port.macLow) return false
  sim.seeEthType()
  if (vlanTci(work) !== 0) return false
  if (etherType(work) === etherTypeArp) {
    sim.see(fields.arpOp)
    if (arpOp(work) !== arpReply) return false
    sim.see(fields.ipSrc)
    // The router also learns from the reply.
    if (speaker.peers.has(ipSrc(work) | 0)) sendToDaemon(sim, port, speaker)
    return false
  }
  const { ipv6 } = speaker
  if (etherType(work) === etherTypeIpv6 && ipv6 !== undefined) {
    if (!sim.isIpv6Among(ipDstWord, ipv6.own)) return false
    // A peer may advertise its address from its link-local address, so the source is not checked.
    if (isNeighborAdvertisement(sim)) sendToDaemon(sim, port, speaker)
    if (!sim.isIpv6Among(ipSrcWord, ipv6.peers)) return false
  } else if (etherType(work) !== etherTypeIpv4 || !isFromPeer(sim, speaker)) return false
  if (!isRoutingProtocol(sim)) return false
  sendToDaemon(sim, port, speaker)
  return true
}

function isNeighborAdvertisement(sim: Simulation): boolean {
  sim.seeProtocol()
  sim.seeLaterFragment()
  if (ipProto(sim.work) !== protoIcmpv6 || ipFrag(sim.work) === fragLater) return false
  sim.seeTpSrc()
  return tpSrc(sim.work) === neighborAdvertisement
}

function sendToDaemon(sim: Simulation, port: VirtualRouterPort, speaker: Speaker): void {
  const { output, remote, vport } = speaker
  if (remote !== undefined) sendAway(sim, port, remote, errands.deliver)
  else if (output === undefined) sim.drop('daemon-not-running')
  else {
    sim.steps?.push({ code: 'to-daemon', port: port.id, vport })
    sim.output(output)
  }
}

/** Delivers a packet that another host has tunneled to the daemon of a linked port. */
export function toDaemon(sim: Simulation, port: VirtualRouterPort): void {
  sim.tag(port.tag)
  if (port.speaker === undefined) sim.drop('daemon-not-running')
  else sendToDaemon(sim, port, port.speaker)
}

function isFromPeer(sim: Simulation, { own, peers }: Speaker): boolean {
  const { work } = sim
  const bits = own.bitsFor(ipDst(work))
  sim.seeIpDst(bits)
  if (bits < 32 || !own.has(ipDst(work))) return false
  sim.seeIpSrc(32)
  return peers.has(ipSrc(work) | 0)
}

function isRoutingProtocol(sim: Simulation): boolean {
  const { work } = sim
  sim.seeProtocol()
  sim.seeLaterFragment()
  if (ipFrag(work) === fragLater) return false
  const protocol = ipProto(work)
  if (protocol !== protoTcp && protocol !== protoUdp) return false
  sim.seeTpSrc()
  sim.seeTpDst()
  const src = tpSrc(work)
  const dst = tpDst(work)
  return protocol === protoTcp ? src === bgp || dst === bgp : bfdPorts.includes(dst)
}

/** Sends a packet from the daemon out through its port. Returns the next device's ingress port, if any. */
export function fromDaemon(sim: Simulation, port: VirtualRouterPort): VirtualPort | undefined {
  const { work } = sim
  sim.tag(port.tag)
  if (!port.adminUp || !port.router.adminUp) return sim.drop('router-or-port-down')
  sim.seeEthSrc()
  if (ethSrc(work) !== port.mac) return sim.drop('daemon-wrong-mac')
  sim.seeEthType()
  const type = etherType(work)
  const isIpv6 = type === etherTypeIpv6 && port.speaker?.ipv6 !== undefined
  if (vlanTci(work) !== 0 || !(isIpv6 || type === etherTypeIpv4 || type === etherTypeArp))
    return sim.drop('daemon-not-ipv4')
  sim.steps?.push({ code: 'from-daemon', port: port.id })
  return exitPort(sim, port)
}
