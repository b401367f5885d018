/** Next hop resolution for router ports. */
import { macHigh, macLow } from '../../packet/address.ts'
import type { Words6 } from '../../packet/address6.ts'
import { neighborTag, type Tag } from '../table/tag.ts'
import { hasAddress6 } from './address.ts'
import type { NextHop, VirtualBridge, VirtualPort, VirtualRouterPort } from './device.ts'

/**
 * Resolves an IPv4 next hop. The sources are, in order: static neighbors, the linked router port, the linked
 * bridge's address table, and the neighbors that any host has learned. Returns undefined if none has it.
 */
export function resolveNextHop(port: VirtualRouterPort, address: number): NextHop | undefined {
  const ready = port.nextHops.get(address | 0)
  if (ready !== undefined) return ready
  const found = findMac(port, address)
  if (found === undefined) return undefined
  const hop = hopTo(port, found.mac, found.tag)
  port.nextHops.set(address | 0, hop)
  return hop
}

/** The IPv6 equivalent of `resolveNextHop`. */
export function resolveNextHop6(port: VirtualRouterPort, address: Words6): NextHop | undefined {
  const ready = port.ipv6?.nextHops.get(address)
  if (ready !== undefined) return ready
  const found = findMac6(port, address)
  if (found === undefined) return undefined
  const hop = hopTo(port, found.mac, found.tag)
  port.ipv6?.nextHops.set(address, hop)
  return hop
}

function hopTo(port: VirtualRouterPort, mac: number, tag: Tag): NextHop {
  return {
    action: Object.freeze({ kind: 'setEth', dst: mac, src: port.mac }),
    words: Uint32Array.of(macHigh(mac), macLow(mac), port.macHigh, port.macLow),
    tag,
  }
}

function findMac6(port: VirtualRouterPort, address: Words6): { mac: number; tag: Tag } | undefined {
  const tag = neighborTag(port.id, address)
  const configured = port.ipv6?.neighbors.get(address)
  if (configured !== undefined) return { mac: configured, tag }
  const { peer } = port
  if (peer?.kind === 'router' && hasAddress6(peer, address)) return { mac: peer.mac, tag: peer.tag }
  const entry = bridgeOf(peer)?.addresses6.get(address)
  if (entry !== undefined) return { mac: entry.mac, tag: entry.tag }
  const mac = port.ipv6?.learned.get(address)?.mac ?? port.ipv6?.remoteNeighbors.get(address)?.mac
  return mac === undefined ? undefined : { mac, tag }
}

function findMac(port: VirtualRouterPort, address: number): { mac: number; tag: Tag } | undefined {
  const tag = neighborTag(port.id, address)
  const configured = port.neighbors.get(address | 0)
  if (configured !== undefined) return { mac: configured, tag }
  const { peer } = port
  if (peer?.kind === 'router' && peer.addresses.some((cidr) => cidr.address === address))
    return { mac: peer.mac, tag: peer.tag }
  const entry = bridgeOf(peer)?.addresses.get(address | 0)
  if (entry !== undefined) return { mac: entry.mac, tag: entry.tag }
  const mac = port.learned.get(address | 0)?.mac ?? port.remoteNeighbors.get(address | 0)
  return mac === undefined ? undefined : { mac, tag }
}

/** Returns the linked bridge, unless the link is an access port, whose addresses the bridge does not know. */
function bridgeOf(peer: VirtualPort | undefined): VirtualBridge | undefined {
  return peer?.kind === 'bridge' && peer.vlan === 0 ? peer.bridge : undefined
}
