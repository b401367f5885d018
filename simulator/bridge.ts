/**
 * The virtual bridge: a learning switch that knows most stations from the topology.
 *
 * It reads MAC addresses and, of broadcasts, ARP; of multicasts, neighbour solicitations. What it
 * does with tags is in vlan.ts. An ARP request for an address that it knows is turned into the
 * reply and sent back; as that is a flow like any other, the kernel goes on answering while the
 * agent is dead. Solicitations for addresses that it knows are answered in bridge6.ts.
 */

import { joinMac } from '../packet/address.ts'
import { arpRequest } from '../packet/arp.ts'
import { etherTypeArp } from '../packet/extract.ts'
import { fields, word } from '../packet/flow-key.ts'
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
} from '../packet/key-fields.ts'
import { noteNeighbor } from './arp.ts'
import { simulateSolicitation } from './bridge6.ts'
import { sharesLink } from './device/address.ts'
import { isActive, placeTag, type VirtualBridge, type VirtualBridgePort } from './device/device.ts'
import { dhcpServerMac } from './dhcp.ts'
import { ref } from './explain/step.ts'
import { noteOwnMac } from './own-mac.ts'
import { readdressStale } from './stale.ts'
import { addressTag, macTag } from './table/tag.ts'
import { floodScope, isCarried, isLinkLocal, isReached, vlanOf } from './vlan.ts'
import { isForStationsOnly, isServedHere } from './vtep.ts'
import { flood } from './walk/outcome.ts'
import type { Simulation } from './walk/simulation.ts'

/**
 * Takes a frame in at port `ingress`. Says which port it leaves by; undefined when it ends here.
 * For the caller to tag: where it goes to a port, that port, as for all that goes out.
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
  // Before the source is learned: a port that spanning trees block sends these, and nothing else.
  if (isLinkLocal(sim)) return simulateLinkLocal(sim, ingress)
  const vlan = vlanOf(sim, bridge)
  if (ingress.vtep === undefined) noteSource(sim, ingress, vlan)
  else if (isElsewhere(sim, ingress, vlan)) return sim.drop('vtep-wrong-source')

  if (isGroup(word(work, ethDstHighWord))) {
    if (isForStationsOnly(sim, ingress)) {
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
    // The flood must end once the address is known.
    const mac = ethDst(work)
    sim.tag(macTag(bridge.id, mac, vlan))
    if (vlan === 0 && bridge.formerMacs.has(mac)) entry = readdressStale(sim, bridge)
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
 * Sends a frame to the exterior ports of a flood that this host has; the caller walks on to the
 * interior ones. `ingress` is undefined for a flood that another host began.
 * `depart` takes a copy out by a port that does something with it.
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

/** Of frames that are not for bridges to pass on, only those of spanning trees go, over trunks. */
function simulateLinkLocal(sim: Simulation, ingress: VirtualBridgePort): typeof flood | undefined {
  if (!isCarried(sim, ingress)) return sim.drop('link-local-frame')
  sim.steps?.push({ code: 'flood-trunks', bridge: ref(ingress.bridge) })
  return flood
}

/**
 * Learns the source. Flows *from* an address carry its tag, too: when the address has moved, the
 * next frame from its old place must reach the agent, to be learned there again.
 */
function noteSource(sim: Simulation, ingress: VirtualBridgePort, vlan: number): void {
  const { bridge } = ingress
  const high = word(sim.work, ethSrcHighWord)
  const low = ethSrcLow(sim.work)
  const entry = bridge.macs.find(vlan * 0x1_0000 + high, low)
  if (entry === undefined) {
    const mac = joinMac(high, low)
    sim.tag(macTag(bridge.id, mac, vlan))
    sim.effects.push({ kind: 'learnMac', port: ingress, mac, vlan })
    return
  }
  // The walk rests on the ingress port already.
  if (!entry.learned && entry.port === ingress) return
  sim.tag(placeTag(entry))
  if (!entry.learned) return
  if (entry.port === ingress) sim.sources.push(entry)
  else sim.effects.push({ kind: 'learnMac', port: ingress, mac: entry.mac, vlan })
}

