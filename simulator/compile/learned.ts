/**
 * Updates to the forwarding state of compiled devices: MAC and address tables, neighbors, port links and
 * active routes. Each function pushes the tags of the state that it changes.
 */
import { macLow } from '../../packet/address.ts'
import type { Words6 } from '../../packet/address6.ts'
import {
  type AddressEntry6,
  isActive,
  type LearnedNeighbor,
  type MacEntry,
  placeTag,
  type VirtualBridge,
  type VirtualBridgePort,
  type VirtualPort,
  type VirtualRouter,
  type VirtualRouterPort,
} from '../device/device.ts'
import { scopedHigh } from '../table/mac-table.ts'
import {
  addressTag,
  linksTag,
  macTag,
  neighborTag,
  portTag,
  solicitedTag,
  type Tag,
} from '../table/tag.ts'
import { invalidateExit } from './exit.ts'

/** The sizes of the learned tables. */
export const limits = {
  /** The learned MAC addresses per bridge. Frames to further addresses are flooded. */
  learnedMacs: 10_000,
  /** The learned IP addresses per bridge, and the learned neighbors per router port. */
  learnedAddresses: 10_000,
  /** The MAC addresses of removed endpoints that a bridge remembers. */
  formerMacs: 1024,
} as const

/** Adds a static MAC entry for a port, in the port's VLAN if it has one. */
export function addStaticMac(port: VirtualBridgePort, mac: number, tags: Tag[]): void {
  const { bridge, vlan } = port
  const high = scopedHigh({ mac, vlan })
  const old = bridge.macs.find(high, macLow(mac))
  if (old?.learned === true) bridge.learnedMacs--
  const tag = old?.tag ?? macTag(bridge.id, mac, vlan)
  bridge.macs.set(high, macLow(mac), {
    mac,
    vlan,
    port,
    tag,
    learned: false,
    // The value is a double, like real times, because V8 migrates an object when a field stops being an
    // integer.
    lastSeenMs: Number.NEGATIVE_INFINITY,
    addresses: [],
  })
  // This invalidates the flows for the unknown or learned address, and those of its previous port.
  tags.push(tag)
  if (old !== undefined) tags.push(placeTag(old))
}

/** Removes a static MAC entry if it still belongs to the port. */
export function removeStaticMac(port: VirtualBridgePort, mac: number, tags: Tag[]): void {
  const entry = port.bridge.macs.find(scopedHigh({ mac, vlan: port.vlan }), macLow(mac))
  if (entry?.port === port) forgetMac(entry, tags)
}

/** Learns a MAC address. Returns undefined if the address is static or the table is full. */
export function learnMac(
  port: VirtualBridgePort,
  { mac, vlan }: Pick<MacEntry, 'mac' | 'vlan'>,
  nowMs: number,
  tags: Tag[],
): MacEntry | undefined {
  const { bridge } = port
  const high = scopedHigh({ mac, vlan })
  const old = bridge.macs.find(high, macLow(mac))
  if (old !== undefined && !old.learned) return undefined
  if (old === undefined && bridge.learnedMacs >= limits.learnedMacs) return undefined
  if (old === undefined) bridge.learnedMacs++
  const tag = old?.tag ?? macTag(bridge.id, mac, vlan)
  const addresses = old?.addresses ?? []
  const entry: MacEntry = { mac, vlan, port, tag, learned: true, lastSeenMs: nowMs, addresses }
  bridge.macs.set(high, macLow(mac), entry)
  tags.push(tag)
  return entry
}

/** Removes a MAC entry and the IPv4 addresses that were learned for it. */
export function forgetMac(entry: MacEntry, tags: Tag[]): void {
  const { bridge } = entry.port
  if (!bridge.macs.delete(scopedHigh(entry), macLow(entry.mac))) return
  tags.push(placeTag(entry))
  if (entry.learned) bridge.learnedMacs--
  else if (entry.vlan === 0) rememberMac(bridge, entry.mac, tags)
  for (const address of entry.addresses) {
    const known = bridge.addresses.get(address | 0)
    if (known?.learned === true && known.mac === entry.mac) removeAddress(bridge, address, tags)
  }
}

