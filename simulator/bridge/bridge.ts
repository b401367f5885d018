/**
 * The virtual bridge: a learning switch whose MAC table is mostly populated from the topology.
 *
 * The bridge reads MAC addresses, ARP in broadcasts, and neighbor solicitations in multicasts. An ARP request
 * for a known address is rewritten into the reply and sent back. That is an ordinary flow, so the kernel
 * keeps replying while the agent is down. vlan.ts handles VLAN tags, and bridge6.ts handles neighbor
 * solicitations.
 */

import { joinMac } from '../../packet/address.ts'
import { arpRequest } from '../../packet/arp.ts'
import { etherTypeArp } from '../../packet/extract.ts'
import { fields, word } from '../../packet/flow-key.ts'
import {
  arpOp,
  arpSha,
  arpShaHighWord,
  arpShaLowWord,
  ethDst,
  ethDstHighWord,
  ethDstLow,
  etherType,
  ethSrcHighWord,
  ethSrcLow,
  ipDst,
  ipSrc,
  vlanTci,
} from '../../packet/key-fields.ts'
import { isAdmitted } from '../balancer/balancer-policy.ts'
import { sharesLink } from '../device/address.ts'
import {
  type AddressEntry,
  isActive,
  placeTag,
  type VirtualBridge,
  type VirtualBridgePort,
} from '../device/device.ts'
import { ref } from '../explain/step.ts'
import { noteNeighbor } from '../router/arp.ts'
import { dhcpServerMac } from '../service/dhcp.ts'
import { addressTag, linksTag, macTag } from '../table/tag.ts'
import { isForLocalEndpointsOnly, isServedHere } from '../tunnel/vtep.ts'
import { flood } from '../walk/outcome.ts'
import type { Simulation } from '../walk/simulation.ts'
import { simulateSolicitation } from './bridge6.ts'
import { noteOwnMac } from './own-mac.ts'
import { mayBeStale, readdressStale } from './stale.ts'
import { findVipPort } from './vip.ts'
import { floodScope, isCarried, isLinkLocal, isReached, vlanOf } from './vlan.ts'

/**
 * Switches a frame that enters at `ingress`. Returns the egress port, `flood`, or undefined if the frame is
 * dropped or consumed. The caller adds the tag of the egress port.
 */
export function simulateBridge(
  sim: Simulation,
  ingress: VirtualBridgePort,
): VirtualBridgePort | typeof flood | undefined {
  const { bridge } = ingress
  const { work } = sim
  sim.seeEthSrc()
  if (isGroup(word(work, ethSrcHighWord))) return sim.drop('multicast-source')
  sim.seeEthDst()
  // This check precedes learning, because a port that spanning tree has blocked still sends these frames.
  if (isLinkLocal(sim)) return simulateLinkLocal(sim, ingress)
  const vlan = vlanOf(sim, bridge)
  if (ingress.vtep === undefined) noteSource(sim, ingress, vlan)
  else if (isElsewhere(sim, ingress, vlan)) return sim.drop('vtep-wrong-source')

  if (isGroup(word(work, ethDstHighWord))) {
    if (isForLocalEndpointsOnly(sim, ingress)) {
      noteFlood(sim, ingress)
      return flood
    }
    if (isBroadcast(sim)) return simulateBroadcast(sim, bridge, ingress)
    if (work[ethDstHighWord] === 0x3333 && ethDstLow(work) >>> 24 === 0xff)
      return simulateSolicitation(sim, ingress)
    sim.steps?.push({ code: 'flood', bridge: ref(bridge), traffic: 'multicast' })
    return flood
  }
  let entry = bridge.macs.find(vlan * 0x1_0000 + word(work, ethDstHighWord), ethDstLow(work))
  if (entry === undefined) {
    // The flood flow must be removed once the address is known.
    const mac = ethDst(work)
    sim.tag(macTag(bridge.id, mac, vlan))
    if (vlan === 0 && mayBeStale(ingress, mac)) entry = readdressStale(sim, bridge)
  }
  if (entry === undefined) {
    sim.steps?.push({ code: 'flood', bridge: ref(bridge), traffic: 'unknown-unicast' })
    return flood
  }
  if (entry.learned) sim.tag(entry.tag)
  if (entry.port === ingress) return sim.drop('same-port')
  sim.steps?.push({ code: 'mac-lookup', bridge: ref(bridge), port: entry.port.id })
  return entry.port
}

/**
 * Floods a frame to this host's exterior ports. The caller handles the interior ports. `ingress` is undefined
 * if another host started the flood. `depart` sends a copy through a port that needs further processing.
 */
