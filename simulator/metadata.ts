/**
 * The path between OpenStack VMs and their host's metadata proxy, which bypasses all devices and chains. The
 * proxy sees an alias address that is derived from the port (topology/metadata.ts). A VM therefore cannot
 * impersonate another, and connections need no state.
 *
 *  VM ── port ── [ source becomes the alias ] ──▶ proxy
 *  VM ◀─ port ── [ destination is restored ] ──── proxy
 */

import { macHigh, macLow } from '../packet/address.ts'
import { etherTypeArp, etherTypeIpv4, protoTcp } from '../packet/extract.ts'
import { fields, fragNone } from '../packet/flow-key.ts'
import { etherType, ipDst, ipFrag, ipProto, ipSrc, tpDst, vlanTci } from '../packet/key-fields.ts'
import {
  aliasOf,
  metadataIp,
  metadataMac,
  metadataTcpPort,
  readAlias,
} from '../topology/metadata.ts'
import type { Binding } from '../topology/model.ts'
import type { VirtualPort } from './device/device.ts'
import { dhcpServerMac } from './dhcp.ts'
import { exitPort } from './port.ts'
import { tunnelKeyTag } from './table/tag.ts'
import type { Simulation } from './walk/simulation.ts'

/** Looks up the proxy and the VMs of this host. */
export interface MetadataFinder {
  /** The proxy's port, if the host has a proxy. */
  readonly metadataProxy: VirtualPort | undefined
  readonly bindings: ReadonlyMap<string, Binding>
  portOfKey(key: number): VirtualPort | undefined
}

/** Forwards a packet to or from the metadata proxy. Returns whether the packet was one. */
export function takesMetadata(sim: Simulation, finder: MetadataFinder, port: VirtualPort): boolean {
  const proxy = finder.metadataProxy
  if (proxy === undefined) return false
  if (port === proxy) {
    leaveProxy(sim, finder, proxy)
    return true
  }
  if (port.vm === undefined || !port.adminUp || !isRequest(sim)) return false
  sim.seeIpSrc(32)
  const index = port.vm.addresses.indexOf(ipSrc(sim.work))
  const tunnelKey = finder.bindings.get(port.id)?.tunnelKey
  if (index < 0 || tunnelKey === undefined) return false
  sim.tag(port.tag)
  sim.tag(tunnelKeyTag(tunnelKey))
  sim.steps?.push({ code: 'metadata-request', port: port.id })
  sim.rewriteIpSrc(aliasOf(tunnelKey, index))
  deliver(sim, proxy, metadataMac)
  return true
}

function isRequest(sim: Simulation): boolean {
  const { work } = sim
  sim.seeEthType()
  if (vlanTci(work) !== 0 || etherType(work) !== etherTypeIpv4) return false
  sim.seeIpDst(8)
  if (ipDst(work) >>> 24 !== metadataIp >>> 24) return false
  sim.seeIpDst(32)
  if (ipDst(work) !== metadataIp) return false
  sim.seeProtocol()
  sim.seeFragment()
  if (ipProto(work) !== protoTcp || ipFrag(work) !== fragNone) return false
  sim.seeTpDst()
  return tpDst(work) === metadataTcpPort
}

function leaveProxy(sim: Simulation, finder: MetadataFinder, proxy: VirtualPort): undefined {
  sim.tag(proxy.tag)
  sim.seeEthType()
  if (etherType(sim.work) === etherTypeArp) {
    // The proxy resolves its gateway, through which it reaches all VMs.
    for (const field of [fields.arpOp, fields.arpSha, fields.ipSrc, fields.ipDst]) sim.see(field)
    sim.rewriteToArpReply(dhcpServerMac)
    exitPort(sim, proxy)
    return undefined
  }
  if (etherType(sim.work) !== etherTypeIpv4) return sim.drop('metadata-not-ipv4')
  sim.seeIpDst(32)
  const { tunnelKey, index } = readAlias(ipDst(sim.work))
  sim.tag(tunnelKeyTag(tunnelKey))
  const port = finder.portOfKey(tunnelKey)
  if (port !== undefined) sim.tag(port.tag)
  const address = port?.vm?.addresses[index]
  if (port?.vm === undefined || address === undefined || !port.adminUp)
    return sim.drop('metadata-unknown-alias')
  sim.rewriteIpDst(address)
  deliver(sim, port, port.vm.mac)
  return undefined
}

function deliver(sim: Simulation, port: VirtualPort, dst: number): void {
  const src = dhcpServerMac
  const words = Uint32Array.of(macHigh(dst), macLow(dst), macHigh(src), macLow(src))
  sim.tag(port.tag)
  sim.rewriteEth({ kind: 'setEth', dst, src }, words)
  exitPort(sim, port)
}
