/** Problems of BGP speakers and peers. */
import type { Catalog, Failure } from './catalog.ts'

interface Peer {
  readonly router: string
  readonly peer: string
}

interface PeerPort extends Peer {
  readonly port: string
}

const subject = ({ router, peer }: Peer) => `BGP peer ${peer} of router ${router}`

/** The catalog of BGP problems. */
export const bgpProblems = {
  'bgp-failed': ({ reason }: Failure) => `BGP: ${reason}`,
  'bgp-isolated': () =>
    'BGP networks are withdrawn because the store and all other hosts are unreachable; check the ' +
    'underlay network of this host',
  'bgp-route-limit': (p: { router: string; ignored: number; limit: number }) =>
    `router ${p.router}: ${p.ignored} learned routes are ignored because the limit is ${p.limit}; ` +
    'raise MIDONET_BGP_ROUTES',
  'bgp-unresponsive': (p: { router: string }) =>
    `BGP of router ${p.router}: FRR is not responding, so the state of its sessions is unknown; the agent ` +
    'restarts FRR after 15 seconds',
  'bgp-network-unadvertised': (p: { router: string; prefix: string }) =>
    `router ${p.router}: ${p.prefix} is not advertised, because no BGP peer has an address of that family; ` +
    'add such a peer',
  'bgp-asn-missing': (p: Peer) => `${subject(p)}: the router has no AS number; set asn`,
  'bgp-peer-unreachable': (p: Peer) =>
    `${subject(p)}: the router has no port in the peer's subnet; add such a port`,
  'bgp-port-unbound': (p: PeerPort) =>
    `${subject(p)}: port ${p.port} is not bound to an interface; add a binding`,
  'bgp-speaker-missing': (p: PeerPort) =>
    `${subject(p)}: port ${p.port} is linked, but no host runs BGP for it; choose a host with: ` +
    `midonet cli host HOST add binding port ${p.port}`,
} satisfies Catalog
