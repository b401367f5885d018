/**
 * Matching of a host's router ports to BGP peers.
 *
 * A port that is bound to an interface runs BGP on that interface's host. A linked port runs BGP on the host
 * to which it is bound without an interface; that binding names the link to the daemon.
 */
import { createHash } from 'node:crypto'
import { vethName, vethPrefixes } from '../names/interface-name.ts'
import { isWithin } from './cidr.ts'
import type { BgpPeer, Binding, RouterPort } from './model.ts'

/** The weights of learned routes, which are the customary administrative distances. */
export const learnedWeights = { external: 20, internal: 200 } as const

/** Returns the name of the datapath's end of the link between a router port and its BGP daemon. */
export function speakerInterface(port: string): string {
  return vethName('speaker', shortHash(port))
}

/** Returns whether a binding selects the BGP host of a linked port instead of naming an interface. */
export function isSpeakerBinding({ id, interface: name }: Binding): boolean {
  return name.startsWith(vethPrefixes.speaker) && name === speakerInterface(id)
}

/** Returns 11 hexadecimal digits derived from an id, for use in interface names. */
export function shortHash(id: string): string {
  return createHash('sha256').update(`bgp/${id}`).digest('hex').slice(0, 11)
}

/** Returns the router's peers that are in a subnet of the port. */
export function peersAt(port: RouterPort, peers: readonly BgpPeer[]): readonly BgpPeer[] {
  const cidrs = [...port.addresses, ...(port.addresses6 ?? [])]
  return peers.filter(
    ({ router, address }) =>
      router === port.router && cidrs.some((cidr) => isWithin(address, cidr)),
  )
}
