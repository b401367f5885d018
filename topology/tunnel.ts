/** Allocation of tunnel keys, and the MTU that remains after encapsulation. */
import { createHash } from 'node:crypto'
import { tunnelPorts } from '../packet/vxlan.ts'
import { TopologyError } from './error.ts'
import type { Binding, Host, TunnelZone, ZoneMember } from './model.ts'
import { tunnelKeyMark } from './references.ts'
import type { Draft, Reader } from './store/store.ts'
import { isTunnelKey, tunnelKeyMax, tunnelKeysLike } from './tunnel-key.ts'

/** The id of the encrypted zone. Hosts use their common zone with the lowest id, and this one sorts before any UUID. */
export const encryptedZone = '0-encrypted'

/** The UDP port of the zones that must not use VXLAN's standard port, which Docker's overlay networks need. */
export const ownTunnelPort = 7382

/** Returns the UDP port of a zone. GRE has none. */
export function udpPortOf({ encapsulation, udpPort }: TunnelZone): number | undefined {
  return encapsulation === 'gre' ? undefined : (udpPort ?? tunnelPorts[encapsulation])
}

/** The number of keys to try. With half of all keys in use, one search in 2^64 fails. */
const triesMax = 64

/** The encapsulation overhead in bytes, excluding the outer IP header. */
const overheads = {
  // Outer UDP and VXLAN, inner Ethernet.
  vxlan: 8 + 8 + 14,
  // GRE with a key, inner Ethernet.
  gre: 8 + 14,
  // Outer UDP and Geneve without options, inner Ethernet.
  geneve: 8 + 8 + 14,
} as const

/**
 * Binds a port to an interface, and allocates a tunnel key that is unique in the cluster. A bound port
 * retains its key, even if it moves to another host.
 * @throws TopologyError if no key is free
 */
export function bindPort(draft: Draft, binding: Binding): Binding {
  const existing = draft.get('binding', binding.id)?.tunnelKey
  const tunnelKey = binding.tunnelKey ?? existing ?? freeTunnelKey(draft, binding.id)
  const bound = { ...binding, tunnelKey }
  draft.put('binding', bound)
  return bound
}

/**
 * Returns a free key. The search depends on the port's id, so concurrent allocations rarely collide.
 * @throws TopologyError if no key is free
 */
export function freeTunnelKey(draft: Draft, port: string): number {
  for (let step = 0; step < triesMax; step++) {
    const hash = createHash('sha256').update(`${port}/${step}`).digest()
    const key = (hash.readUInt32BE(0) % tunnelKeyMax) + 1
    if (!isTunnelKey(key) || draft.isClaimed(tunnelKeyMark(key))) continue
    if (!tunnelKeysLike(key).some((like) => draft.isClaimed(tunnelKeyMark(like)))) return key
  }
  const message = `port ${port}: no tunnel key is free; delete unused ports`
  throw new TopologyError('CONFLICT', message)
}

/**
 * Returns the largest MTU that fits into the tunnels of all of a host's zones, or undefined if it is in no
 * zone. This is the MTU of the underlay interface minus the encapsulation overhead.
 */
export function overlayMtu(reader: Reader, hostId: string): number | undefined {
  return smallestMtu(
    reader,
    reader.list('zoneMember').filter(({ host }) => host === hostId),
  )
}

/** Returns the smallest `overlayMtu` of all hosts, which is safe for a network that spans them. */
export function clusterMtu(reader: Reader): number | undefined {
  return smallestMtu(reader, reader.list('zoneMember'))
}

function smallestMtu(reader: Reader, members: readonly ZoneMember[]): number | undefined {
  const mtus = members.flatMap(({ zone: zoneId, host, address, local }) => {
    const zone = reader.get('tunnelZone', zoneId)
    const underlay = underlayMtu(reader.get('host', host), local ?? address)
    return zone === undefined || underlay === undefined
      ? []
      : [underlay - overheadOf(zone, address)]
  })
  return mtus.length === 0 ? undefined : Math.min(...mtus)
}

/** Returns the number of bytes that a zone's encapsulation adds to a packet. */
export function overheadOf({ encapsulation }: TunnelZone, address: string): number {
  return overheads[encapsulation] + (address.includes(':') ? 40 : 20)
}

/** Returns the MTU of the host interface that has an address. */
export function underlayMtu(host: Host | undefined, address: string): number | undefined {
  return host?.interfaces?.find(({ addresses }) =>
    addresses.some((cidr) => cidr.slice(0, cidr.indexOf('/')) === address),
  )?.mtu
}
