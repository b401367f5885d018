/** Addition and removal of bridge ports, including the state that was learned on them. */
import type {
  LearnedNeighbor,
  MacEntry,
  VirtualBridgePort,
  VirtualRouterPort,
} from '../device/device.ts'
import type { Tag } from '../table/tag.ts'
import {
  forgetMac,
  forgetNeighbor,
  forgetNeighbors6,
  forgetRemoteNeighbor,
  invalidateDevice,
} from './learned.ts'

/** Adds a port to its bridge, keeping the ports sorted by id. */
export function joinBridge(port: VirtualBridgePort, tags: Tag[]): void {
  const { bridge } = port
  insertById(bridge.ports, port)
  // The first access port makes the bridge VLAN-aware.
  if (port.vlan !== 0 && ++bridge.accessPorts === 1) invalidateDevice(bridge, tags)
  tags.push(bridge.floodTag)
}

/** Removes a port from its bridge, with its MAC entries and neighbors. */
export function leaveBridge(port: VirtualBridgePort, tags: Tag[]): void {
  const { bridge } = port
  forgetNeighborsBehind(port, tags)
  forgetBehind(port, () => true, tags)
  bridge.ports.splice(bridge.ports.indexOf(port), 1)
  if (port.vlan !== 0 && --bridge.accessPorts === 0) invalidateDevice(bridge, tags)
  tags.push(bridge.floodTag)
}

/** Flushes the state that was learned on a port that has lost its interface. */
export function forgetLearned(port: VirtualBridgePort, tags: Tag[]): void {
  forgetNeighborsBehind(port, tags)
  if (port.bridge.learnedMacs > 0) forgetBehind(port, ({ learned }) => learned, tags)
}

/**
 * Flushes the routers' neighbors behind a port that is no longer bound. Another workload may get their
 * addresses, so the routers must resolve them again.
 */
export function forgetNeighborsBehind(port: VirtualBridgePort, tags: Tag[]): void {
  const { bridge } = port
  if (![...bridge.routerPorts].some(hasNeighbors)) return
  const macs = new Set<number>()
  for (const entry of bridge.macs.values()) if (entry.port === port) macs.add(entry.mac)
  // An idle MAC entry may have expired before the neighbor entry.
  const isGone = ({ mac, behind }: Pick<LearnedNeighbor, 'mac' | 'behind'>): boolean =>
    macs.has(mac) || behind === port.id
  for (const router of bridge.routerPorts) {
    for (const [address, neighbor] of router.learned)
      if (isGone(neighbor)) forgetNeighbor(router, address >>> 0, tags)
    for (const [address, mac] of router.remoteNeighbors)
      if (macs.has(mac)) forgetRemoteNeighbor(router, address >>> 0, tags)
    forgetNeighbors6(router, isGone, tags)
  }
}

function hasNeighbors({ learned, remoteNeighbors, ipv6 }: VirtualRouterPort): boolean {
  return (
    learned.size +
      remoteNeighbors.size +
      (ipv6?.learned.size ?? 0) +
      (ipv6?.remoteNeighbors.size ?? 0) >
    0
  )
}

function forgetBehind(
  port: VirtualBridgePort,
  goes: (entry: MacEntry) => boolean,
  tags: Tag[],
): void {
  const gone: MacEntry[] = []
  for (const entry of port.bridge.macs.values())
    if (entry.port === port && goes(entry)) gone.push(entry)
  for (const entry of gone) forgetMac(entry, tags)
}

function insertById(ports: VirtualBridgePort[], port: VirtualBridgePort): void {
  let low = 0
  let high = ports.length
  while (low < high) {
    const middle = (low + high) >>> 1
    if ((ports[middle]?.id ?? '') < port.id) low = middle + 1
    else high = middle
  }
  ports.splice(low, 0, port)
}