/** Remembers a removed MAC address, which stale neighbor caches may still use (simulator/bridge/stale.ts). */
function rememberMac(bridge: VirtualBridge, mac: number, tags: Tag[]): void {
  const { formerMacs } = bridge
  formerMacs.delete(mac)
  formerMacs.add(mac)
  for (const oldest of formerMacs) {
    if (formerMacs.size <= limits.formerMacs) return
    formerMacs.delete(oldest)
    tags.push(macTag(bridge.id, oldest, 0))
  }
}

/** Adds or replaces an IPv4 entry in a bridge's address table. */
export function addAddress(
  bridge: VirtualBridge,
  address: number,
  mac: number,
  learned: boolean,
  tags: Tag[],
): void {
  const old = bridge.addresses.get(address | 0)
  const tag = old?.tag ?? addressTag(bridge.id, address)
  bridge.addresses.set(address | 0, { mac, tag, learned })
  countLearned(bridge, Number(learned) - Number(old?.learned === true), tags)
  noteAddress(bridge, address, tag, tags)
}

/** Counts learned addresses. Floods from other hosts are inspected only while there are any. */
function countLearned(bridge: VirtualBridge, change: number, tags: Tag[]): void {
  const before = bridge.learnedAddresses
  bridge.learnedAddresses += change
  if ((before === 0) !== (bridge.learnedAddresses === 0)) tags.push(addressTag(bridge.id, 0))
}

/** Learns an address from an untagged gratuitous ARP. It expires with the MAC entry. */
export function learnAddress(
  bridge: VirtualBridge,
  address: number,
  mac: number,
  tags: Tag[],
): void {
  const macEntry = bridge.macs.find(scopedHigh({ mac, vlan: 0 }), macLow(mac))
  const old = bridge.addresses.get(address | 0)
  if (old?.learned === false) return
  if (macEntry === undefined) {
    // The sender is on another host, which has not published its MAC entry yet.
    if (old !== undefined && old.mac !== mac) removeAddress(bridge, address, tags)
    return
  }
  if (old === undefined && bridge.addresses.size >= limits.learnedAddresses) return
  if (!macEntry.addresses.includes(address)) macEntry.addresses.push(address)
  addAddress(bridge, address, mac, true, tags)
}

/** Removes an IPv4 entry from a bridge's address table. */
export function removeAddress(bridge: VirtualBridge, address: number, tags: Tag[]): void {
  const entry = bridge.addresses.get(address | 0)
  if (entry === undefined) return
  bridge.addresses.delete(address | 0)
  if (entry.learned) countLearned(bridge, -1, tags)
  noteAddress(bridge, address, entry.tag, tags)
}

/** Invalidates an address, and the next hops that the bridge's routers have resolved from it. */
function noteAddress(bridge: VirtualBridge, address: number, tag: Tag, tags: Tag[]): void {
  tags.push(tag)
  for (const port of bridge.routerPorts) {
    port.nextHops.delete(address | 0)
    tags.push(neighborTag(port.id, address))
  }
}

/** Learns or refreshes an IPv4 neighbor, unless the table is full. */
export function learnNeighbor(
  port: VirtualRouterPort,
  neighbor: LearnedNeighbor & { readonly address: number },
  tags: Tag[],
): void {
  const { address, mac } = neighbor
  const old = port.learned.get(address | 0)
  if (old === undefined && port.learned.size >= limits.learnedAddresses) return
  port.learned.set(address | 0, neighbor)
  if (old?.mac === mac) return
  port.nextHops.delete(address | 0)
  tags.push(neighborTag(port.id, address))
}

