/**
 * The shared parts of the paths between workloads and the proxies of their host (metadata.ts and dns-proxy.ts).
 * These paths bypass all devices and chains. A proxy sees an alias address that is derived from the workload's
 * port, so a workload cannot impersonate another, and connections need no state.
 */
import { macHigh, macLow } from '../../packet/address.ts'
import { addressAt, equalWords6 } from '../../packet/address6.ts'
import { protoTcp, protoUdp } from '../../packet/extract.ts'
import { fragNone } from '../../packet/flow-key.ts'
import { ipDst, ipDstWord, ipFrag, ipProto } from '../../packet/key-fields.ts'
import type { Binding } from '../../topology/model.ts'
import type { VirtualPort } from '../device/device.ts'
import { type AnyAddress, tunnelKeyTag } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'

/** Looks up the workloads of this host. */
export interface WorkloadFinder {
  readonly bindings: ReadonlyMap<string, Binding>
  portOfKey(key: number): VirtualPort | undefined
}

/** Returns whether the destination of an IP packet is `address`, which must be of the packet's family. */
export function isAddressedTo(sim: Simulation, address: AnyAddress): boolean {
  const { work, guard } = sim
  const isIpv4 = typeof address === 'number'
  const bits = isIpv4 ? 32 : 128
  const hasSamePrefix = ipDst(work) >>> 24 === (isIpv4 ? address : address[0]) >>> 24
  if (guard?.dst !== undefined) guard.dst.excludeSubnet(address, bits)
  else sim.seeIpDst(hasSamePrefix ? bits : 8)
  if (!hasSamePrefix) return false
  return isIpv4 ? ipDst(work) === address : equalWords6(addressAt(work, ipDstWord), address)
}

/** Returns the protocol of an IP packet, or undefined for a fragment. */
export function unfragmentedProtocol(sim: Simulation): number | undefined {
  sim.seeProtocol()
  sim.seeFragment()
  return ipFrag(sim.work) === fragNone ? ipProto(sim.work) : undefined
}

/** Returns whether an IP packet is unfragmented UDP or TCP. */
export function hasPorts(sim: Simulation): boolean {
  const protocol = unfragmentedProtocol(sim)
  return protocol === protoUdp || protocol === protoTcp
}

/** Returns the tunnel key from which the aliases of a local port are derived. */
export function aliasKeyOf(
  sim: Simulation,
  finder: WorkloadFinder,
  port: VirtualPort,
): number | undefined {
  const tunnelKey = finder.bindings.get(port.id)?.tunnelKey
  sim.tag(port.tag)
  if (tunnelKey !== undefined) sim.tag(tunnelKeyTag(tunnelKey))
  return tunnelKey
}

/** The inverse of `aliasKeyOf`. Returns undefined for a port that is down. */
export function portOfAliasKey(
  sim: Simulation,
  finder: WorkloadFinder,
  tunnelKey: number,
): VirtualPort | undefined {
  sim.tag(tunnelKeyTag(tunnelKey))
  const port = finder.portOfKey(tunnelKey)
  if (port !== undefined) sim.tag(port.tag)
  return port?.adminUp === true ? port : undefined
}

/** Rewrites an address of either family. */
export function rewriteAddress(sim: Simulation, side: 'src' | 'dst', address: AnyAddress): void {
  if (typeof address === 'number') sim[side === 'src' ? 'rewriteIpSrc' : 'rewriteIpDst'](address)
  else sim[side === 'src' ? 'rewriteIpv6Src' : 'rewriteIpv6Dst'](address)
}

/** Rewrites both MAC addresses. */
export function rewriteMacs(sim: Simulation, src: number, dst: number): void {
  const words = Uint32Array.of(macHigh(dst), macLow(dst), macHigh(src), macLow(src))
  sim.rewriteEth({ kind: 'setEth', dst, src }, words)
}
