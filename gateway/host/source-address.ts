/**
 * The source addresses that networks request for their egress traffic. The host selects one by the packet's source:
 * a routed range, or the router's link address, which stands for all subnets that use NAT.
 */
import type { Links } from '../../datapath/link.ts'
import type { Problem } from '../../problems/index.ts'
import { addressOf, cidrsOverlap, hostCidr, isIpv6, subnetOf } from '../../topology/cidr.ts'
import type { Uplink } from '../../topology/model.ts'
import { sourceAddressOf } from '../../topology/source-address.ts'
import type { Reader } from '../../topology/store/store.ts'
import type { RoutedAddresses } from '../uplink/egress.ts'
import { egressSubnets, routerAddressOf, servedNetworks } from '../uplink/link.ts'
import { link6Of } from '../uplink/uplink6.ts'

/** The address to which the host translates the egress traffic of a range. */
export interface EgressSource {
  readonly range: string
  readonly address: string
}

/** The source addresses of one uplink. Traffic from other ranges is masqueraded. */
export interface EgressSources {
  readonly applied: readonly EgressSource[]
  /** The subnets that share the link address with a subnet that has another source address. */
  readonly ambiguous: readonly EgressSource[]
}

/** Returns the source addresses of an uplink, or undefined if no network requests one. */
export function egressSourcesOf(
  reader: Reader,
  uplink: Uplink,
  { subnets: routed, overrides }: RoutedAddresses,
): EgressSources | undefined {
  // A multi-host network is stored once for each host, with the addresses of that host.
  const subnets = servedNetworks(reader, uplink.router)
    .filter(({ host = uplink.host }) => host === uplink.host)
    .flatMap((network) =>
      egressSubnets(network).map(({ subnet }) => ({
        range: subnetOf(subnet),
        address: sourceAddressOf(network, isIpv6(subnet) ? 6 : 4),
      })),
    )
  if (!subnets.some(hasAddress)) return undefined
  const usesNat = ({ range }: Pick<EgressSource, 'range'>) =>
    !routed.includes(range) ||
    overrides.some(({ mode, address }) => mode === 'nat' && cidrsOverlap(hostCidr(address), range))
  const applied = subnets.filter(hasAddress)
  const ambiguous: EgressSource[] = []
  for (const link of [routerAddressOf(uplink), link6Of(reader, uplink)?.inside]) {
    if (link === undefined) continue
    const hidden = subnets.filter(
      (subnet) => isIpv6(subnet.range) === isIpv6(link) && usesNat(subnet),
    )
    const [address, ...others] = new Set(hidden.map((source) => source.address))
    if (others.length > 0) ambiguous.push(...hidden.filter(hasAddress))
    else if (address !== undefined) applied.push({ range: hostCidr(link), address })
  }
  return { applied, ambiguous }
}

function hasAddress(source: {
  range: string
  address: string | undefined
}): source is EgressSource {
  return source.address !== undefined
}

/** Returns the source address for a range or a /32 that an uplink sends from, or undefined for masquerading. */
export function findEgressSource(
  sources: EgressSources | undefined,
  cidr: string,
): string | undefined {
  return sources?.applied.find(({ range }) => cidrsOverlap(range, cidr))?.address
}

/** Returns a problem for each source address that the host no longer has, or cannot apply. */
export function findSourceProblems(all: readonly EgressSources[], links: Links): Problem[] {
  if (all.length === 0) return []
  const assigned = [...links.addresses(), ...links.addresses6()].map(({ cidr }) => addressOf(cidr))
  const wanted = new Set(all.flatMap(({ applied }) => applied.map(({ address }) => address)))
  return [
    ...[...wanted]
      .filter((address) => !assigned.includes(address))
      .map((address): Problem => ({ code: 'source-address-missing', address })),
    ...all
      .flatMap(({ ambiguous }) => ambiguous)
      .map(
        ({ range: subnet, address }): Problem => ({
          code: 'source-address-unused',
          subnet,
          address,
        }),
      ),
  ]
}