export function floodExterior(
  sim: Simulation,
  bridge: VirtualBridge,
  ingress: VirtualBridgePort | undefined,
  depart: (sim: Simulation, port: VirtualBridgePort) => void,
): void {
  sim.isFlood = true
  sim.tag(bridge.floodTag)
  const scope = floodScope(sim, bridge)
  for (const port of bridge.ports) {
    const { output } = port
    const isHere = output !== undefined || port.vtep?.isProxy === true
    if (port === ingress || !isHere || !isActive(port)) continue
    if (!isReached(port, scope) || !isServedHere(sim, ingress, port)) continue
    if (
      output === undefined ||
      port.outbound !== undefined ||
      port.vlan !== 0 ||
      port.mirrors !== undefined
    ) {
      const { devices } = sim
      sim.save()
      depart(sim, port)
      if (sim.looped || sim.missing !== undefined) return
      sim.restore(devices)
      continue
    }
    sim.steps?.push({ code: 'output', port: port.id, vport: port.vport })
    sim.output(output)
  }
}

/** Drops link-local control frames, except for spanning tree frames between trunks. */
function simulateLinkLocal(sim: Simulation, ingress: VirtualBridgePort): typeof flood | undefined {
  if (!isCarried(sim, ingress)) return sim.drop('link-local-frame')
  sim.steps?.push({ code: 'flood-trunks', bridge: ref(ingress.bridge) })
  return flood
}

/**
 * Learns the source MAC address. Flows *from* an address also carry its tag: after the address has moved, the
 * next frame from its old port must reach the agent to be learned again.
 */
function noteSource(sim: Simulation, ingress: VirtualBridgePort, vlan: number): void {
  const { bridge } = ingress
  const high = word(sim.work, ethSrcHighWord)
  const low = ethSrcLow(sim.work)
  const entry = bridge.macs.find(vlan * 0x1_0000 + high, low)
  if (entry === undefined) {
    if (isAdmitted(sim)) return
    const mac = joinMac(high, low)
    sim.tag(macTag(bridge.id, mac, vlan))
    sim.effects.push({ kind: 'learnMac', port: ingress, mac, vlan })
    return
  }
  // The flow already depends on the ingress port.
  if (!entry.learned && entry.port === ingress) return
  sim.tag(placeTag(entry))
  if (!entry.learned) return
  if (entry.port === ingress) sim.sources.push(entry)
  else sim.effects.push({ kind: 'learnMac', port: ingress, mac: entry.mac, vlan })
}

/**
 * Returns whether the source of a frame from a VTEP is known on another port. VTEPs report their MAC
 * addresses themselves. Some of them reflect frames with an unknown destination, which would cause a loop.
 */
function isElsewhere(sim: Simulation, ingress: VirtualBridgePort, vlan: number): boolean {
  const { bridge } = ingress
  const high = word(sim.work, ethSrcHighWord)
  const low = ethSrcLow(sim.work)
  const entry = bridge.macs.find(vlan * 0x1_0000 + high, low)
  sim.tag(entry === undefined ? macTag(bridge.id, joinMac(high, low), vlan) : placeTag(entry))
  return entry !== undefined && entry.port !== ingress
}

function simulateBroadcast(
  sim: Simulation,
  bridge: VirtualBridge,
  ingress: VirtualBridgePort,
): VirtualBridgePort | typeof flood | undefined {
  const { work } = sim
  sim.seeEthType()
  if (vlanTci(work) !== 0 || etherType(work) !== etherTypeArp) {
    sim.steps?.push({ code: 'flood', bridge: ref(bridge), traffic: 'broadcast' })
    return flood
  }
  sim.see(fields.arpOp)
  sim.see(fields.ipSrc)
  sim.see(fields.ipDst)
  if (ipSrc(work) === ipDst(work)) return simulateGratuitousArp(sim, bridge, ingress)
  if (arpOp(work) !== arpRequest) return flood
  return replyToArp(sim, bridge, ingress)
}

function simulateGratuitousArp(
  sim: Simulation,
  bridge: VirtualBridge,
  ingress: VirtualBridgePort,
): typeof flood {
  noteAddress(sim, ingress)
  sim.steps?.push({ code: 'flood', bridge: ref(bridge), traffic: 'gratuitous-arp' })
  return flood
}

/**
 * Inspects a flood that another host started. A gratuitous ARP may claim an address that this host has
 * learned with another MAC address.
 */
export function noteFlood(sim: Simulation, port: VirtualBridgePort): void {
  // The tag of address 0 tracks whether the bridge has any learned address.
  sim.tag(addressTag(port.bridge.id, 0))
  if (port.bridge.learnedAddresses === 0) return
  sim.seeEthDst()
  if (!isBroadcast(sim)) return
  sim.seeEthType()
  const { work } = sim
  if (vlanTci(work) !== 0 || etherType(work) !== etherTypeArp) return
  sim.see(fields.ipSrc)
  sim.see(fields.ipDst)
  if (ipSrc(work) === ipDst(work)) noteAddress(sim, port)
}