/**
 * Whether the source of a switch's frame is known behind another port. Switches tell their stations
 * themselves, and some send back what they have no destination for: that must not go round.
 */
function isElsewhere(sim: Simulation, ingress: VirtualBridgePort, vlan: number): boolean {
  const { bridge } = ingress
  const [high, low] = [word(sim.work, ethSrcHighWord), ethSrcLow(sim.work)]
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
  return answerArp(sim, bridge, ingress)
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
 * A flood that began on another host: a station may say that an address is its now that this host
 * has learned to be another's.
 */
export function noteFlood(sim: Simulation, port: VirtualBridgePort): void {
  // Of address 0, which nobody has: whether any is learned.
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

/**
 * A station tells its address, for others to renew theirs. The topology knows better if it knows.
 */
function noteAddress(sim: Simulation, ingress: VirtualBridgePort): void {
  const { work } = sim
  const { bridge } = ingress
  const address = ipSrc(work)
  const entry = bridge.addresses.get(address | 0)
  sim.tag(entry?.tag ?? addressTag(bridge.id, address))
  sim.see(fields.arpSha)
  const mac = arpSha(work)
  const honest = isHonest(sim)
  if (honest) noteOwnMac(sim, ingress, entry, mac)
  if (honest && address !== 0 && (entry === undefined || (entry.learned && entry.mac !== mac)))
    sim.effects.push({ kind: 'learnAddress', port: ingress, address, mac })
}

function answerArp(
  sim: Simulation,
  bridge: VirtualBridge,
  ingress: VirtualBridgePort,
): VirtualBridgePort | typeof flood {
  const { work } = sim
  const address = ipDst(work)
  const entry = bridge.addresses.get(address | 0)
  sim.tag(entry?.tag ?? addressTag(bridge.id, address))
  if (entry === undefined && bridge.dhcp?.servers.includes(address) === true) {
    sim.steps?.push({ code: 'dhcp-server-arp', bridge: ref(bridge) })
    sim.rewriteToArpReply(dhcpServerMac)
    return ingress
  }
  if (entry === undefined) {
    sim.steps?.push({ code: 'flood', bridge: ref(bridge), traffic: 'unknown-arp' })
    return flood
  }
  // A probe for its own address must get no answer, or the station would give it up.
  sim.see(fields.arpSha)
  const asker = arpSha(work)
  if (isHonest(sim)) noteAsker(sim, ingress, asker)
  if (entry.mac === asker) return flood
  // The router learns the sender of a request for its address.
  for (const port of bridge.routerPorts)
    if (port.mac === entry.mac && sharesLink(port, ipSrc(work))) noteNeighbor(sim, port, false)
  sim.steps?.push({ code: 'proxy-arp', bridge: ref(bridge) })
  sim.rewriteToArpReply(entry.mac)
  return ingress
}

/** Whose interface has got another MAC address asks with it. */
function noteAsker(sim: Simulation, ingress: VirtualBridgePort, mac: number): void {
  const { bridge } = ingress
  const address = ipSrc(sim.work)
  // The sender has no address yet and probes whether one is free (RFC 5227).
  if (address === 0) return
  const own = bridge.addresses.get(address | 0)
  sim.tag(own?.tag ?? addressTag(bridge.id, address))
  noteOwnMac(sim, ingress, own, mac)
}

/** Whether the sender of ARP is that of the frame. */
function isHonest({ work }: Simulation): boolean {
  return work[arpShaHighWord] === work[ethSrcHighWord] && work[arpShaLowWord] === ethSrcLow(work)
}

function isGroup(high: number): boolean {
  return (high & 0x100) !== 0
}

function isBroadcast(sim: Simulation): boolean {
  return sim.work[ethDstHighWord] === 0xffff && ethDstLow(sim.work) === 0xffff_ffff
}
