/**
 * Repair of frames from senders with a stale neighbor cache. If the destination MAC address is unknown and the
 * destination IP address belongs to an endpoint, the frame gets that endpoint's MAC address. Linux would take at
 * least 30 seconds to resolve the address again.
 */

import { macHigh, macLow } from '../../packet/address.ts'
import { addressAt } from '../../packet/address6.ts'
import { etherTypeIpv4, etherTypeIpv6 } from '../../packet/extract.ts'
import { word } from '../../packet/flow-key.ts'
import {
  etherType,
  ethSrc,
  ethSrcHighWord,
  ethSrcLow,
  ipDst,
  ipDstWord,
  vlanTci,
} from '../../packet/key-fields.ts'
import type { MacEntry, VirtualBridge, VirtualBridgePort } from '../device/device.ts'
import { ref } from '../explain/step.ts'
import { addressTag } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'

/**
 * A container's cache can be older than this agent, so each of its unknown destinations may be stale. A physical
 * network floods frames for many stations of its own, which must not get a flow for each IP address.
 */
export function mayBeStale(ingress: VirtualBridgePort, mac: number): boolean {
  return ingress.container !== undefined || ingress.bridge.formerMacs.has(mac)
}

/** Rewrites a stale destination MAC address. Returns the new MAC entry, or undefined if there is none. */
export function readdressStale(sim: Simulation, bridge: VirtualBridge): MacEntry | undefined {
  const { work } = sim
  const mac = ownerOf(sim, bridge)
  if (mac === undefined) return undefined
  const macEntry = bridge.macs.find(macHigh(mac), macLow(mac))
  if (macEntry === undefined) return undefined
  sim.steps?.push({ code: 'stale-mac', bridge: ref(bridge) })
  const src = ethSrc(work)
  const words = Uint32Array.of(
    macHigh(mac),
    macLow(mac),
    word(work, ethSrcHighWord),
    ethSrcLow(work),
  )
  sim.rewriteEth(Object.freeze({ kind: 'setEth', dst: mac, src }), words)
  return macEntry
}

/** Returns the MAC address that the topology assigns to the destination IP address. */
function ownerOf(sim: Simulation, bridge: VirtualBridge): number | undefined {
  const { work } = sim
  sim.seeEthType()
  // A bridge's address table covers only untagged frames.
  if (vlanTci(work) !== 0) return undefined
  if (etherType(work) === etherTypeIpv4) {
    sim.seeIpDst(32)
    const address = ipDst(work)
    const entry = bridge.addresses.get(address | 0)
    sim.tag(entry?.tag ?? addressTag(bridge.id, address))
    return entry?.learned === false ? entry.mac : undefined
  }
  if (etherType(work) !== etherTypeIpv6) return undefined
  sim.seeIpv6Dst(128)
  const words = addressAt(work, ipDstWord)
  const entry = bridge.addresses6.get(words)
  sim.tag(entry?.tag ?? addressTag(bridge.id, words))
  return entry?.mac
}
