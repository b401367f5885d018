/** Selection of the routers that run BGP on this host, with their ports and peers. */

import { parseCidr, parseIp } from '../../packet/address.ts'
import type { Problem } from '../../text/problem/index.ts'
import { isSpeakerBinding, peersAt, shortHash, speakerInterface } from '../../topology/bgp.ts'
import type { BgpPeer, Router, RouterPort } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'

/** A router port that has a BGP peer in its subnet. */
export interface BgpPort {
  readonly id: string
  /** The interface that the port is bound to, or undefined if the port is linked to another device. */
  readonly interface: string | undefined
  /** The datapath end of the link to the daemon. `inner` is the daemon's end. */
  readonly link: string
  readonly inner: string
  readonly mac: string
  readonly addresses: readonly string[]
  readonly peers: readonly BgpPeer[]
}

/** A router with a daemon on this host. */
export interface BgpRouter {
  readonly id: string
  /** The router's name, or its id if it has no name. */
  readonly name: string
  readonly asn: number
  /** The BGP identifier, which must be unique in the AS. It is the lowest address of the ports. */
  readonly routerId: string
  readonly ports: readonly BgpPort[]
  readonly networks: readonly string[]
}

/** Returns the routers that run BGP on `host`, sorted by id. */
export function planRouters(reader: Reader, host: string): readonly BgpRouter[] {
  const peers = reader.list('bgpPeer')
  if (peers.length === 0) return []
  const routers = reader.list('router').flatMap((router) => describe(reader, host, router, peers))
  return routers.toSorted((a, b) => (a.id < b.id ? -1 : 1))
}

/** Returns a problem for each peer that no host can open a session with. */
export function findPeerProblems(reader: Reader): readonly Problem[] {
  const ports = reader.list('port').filter((port) => port.kind === 'router')
  return reader.list('bgpPeer').flatMap((peer): readonly Problem[] => {
    const router = reader.get('router', peer.router)
    const subject = { router: router?.name ?? peer.router, peer: peer.address }
    if (router?.asn === undefined) return [{ code: 'bgp-asn-missing', ...subject }]
    const adjacent = ports.filter((port) => peersAt(port, [peer]).length > 0)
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

function describe(
  reader: Reader,
  host: string,
  router: Router,
  all: readonly BgpPeer[],
): readonly BgpRouter[] {
  const { id, name = id, asn, adminUp } = router
  if (asn === undefined || !adminUp || !all.some((peer) => peer.router === id)) return []
  const ports = reader.list('port').flatMap((port) => {
    if (port.kind !== 'router' || port.router !== id || !port.adminUp) return []
    const speaker = speakerOf(reader, port)
    const peers = speaker?.host === host && isLinkUp(reader, port) ? peersAt(port, all) : []
    return peers.length === 0 ? [] : [describePort(port, speaker?.interface, peers)]
  })
  if (ports.length === 0) return []
  const networks = reader.list('bgpNetwork').filter((network) => network.router === id)
  return [
    {
      id,
      name,
      asn,
      routerId: routerIdOf(ports),
      ports: ports.toSorted((a, b) => (a.id < b.id ? -1 : 1)),
      networks: networks.map(({ prefix }) => prefix).sort(),
    },
  ]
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
  { id, mac, addresses }: RouterPort,
  name: string | undefined,
  peers: readonly BgpPeer[],
): BgpPort {
  return {
    id,
    interface: name,
    link: speakerInterface(id),
    inner: `p${shortHash(id)}`,
    mac,
    addresses,
    peers: peers.toSorted((a, b) => (a.address < b.address ? -1 : 1)),
  }
}

function routerIdOf(ports: readonly BgpPort[]): string {
  const all = ports
    .flatMap(({ addresses }) => addresses)
    .flatMap((text) => (parseCidr(text) === undefined ? [] : (text.split('/')[0] ?? [])))
  const [lowest = '0.0.0.1'] = all.sort((a, b) => (parseIp(a) ?? 0) - (parseIp(b) ?? 0))
  return lowest
}
