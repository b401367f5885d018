/** Storage of an uplink's egress modes in `uplink.egress`. */
import { subnetOf } from '../../topology/cidr.ts'
import type { Network, Uplink } from '../../topology/model.ts'
import type { EgressMode } from '../../topology/schema/docker.ts'
import type { Reader } from '../../topology/store/store.ts'
import { egressSubnets, servedNetworks, uplinkOn } from './link.ts'
import { egressesViaProvider, uplinkRouters } from './select.ts'

/** An endpoint address whose mode differs from its subnet's, because the subnet changed after it started. */
export interface EndpointEgress {
  readonly endpoint: string
  readonly address: string
  readonly mode: EgressMode
}

/** The addresses that an uplink routes without NAT. All other addresses use NAT. */
export interface RoutedAddresses {
  readonly subnets: readonly string[]
  readonly overrides: readonly EndpointEgress[]
}

/** Returns the addresses that an uplink currently routes, or undefined if it is not set up yet. */
export function currentModes({ egress }: Uplink): RoutedAddresses | undefined {
  if (egress === undefined) return undefined
  const subnets = egress.subnets.flatMap(({ subnet, mode }) => (mode === 'routed' ? [subnet] : []))
  return { subnets, overrides: egress.endpoints }
}

/** Returns the uplink with its egress modes, as it should be stored. */
export function withEgress(reader: Reader, uplink: Uplink, routed: RoutedAddresses): Uplink {
  const routerOf = uplinkRouters(reader)
  const served = servedNetworks(reader, uplink.router)
    .filter((network) => routerOf(network) === uplink.router)
    .flatMap((network) => egressSubnets(network).map(({ subnet }) => subnetOf(subnet)))
  const routedSubnets = new Set(routed.subnets)
  const subnets = [...new Set([...routed.subnets, ...served])]
    .sort()
    .map((subnet) => ({ subnet, mode: routedSubnets.has(subnet) ? 'routed' : 'nat' }) as const)
  return { ...uplink, egress: { subnets, endpoints: [...routed.overrides] } }
}

/** Returns a function that lists the egress mode of each subnet of a network on one host. */
export function networkEgress(reader: Reader, host: string) {
  const routerOf = uplinkRouters(reader)
  return (network: Network): readonly { subnet: string; mode: EgressMode }[] => {
    const router = routerOf(network) ?? ''
    const uplink = uplinkOn(reader, host, router)
    if (uplink === undefined) return []
    const subnets = currentModes(uplink)?.subnets ?? []
    // A tenant that leaves through its provider is translated on the link between the two routers.
    const isTranslated = network.provider !== undefined && egressesViaProvider(reader, router)
    return egressSubnets(network).map(({ subnet }) => ({
      subnet,
      mode: !isTranslated && subnets.includes(subnetOf(subnet)) ? 'routed' : 'nat',
    }))
  }
}
