/** Selection of the routers that run BGP on this host, with their ports and peers. */

import { formatIp, parseIp } from '../packet/address.ts'
import type { Problem } from '../problems/index.ts'
import { isSpeakerBinding, peersAt, shortHash, speakerInterface } from '../topology/bgp.ts'
import {
  addressOf,
  canonicalAddress,
  isIpv6,
  isWithin,
  lengthOf,
  subnetOf,
} from '../topology/cidr.ts'
import { groupBy } from '../topology/group-by.ts'
import type { BgpPeer, Router, RouterPort } from '../topology/model.ts'
import { referrers } from '../topology/referrers.ts'
import type { Reader } from '../topology/store/store.ts'

/** A router port that has a BGP peer in its subnet. */
export interface BgpPort {
  readonly id: string
  /** The interface that the port is bound to, or undefined if the port is linked to another device. */
  readonly interface: string | undefined
  /** The datapath end of the link to the daemon. `inner` is the daemon's end. */
  readonly link: string
  readonly inner: string
  readonly mac: string
  /** The port's IPv4 addresses, and its IPv6 addresses that have a peer in their subnet. */
  readonly addresses: readonly string[]
  /** The peers, with their addresses in canonical form. */
  readonly peers: readonly BgpPeer[]
}

/** A router with a daemon on this host. */
export interface BgpRouter {
  readonly id: string
  /** The router's name, or its id if it has no name. */
  readonly name: string
  readonly asn: number
  /** The BGP identifier, which must be unique in the AS. A new daemon takes the lowest IPv4 address of its ports. */
  readonly routerId: string
  readonly ports: readonly BgpPort[]
  readonly networks: readonly string[]
}

/** The sessions of one port, and the host that runs them. */
export interface PlacedPort {
  readonly host: string
  readonly router: Router & { readonly asn: number }
  readonly port: BgpPort
}

/** Returns the ports that run BGP on any host, sorted by router and id. */
export function placePorts(reader: Reader): readonly PlacedPort[] {
  const all = groupBy(reader.list('bgpPeer'), ({ router }) => router)
  return [...all.keys()].sort().flatMap((id) => {
    const router = reader.get('router', id)
    if (router?.asn === undefined || !router.adminUp) return []
    const { asn } = router
    const ports = referrers(reader, 'port', 'router', id).toSorted((a, b) => (a.id < b.id ? -1 : 1))
    return ports.flatMap((port) => {
      if (port.kind !== 'router' || !port.adminUp || !isLinkUp(reader, port)) return []
      const speaker = speakerOf(reader, port)
      const peers = speaker === undefined ? [] : peersAt(port, all.get(id) ?? [])
      if (speaker === undefined || peers.length === 0) return []
      return {
        host: speaker.host,
        router: { ...router, asn },
        port: describePort(port, speaker.interface, peers),
      }
    })
  })
}

/**
 * Returns the routers that run BGP on `host`, sorted by id. A new BGP identifier resets all sessions, so a daemon
 * keeps the one that `identifierInUse` returns for its router, until another speaker in its AS gets that address.
 */
export function planRouters(
  reader: Reader,
  host: string,
  identifierInUse: (router: string) => string | undefined = () => undefined,
): readonly BgpRouter[] {
  const all = placePorts(reader)
  const local = all.filter((speaker) => speaker.host === host)
  return [...groupBy(local, ({ router }) => router.id).values()].flatMap((placed) => {
    const router = placed[0]?.router
    const ports = placed.map(({ port }) => port)
    if (router === undefined) return []
    const { id, name = id, asn } = router
    const networks = referrers(reader, 'bgpNetwork', 'router', id).map(({ prefix }) =>
      subnetOf(prefix),
    )
    const current = identifierInUse(id)
    const isTaken = all.some(
      (other) =>
        other.router.asn === asn &&
        !placed.includes(other) &&
        other.port.addresses.some((cidr) => addressOf(cidr) === current),
    )
    const routerId = current === undefined || isTaken ? routerIdOf(ports) : current
    return { id, name, asn, routerId, ports, networks: networks.sort() }
  })
}