/** Removes an IPv4 neighbor that this host has learned. */
export function forgetNeighbor(port: VirtualRouterPort, address: number, tags: Tag[]): void {
  if (!port.learned.delete(address | 0)) return
  port.nextHops.delete(address | 0)
  tags.push(neighborTag(port.id, address))
}

/** Removes an IPv4 neighbor that another host has learned. */
export function forgetRemoteNeighbor(port: VirtualRouterPort, address: number, tags: Tag[]): void {
  if (!port.remoteNeighbors.delete(address | 0)) return
  port.nextHops.delete(address | 0)
  tags.push(neighborTag(port.id, address))
}

/** Links two ports. A bridge gets static entries for a linked router port. */
export function linkPorts(a: VirtualPort, b: VirtualPort, tags: Tag[]): void {
  a.peer = b
  b.peer = a
  tags.push(b.tag)
  b.tag = a.tag
  introduce(a, b, tags)
  introduce(b, a, tags)
  invalidatePort(a, tags)
  invalidatePort(b, tags)
}

/** Reverses `linkPorts`. */
export function unlinkPorts(a: VirtualPort, b: VirtualPort, tags: Tag[]): void {
  a.peer = undefined
  b.peer = undefined
  tags.push(a.tag)
  a.tag = portTag(a.id)
  b.tag = portTag(b.id)
  retire(a, b, tags)
  retire(b, a, tags)
  invalidatePort(a, tags)
  invalidatePort(b, tags)
}

function introduce(port: VirtualPort, peer: VirtualPort, tags: Tag[]): void {
  if (port.kind !== 'bridge' || peer.kind !== 'router') return
  port.bridge.routerPorts.add(peer)
  tags.push(linksTag(peer.router.id), linksTag(port.bridge.id))
  addStaticMac(port, peer.mac, tags)
  // The address table covers only untagged frames, so it must not contain addresses from VLANs.
  if (port.vlan !== 0) return
  for (const { address } of peer.addresses) addAddress(port.bridge, address, peer.mac, false, tags)
  for (const { words } of peer.ipv6?.addresses ?? [])
    addAddress6(port.bridge, words, { mac: peer.mac, isRouter: true }, tags)
}

function retire(port: VirtualPort, peer: VirtualPort, tags: Tag[]): void {
  if (port.kind !== 'bridge' || peer.kind !== 'router') return
  removeStaticMac(port, peer.mac, tags)
  port.bridge.routerPorts.delete(peer)
  tags.push(linksTag(peer.router.id), linksTag(port.bridge.id))
  if (port.vlan !== 0) return
  for (const { address } of peer.addresses) removeAddress(port.bridge, address, tags)
  for (const { words } of peer.ipv6?.addresses ?? []) removeAddress6(port.bridge, words, tags)
}

/** Invalidates all flows through a device or port. Such flows carry the tag of their ingress port. */
export function invalidateDevice(
  device: VirtualBridge | VirtualRouter | VirtualPort,
  tags: Tag[],
): void {
  if (!('kind' in device)) for (const port of device.ports) tags.push(port.tag)
  else {
    tags.push(device.tag)
    if (device.kind === 'router') invalidateExit(device, tags)
  }
}

/** Invalidates the flows that depend on a port after its state, link, binding or vport has changed. */
export function invalidatePort(port: VirtualPort, tags: Tag[]): void {
  tags.push(port.tag)
  if (port.kind === 'bridge') tags.push(port.bridge.floodTag)
  else {
    port.nextHops.clear()
    port.ipv6?.nextHops.clear()
    refreshRoutes(port, tags)
    invalidateExit(port, tags)
  }
}

/** Installs a port's routes while it is active. They are reinserted if it moves, because local routes rank first. */
function refreshRoutes(port: VirtualRouterPort, tags: Tag[]): void {
  const up = isActive(port)
  const isRemote = port.remote !== undefined
  if (up === port.routesUp && isRemote === port.routesRemote) return
  if (port.routesUp) changeRoutes(port, false, tags)
  port.routesUp = up
  port.routesRemote = isRemote
  if (up) changeRoutes(port, true, tags)
}