/** Learns from a gratuitous ARP. Addresses from the topology take precedence. */
function noteAddress(sim: Simulation, ingress: VirtualBridgePort): void {
  const { work } = sim
  const { bridge } = ingress
  const address = ipSrc(work)
  const entry = findAddress(sim, bridge, address)
  sim.see(fields.arpSha)
  const mac = arpSha(work)
  const honest = isHonest(sim)
  if (honest) noteOwnMac(sim, ingress, entry, mac)
  if (honest && address !== 0 && (entry === undefined || (entry.learned && entry.mac !== mac)))
    sim.effects.push({ kind: 'learnAddress', port: ingress, address, mac })
}

function replyToArp(
  sim: Simulation,
  bridge: VirtualBridge,
  ingress: VirtualBridgePort,
): VirtualBridgePort | typeof flood {
  const { work } = sim
  const address = ipDst(work)
  const entry = findAddress(sim, bridge, address) ?? findVipPort(sim, bridge, address)
  if (entry === undefined && bridge.dhcp?.servers.includes(address) === true) {
    sim.steps?.push({ code: 'dhcp-server-arp', bridge: ref(bridge) })
    sim.rewriteToArpReply(dhcpServerMac)
    return ingress
  }
  if (entry === undefined) {
    sim.steps?.push({ code: 'flood', bridge: ref(bridge), traffic: 'unknown-arp' })
    return flood
  }
  // A probe for the sender's own address must get no reply, or the sender would give up the address.
  sim.see(fields.arpSha)
  const requester = arpSha(work)
  if (isHonest(sim)) noteRequester(sim, ingress, requester)
  if (entry.mac === requester) return flood
  // The router learns the sender of a request for its address.
  for (const port of bridge.routerPorts)
    if (port.mac === entry.mac && sharesLink(port, ipSrc(work))) noteNeighbor(sim, port, false)
  sim.steps?.push({ code: 'proxy-arp', bridge: ref(bridge) })
  sim.rewriteToArpReply(entry.mac)
  return ingress
}

/**
 * Returns whether the bridge itself replies to an ARP packet whose sender is not on the link. The bridge neither
 * forwards such a request nor learns from it. These conditions must imply those of `replyToArp`.
 */
export function isProxiedWithoutLearning(sim: Simulation, ingress: VirtualBridgePort): boolean {
  const { work } = sim
  const { bridge } = ingress
  sim.seeVlan()
  sim.seeEthDst()
  sim.see(fields.arpOp)
  if (ingress.vlan !== 0 || vlanTci(work) !== 0) return false
  if (!isBroadcast(sim) || arpOp(work) !== arpRequest) return false
  sim.see(fields.ipSrc)
  if (findAddress(sim, bridge, ipSrc(work)) !== undefined) return false
  sim.tag(linksTag(bridge.id))
  for (const port of bridge.routerPorts) {
    sim.tag(port.tag)
    if (sharesLink(port, ipSrc(work))) return false
  }
  sim.see(fields.ipDst)
  sim.see(fields.arpSha)
  const target = findAddress(sim, bridge, ipDst(work))
  return target !== undefined && target.mac !== arpSha(work)
}

/** Looks up an IPv4 address, and makes the flow depend on the result. */
function findAddress(
  sim: Simulation,
  bridge: VirtualBridge,
  address: number,
): AddressEntry | undefined {
  const entry = bridge.addresses.get(address | 0)
  sim.tag(entry?.tag ?? addressTag(bridge.id, address))
  return entry
}

/** Detects an endpoint that sends ARP requests with a new MAC address. */
function noteRequester(sim: Simulation, ingress: VirtualBridgePort, mac: number): void {
  const { bridge } = ingress
  const address = ipSrc(sim.work)
  // The sender has no address yet and is probing for a free one (RFC 5227).
  if (address === 0) return
  noteOwnMac(sim, ingress, findAddress(sim, bridge, address), mac)
}

/** Returns whether the ARP sender hardware address equals the Ethernet source. */
function isHonest({ work }: Simulation): boolean {
  return work[arpShaHighWord] === work[ethSrcHighWord] && work[arpShaLowWord] === ethSrcLow(work)
}

function isGroup(high: number): boolean {
  return (high & 0x100) !== 0
}

function isBroadcast(sim: Simulation): boolean {
  return sim.work[ethDstHighWord] === 0xffff && ethDstLow(sim.work) === 0xffff_ffff
}
