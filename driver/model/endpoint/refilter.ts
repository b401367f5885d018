/** The replacement of the lists, security groups and bandwidth limits of an existing endpoint. */

import { isDeepStrictEqual } from 'node:util'
import type { Endpoint, Port } from '../../../topology/model.ts'
import { otherEndpointsOf } from '../../../topology/policy/in-force.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import type { EndpointOptions } from '../options/options.ts'
import { policyAsWritten, resolvePolicy } from '../policy/effective.ts'
import { isHeld, putHoldChains, releaseHoldChains } from '../policy/hold.ts'
import type { HostAddresses } from '../policy/host-peers.ts'
import { spelled, withMeaning } from '../policy/meaning.ts'
import { putPolicy, releasePolicy, renewLists } from '../policy/policy.ts'
import { joinGroups, leaveGroups, missingGroups, requireChain } from '../policy/security-group.ts'
import { bypassesGroups, checkOptions, requireNetwork } from './endpoint.ts'
import { checkRates, hasRatePolicy, putRatePolicy, readRates, withDefaults } from './rate.ts'

/** The options of an endpoint, with those of its container's labels. */
export interface Filters extends Pick<EndpointOptions, 'policy' | 'securityGroups' | 'rates'> {
  /** The text of the label from which the groups come. Its groups need not exist, and a missing one allows nothing. */
  readonly groupsLabel?: string | undefined
  readonly defaultEgress: readonly string[] | undefined
}

type PortFilters = Pick<Port, 'inboundChain' | 'outboundChain' | 'portGroups'>

/** Returns whether an endpoint has these filters, as written. */
export function hasFilters(reader: Reader, endpoint: Endpoint, filters: Filters): boolean {
  const { id, policy, writtenPolicy, securityGroups = [], groupsLabel } = endpoint
  const network = requireNetwork(reader, endpoint.network)
  const wanted = spelled(policyAsWritten(filters, network), endpoint)
  return (
    isDeepStrictEqual(wanted, { ...policy, ...writtenPolicy }) &&
    `${groupsOf(reader, filters)}` === `${securityGroups}` &&
    filters.groupsLabel === groupsLabel &&
    hasRatePolicy(reader, id, withDefaults(filters.rates, readRates(network.options)))
  )
}

/** Returns an endpoint as it would be with other filters. @throws DriverError if they cannot be enforced */
export function withFilters(reader: Reader, endpoint: Endpoint, filters: Filters): Endpoint {
  const network = requireNetwork(reader, endpoint.network)
  const { groupsLabel } = filters
  const groups = groupsOf(reader, filters)
  const next = withMeaning(reader, {
    ...withoutFilters(endpoint),
    ...resolvePolicy(reader, filters, network),
    ...(groups.length > 0 && { securityGroups: [...groups] }),
  })
  for (const name of groups) requireChain(reader, name)
  checkOptions(network, next)
  checkRates(withDefaults(filters.rates, readRates(network.options)), bypassesGroups(network))
  return { ...next, ...(groupsLabel !== undefined && { groupsLabel }) }
}

/** Gives an endpoint other filters, and ends its hold. @throws DriverError if they cannot be enforced */
export function refilter(
  draft: Draft,
  endpoint: Endpoint,
  filters: Filters,
  hostAddresses: HostAddresses,
): void {
  const network = requireNetwork(draft, endpoint.network)
  const next = withFilters(draft, endpoint, filters)
  const { securityGroups = [], groupsLabel } = next
  const isMember = securityGroups.length > 0 || groupsLabel !== undefined
  replace(draft, endpoint, next, () => ({
    ...(isMember && joinGroups(draft, next, securityGroups)),
    ...putPolicy(draft, next, hostAddresses),
    ...putRatePolicy(draft, next.id, withDefaults(filters.rates, readRates(network.options))),
  }))
}

/**
 * Closes an endpoint, unless it is closed or deleted. Its empty lists restrict it to its own addresses, and keep the
 * entries of a default from applying on the container's other networks.
 */
export function hold(draft: Draft, id: string): void {
  const endpoint = draft.get('endpoint', id)
  if (endpoint === undefined || isHeld(draft, id)) return
  const network = requireNetwork(draft, endpoint.network)
  const policy = { ingress: [], egress: [] }
  replace(draft, endpoint, { ...withoutFilters(endpoint), policy }, () =>
    putHoldChains(draft, id, network),
  )
}

function groupsOf(reader: Reader, { securityGroups, groupsLabel }: Filters): readonly string[] {
  const missing = groupsLabel === undefined ? [] : missingGroups(reader, securityGroups)
  return securityGroups.filter((name) => !missing.includes(name))
}

function withoutFilters(endpoint: Endpoint): Endpoint {
  const { policy, writtenPolicy, securityGroups, groupsLabel, ...rest } = endpoint
  return rest
}

/** `putChains` creates the objects of the new filters, after those of the old ones have been released. */
function replace(
  draft: Draft,
  before: Endpoint,
  next: Endpoint,
  putChains: () => PortFilters,
): void {
  const port = draft.get('port', next.id)
  if (port?.kind !== 'bridge') return
  const { inboundChain, outboundChain, portGroups, ...bare } = port
  draft.put('port', bare)
  draft.put('endpoint', next)
  releaseHoldChains(draft, next.id)
  leaveGroups(draft, before)
  draft.put('port', { ...bare, ...putChains() })
  releasePolicy(draft, port)
  renewLists(draft, otherEndpointsOf(draft, next))
}