function changeRoutes(port: VirtualRouterPort, up: boolean, tags: Tag[]): void {
  const { routes: table, routes6: table6 } = port.router
  for (const route of port.routes) {
    const tag = up ? table.add(route) : table.remove(route)
    if (tag !== undefined) tags.push(tag)
  }
  for (const route of port.ipv6?.routes ?? []) {
    const tag = up ? table6.add(route) : table6.remove(route)
    if (tag !== undefined) tags.push(tag)
  }
}

/** Adds or replaces an IPv6 entry in a bridge's address table. */
export function addAddress6(
  bridge: VirtualBridge,
  words: Words6,
  { mac, isRouter }: Pick<AddressEntry6, 'mac' | 'isRouter'>,
  tags: Tag[],
): void {
  const old = bridge.addresses6.get(words)
  const tag = old?.tag ?? addressTag(bridge.id, words)
  bridge.addresses6.set(words, { mac, tag, isRouter })
  if (old === undefined) countSolicited(bridge, words, 1)
  noteAddress6(bridge, words, tag, tags)
}

/** Removes an IPv6 entry from a bridge's address table. */
export function removeAddress6(bridge: VirtualBridge, words: Words6, tags: Tag[]): void {
  const entry = bridge.addresses6.get(words)
  if (entry === undefined) return
  bridge.addresses6.delete(words)
  countSolicited(bridge, words, -1)
  noteAddress6(bridge, words, entry.tag, tags)
}

function countSolicited({ solicited }: VirtualBridge, words: Words6, change: 1 | -1): void {
  const low = words[3] & 0xff_ffff
  const count = (solicited.get(low) ?? 0) + change
  if (count === 0) solicited.delete(low)
  else solicited.set(low, count)
}

/** The IPv6 equivalent of `noteAddress`. */
function noteAddress6(bridge: VirtualBridge, words: Words6, tag: Tag, tags: Tag[]): void {
  tags.push(tag, solicitedTag(bridge.id, words[3] & 0xff_ffff))
  for (const port of bridge.routerPorts) {
    port.ipv6?.nextHops.delete(words)
    tags.push(neighborTag(port.id, words))
  }
}

/** Learns or refreshes an IPv6 neighbor, unless the table is full. */
export function learnNeighbor6(
  port: VirtualRouterPort,
  neighbor: LearnedNeighbor & { readonly address: Words6 },
  tags: Tag[],
): void {
  const { ipv6 } = port
  if (ipv6 === undefined) return
  const { address, mac } = neighbor
  const old = ipv6.learned.get(address)
  if (old === undefined && ipv6.learned.size >= limits.learnedAddresses) return
  ipv6.learned.set(address, neighbor)
  if (old?.mac === mac) return
  ipv6.nextHops.delete(address)
  tags.push(neighborTag(port.id, address))
}

/** Removes an IPv6 neighbor that this host has learned. */
export function forgetNeighbor6(port: VirtualRouterPort, address: Words6, tags: Tag[]): void {
  if (port.ipv6?.learned.delete(address) !== true) return
  port.ipv6.nextHops.delete(address)
  tags.push(neighborTag(port.id, address))
}

/** Removes the local and remote IPv6 neighbors for which `isGone` returns true. */
export function forgetNeighbors6(
  port: VirtualRouterPort,
  isGone: (neighbor: Pick<LearnedNeighbor, 'mac' | 'behind'>) => boolean,
  tags: Tag[],
): void {
  const { ipv6 } = port
  if (ipv6 === undefined) return
  for (const table of [ipv6.learned, ipv6.remoteNeighbors] as const)
    for (const neighbor of [...table.values()]) {
      const { address } = neighbor
      if (typeof address === 'number' || !isGone(neighbor)) continue
      table.delete(address)
      ipv6.nextHops.delete(address)
      tags.push(neighborTag(port.id, address))
    }
}
