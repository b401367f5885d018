/**
 * Matching of a host's router ports to BGP peers.
 *
 * A port that is bound to an interface runs BGP on that interface's host. A linked port runs BGP on the host
 * to which it is bound without an interface; that binding names the link to the daemon.
 */
import { createHash } from 'node:crypto'
import { contains, parseCidr, parseIp } from '../packet/address.ts'
import type { BgpPeer, Binding, RouterPort } from './model.ts'

/** The weights of learned routes: administrative distances, as routers give them by custom. */
export const learnedWeights = { external: 20, internal: 200 } as const

/** The datapath's end of the link between a router port and the daemon that speaks for it. */
export function speakerInterface(port: string): string {
  return `mb${shortHash(port)}`
}

/** Whether a binding says from which host a linked port speaks, rather than what its interface is. */
export function isSpeakerBinding({ id, interface: name }: Binding): boolean {
  return name.startsWith('mb') && name === speakerInterface(id)
}

/** A name of 11 hexadecimal digits for what belongs to an object. */
export function shortHash(id: string): string {
  return createHash('sha256').update(`bgp/${id}`).digest('hex').slice(0, 11)
}

/** Those of a router's peers that are on the network of its port. */
export function peersAt(port: RouterPort, peers: readonly BgpPeer[]): readonly BgpPeer[] {
  const cidrs = port.addresses.flatMap((text) => parseCidr(text) ?? [])
  return peers.filter(({ router, address }) => {
    const number = parseIp(address)
    return (
      router === port.router &&
      number !== undefined &&
      cidrs.some((cidr) => cidr.prefixLength < 32 && contains(cidr, number))
    )
  })
}
