/** Reconciliation of an uplink's chains in the store. */

import { isDeepStrictEqual } from 'node:util'
import type { Rule } from '../../topology/model.ts'
import type { Draft, Reader } from '../../topology/store/store.ts'
import { uplinkChains } from '../../topology/uplink.ts'
import type { RoutedAddresses } from './egress.ts'
import { rulesOf } from './link.ts'
import type { LinkPortMapping } from './port-mapping.ts'
import type { RoutedSubnet } from './routed-subnet.ts'
import { allPorts, type LinkEnds, routedRules, uplinkRules } from './uplink-rule.ts'
import { uplinkRules6 } from './uplink6.ts'

/** A link that applies NAT on one of its ports. */
export interface NatLink extends LinkEnds {
  readonly portMappings: readonly LinkPortMapping[]
  /** The addresses that bypass NAT, and their ranges with gateway addresses. Undefined for a tenant link. */
  readonly routed?: {
    readonly addresses: RoutedAddresses
    readonly subnets: readonly RoutedSubnet[]
  }
}

/** Returns whether the link's port has its chains and they contain exactly the desired rules. */
export function hasDesiredRules(reader: Reader, link: NatLink): boolean {
  const chains = uplinkChains(link.id)
  const port = reader.get('port', link.id)
  if (port?.inboundChain !== chains.inbound || port.outboundChain !== chains.outbound) return false
  const wanted = wantedRules(link)
  return (
    wanted.every((rule) => isDeepStrictEqual(reader.get('rule', rule.id), rule)) &&
    existingRules(reader, link.id).length === wanted.length
  )
}

/** Writes the link's chains. The port must exist. */
export function completeRules(draft: Draft, link: NatLink): void {
  if (hasDesiredRules(draft, link)) return
  const chains = uplinkChains(link.id)
  const port = draft.get('port', link.id)
  if (port === undefined) return
  for (const id of Object.values(chains))
    if (draft.get('chain', id) === undefined) draft.put('chain', { id })
  const wanted = wantedRules(link)
  const ids = new Set(wanted.map(({ id }) => id))
  for (const { id } of existingRules(draft, link.id)) if (!ids.has(id)) draft.delete('rule', id)
  for (const rule of wanted)
    if (!isDeepStrictEqual(draft.get('rule', rule.id), rule)) draft.put('rule', rule)
  draft.put('port', {
    ...port,
    inboundChain: chains.inbound,
    outboundChain: chains.outbound,
  })
}

function wantedRules(link: NatLink): readonly Rule[] {
  // Every host writes a tenant link's rules, so another port range there needs a new host format.
  const sourcePorts = link.routed === undefined ? undefined : allPorts
  return [
    ...uplinkRules(link, link.portMappings, sourcePorts),
    ...(link.routed === undefined
      ? []
      : routedRules(link, link.routed.addresses, link.routed.subnets, link.portMappings)),
    ...uplinkRules6(link.id, link.link6, link.portMappings, sourcePorts),
  ]
}

function existingRules(reader: Reader, id: string): readonly Rule[] {
  return Object.values(uplinkChains(id)).flatMap((chain) => rulesOf(reader, chain))
}
