/** The content and schedule of router advertisements (RFC 4861 section 6.2). */
import type { RouterAnnouncement } from '../packet/build6.ts'
import { isActive, type VirtualPort, type VirtualRouterPort } from '../simulator/device/device.ts'

/** Returns the advertisement of a port, or undefined if advertisements are disabled. */
export function announcementOf(port: VirtualRouterPort): RouterAnnouncement | undefined {
  const { ipv6, mac } = port
  const advertisement = ipv6?.advertisement
  if (advertisement === undefined) return undefined
  const prefixes = advertisement.prefixes.map(({ address: network, prefixLength, autonomous }) => ({
    network,
    prefixLength,
    autonomous,
    validSeconds: advertisement.valid,
    preferredSeconds: Math.min(advertisement.preferred, advertisement.valid),
  }))
  return {
    mac,
    lifetimeSeconds: advertisement.lifetime,
    managed: advertisement.managed,
    otherConfiguration: advertisement.otherConfiguration,
    mtu: clientMtu(port),
    prefixes,
    // The servers outlast two lost advertisements (RFC 8106 section 5.1).
    dns: { servers: advertisement.dnsServers, lifetimeSeconds: 3 * advertisement.interval },
  }
}

function clientMtu({ mtu, peer }: VirtualRouterPort): number {
  if (mtu !== 0 || peer === undefined) return mtu
  return peer.kind === 'bridge' ? peer.bridge.clientMtu : peer.mtu
}

/** Returns the router ports whose advertisement is due, and schedules the next one for each. */
export function takeDue(ports: Iterable<VirtualPort>, nowMs: number): readonly VirtualRouterPort[] {
  const due: VirtualRouterPort[] = []
  for (const port of ports) {
    if (port.kind !== 'router' || port.ipv6?.advertisement === undefined) continue
    if (nowMs < port.ipv6.advertiseMs || !isActive(port) || !port.router.adminUp) continue
    port.ipv6.advertiseMs = nowMs + spread(port.id, port.ipv6.advertisement.interval * 1000)
    due.push(port)
  }
  return due
}

/** Returns 75 to 100 percent of the interval, so that the routers on a link do not synchronize. */
function spread(id: string, intervalMs: number): number {
  let hash = 0
  for (const letter of id) hash = (Math.imul(hash, 31) + (letter.codePointAt(0) ?? 0)) >>> 0
  return Math.round(intervalMs * (0.75 + (hash % 256) / 1024))
}