/** Returns a problem for each family in which a router has networks to advertise, but only peers of the other. */
export function findNetworkProblems(reader: Reader): readonly Problem[] {
  const sides = groupBy(
    reader.list('bgpNetwork'),
    ({ router, prefix }) => `${router} ${isIpv6(prefix)}`,
  )
  return [...sides.values()].flatMap(([network]): readonly Problem[] => {
    if (network === undefined) return []
    const { router, prefix } = network
    const peers = referrers(reader, 'bgpPeer', 'router', router)
    if (peers.length === 0 || peers.some(({ address }) => isIpv6(address) === isIpv6(prefix)))
      return []
    return [
      {
        code: 'bgp-network-unadvertised',
        router: reader.get('router', router)?.name ?? router,
        prefix,
      },
    ]
  })
}

/** Returns a problem for each peer that no host can open a session with. */
export function findPeerProblems(reader: Reader): readonly Problem[] {
  return reader.list('bgpPeer').flatMap((peer): readonly Problem[] => {
    const router = reader.get('router', peer.router)
    const subject = { router: router?.name ?? peer.router, peer: peer.address }
    if (router?.asn === undefined) return [{ code: 'bgp-asn-missing', ...subject }]
    const adjacent = referrers(reader, 'port', 'router', peer.router)
      .filter((port) => port.kind === 'router')
      .filter((port) => peersAt(port, [peer]).length > 0)
    const [first] = adjacent
    if (first === undefined) return [{ code: 'bgp-peer-unreachable', ...subject }]
    if (adjacent.some((port) => speakerOf(reader, port) !== undefined)) return []
    const code = first.peer === undefined ? 'bgp-port-unbound' : 'bgp-speaker-missing'
    return [{ code, ...subject, port: first.id }]
  })
}

/** Returns the host that runs BGP for a port, and the port's interface if it is bound to one. */
function speakerOf(
  reader: Reader,
  { id, peer }: RouterPort,
): { readonly host: string; readonly interface: string | undefined } | undefined {
  const binding = reader.get('binding', id)
  if (binding === undefined || isSpeakerBinding(binding) !== (peer !== undefined)) return undefined
  return { host: binding.host, interface: peer === undefined ? binding.interface : undefined }
}

/** Returns false if the port is linked to a port or device that is administratively down. */
function isLinkUp(reader: Reader, { peer }: RouterPort): boolean {
  const end = peer === undefined ? undefined : reader.get('port', peer)
  if (end === undefined) return true
  const device =
    end.kind === 'bridge' ? reader.get('bridge', end.bridge) : reader.get('router', end.router)
  return end.adminUp && device?.adminUp === true
}

function describePort(
  { id, mac, addresses, addresses6 = [] }: RouterPort,
  name: string | undefined,
  peers: readonly BgpPeer[],
): BgpPort {
  return {
    id,
    interface: name,
    link: speakerInterface(id),
    inner: `p${shortHash(id)}`,
    mac,
    addresses: [
      ...addresses,
      ...addresses6
        .filter((cidr) => peers.some(({ address }) => isWithin(address, cidr)))
        .map((cidr) => `${addressOf(cidr)}/${lengthOf(cidr)}`),
    ],
    peers: peers
      .map((peer) => ({ ...peer, address: canonicalAddress(peer.address) }))
      .sort((a, b) => (a.address < b.address ? -1 : 1)),
  }
}

function routerIdOf(ports: readonly BgpPort[]): string {
  const all = ports
    .flatMap(({ addresses }) => addresses)
    .flatMap((cidr) => parseIp(addressOf(cidr)) ?? [])
  if (all.length > 0) return formatIp(Math.min(...all))
  // Any nonzero number is valid (RFC 6286), but some routers require a unicast address. This one is in 10.0.0.0/8.
  return formatIp(0x0a00_0000 + Number.parseInt(shortHash(ports[0]?.id ?? '').slice(0, 6), 16))
}
