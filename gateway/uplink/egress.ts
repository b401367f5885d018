/**
 * Storage of an uplink's egress modes in `uplink.egress`.
 *
 * Agents before host format 7 ignore an uplink that has this field. While such an agent is running, the
 * field is therefore removed from all uplinks. An uplink without the field has its modes only in its rules,
 * and `modesFromRules` recovers them. That is also how a store of an earlier version is migrated.
 */
import { addressOf, subnetOf } from '../../topology/cidr.ts'
import { egressFormat, isReadByAll } from '../../topology/host-format.ts'
import type { Network, Uplink } from '../../topology/model.ts'
import type { EgressMode } from '../../topology/schema/docker.ts'
import type { Reader } from '../../topology/store/store.ts'
import { uplinkChains, withoutEgress } from '../../topology/uplink.ts'
import { egressSubnets, rulesOf, servedNetworks, uplinkOn, uplinksOfRouter } from './link.ts'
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

/** The parts of rule ids that precede the subnet or endpoint. They are stored, so they must not change. */
export const egressRuleNames = {
  subnet: 'subnet',
  routed: 'own-of',
  routed6: 'own6-of',
  nat: 'link-of',
  nat6: 'link6-of',
} as const

/** Returns the addresses that an uplink currently routes, or undefined if it is not set up yet. */
export function currentModes(reader: Reader, { id, egress }: Uplink): RoutedAddresses | undefined {
  if (egress === undefined) return modesFromRules(reader, id)
  const subnets = egress.subnets.flatMap(({ subnet, mode }) => (mode === 'routed' ? [subnet] : []))
  return { subnets, overrides: egress.endpoints }
}

/** Returns the uplink as it should be stored: with its egress modes if all running agents can read them. */
export function withEgress(reader: Reader, uplink: Uplink, routed: RoutedAddresses): Uplink {
  if (!isReadByAll(reader, egressFormat)) return withoutEgress(uplink)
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

/** Returns a router's uplinks on any host that a running agent cannot read. Their own host may be down. */
export function unreadableUplinks(reader: Reader, router: string): readonly Uplink[] {
  if (isReadByAll(reader, egressFormat)) return []
  return uplinksOfRouter(reader, router).filter(({ egress }) => egress !== undefined)
}

/** Returns the routers that have unreadable uplinks. */
export function routersWithUnreadableUplinks(reader: Reader): readonly string[] {
  if (isReadByAll(reader, egressFormat)) return []
  return reader.list('uplink').flatMap(({ router, egress }) => (egress === undefined ? [] : router))
}

/** Returns a function that lists the egress mode of each subnet of a network on one host. */
export function networkEgress(reader: Reader, host: string) {
  const routerOf = uplinkRouters(reader)
  return (network: Network): readonly { subnet: string; mode: EgressMode }[] => {
    const router = routerOf(network) ?? ''
    const uplink = uplinkOn(reader, host, router)
    if (uplink === undefined) return []
    const subnets = currentModes(reader, uplink)?.subnets ?? []
    // A tenant that leaves through its provider is translated on the link between the two routers.
    const isTranslated = network.provider !== undefined && egressesViaProvider(reader, router)
    return egressSubnets(network).map(({ subnet }) => ({
      subnet,
      mode: !isTranslated && subnets.includes(subnetOf(subnet)) ? 'routed' : 'nat',
    }))
  }
}

function modesFromRules(reader: Reader, id: string): RoutedAddresses | undefined {
  const { outbound } = uplinkChains(id)
  if (reader.get('port', id)?.outboundChain !== outbound) return undefined
  const rules = rulesOf(reader, outbound)
  const read = (kind: keyof typeof egressRuleNames) => {
    const prefix = `${outbound}-${egressRuleNames[kind]}-`
    return rules
      .filter((rule) => rule.id.startsWith(prefix))
      .map((rule) => ({
        key: rule.id.slice(prefix.length),
        src: rule.condition?.src?.is ?? '0.0.0.0/0',
      }))
  }
  const overrides = (['routed', 'nat'] as const).flatMap((mode) =>
    [...read(mode), ...read(`${mode}6`)].map(({ key, src }) => ({
      endpoint: key,
      address: addressOf(src),
      mode,
    })),
  )
  return { subnets: read('subnet').map(({ src }) => src), overrides }
}
