/**
 * The path between OpenStack VMs and their host's metadata proxy (see host-service.ts and topology/metadata.ts).
 *
 *  VM ── port ── [ source becomes the alias ] ──▶ proxy
 *  VM ◀─ port ── [ destination is restored ] ──── proxy
 */

import { etherTypeArp, etherTypeIpv4, protoTcp } from '../../packet/extract.ts'
import { fields } from '../../packet/flow-key.ts'
import { etherType, ipDst, ipSrc, tpDst, vlanTci } from '../../packet/key-fields.ts'
import {
  aliasOf,
  metadataIp,
  metadataMac,
  metadataTcpPort,
  readAlias,
} from '../../topology/metadata.ts'
import { runChain } from '../chain/chain.ts'
import type { VirtualPort } from '../device/device.ts'
import { exitPort } from '../port/port.ts'
import type { Simulation } from '../walk/simulation.ts'
import { deliver } from './deliver.ts'
import { dhcpServerMac } from './dhcp.ts'
import {
  aliasKeyOf,
  isAddressedTo,
  portOfAliasKey,
  unfragmentedProtocol,
  type WorkloadFinder,
} from './host-service.ts'

/** Looks up the proxy and the VMs of this host. */
export interface MetadataFinder extends WorkloadFinder {
  /** The proxy's port, if the host has a proxy. */
  readonly metadataProxy: VirtualPort | undefined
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
  const tunnelKey = aliasKeyOf(sim, finder, port)
  if (index < 0 || tunnelKey === undefined) return false
  if (!isAllowed(sim, port)) return true
  sim.steps?.push({ code: 'metadata-request', port: port.id })
  sim.rewriteIpSrc(aliasOf(tunnelKey, index))
  deliver(sim, proxy, metadataMac)
  return true
}

/** Applies the VM's egress rules, as Neutron does. The connection is not tracked, because its replies pass no chain. */
function isAllowed(sim: Simulation, port: VirtualPort): boolean {
  const { context } = sim
  sim.tag(port.tag)
  if (port.inbound === undefined) return true
  context.enter(sim.devices + 1, port)
  context.comeTo(port.zone)
  context.assumed = 'forward'
  const verdict = runChain(sim, port.inbound)
  context.assumed = undefined
  if (verdict === 'reject') sim.drop('rule-drop')
  return verdict === 'accept'
}

function isRequest(sim: Simulation): boolean {
  const { work } = sim
  sim.seeEthType()
  if (vlanTci(work) !== 0 || etherType(work) !== etherTypeIpv4) return false
  if (!isAddressedTo(sim, metadataIp) || unfragmentedProtocol(sim) !== protoTcp) return false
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
  const port = portOfAliasKey(sim, finder, tunnelKey)
  const address = port?.vm?.addresses[index]
  if (port?.vm === undefined || address === undefined) return sim.drop('metadata-unknown-alias')
  sim.rewriteIpDst(address)
  return deliver(sim, port, port.vm.mac)
}
