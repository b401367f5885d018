/** The replacement of the lists, security groups and bandwidth limits of an existing endpoint. */

import { isDeepStrictEqual } from 'node:util'
import type { Endpoint } from '../../../topology/model.ts'
import { otherEndpointsOf } from '../../../topology/policy/in-force.ts'
import type { Draft } from '../../../topology/store/store.ts'
import type { EndpointOptions } from '../options/options.ts'
import { checkOwnList, resolvePolicy } from '../policy/effective.ts'
import type { HostAddresses } from '../policy/host-peers.ts'
import { hold, isHeld, liftHold } from '../policy/label-hold.ts'
import { putPolicy, releasePolicy, renewLists } from '../policy/policy.ts'
import { joinGroups, leaveGroups } from '../policy/security-group.ts'
import { bypassesGroups, checkOptions, requireNetwork } from './endpoint.ts'
import { checkRates, putRatePolicy, readRates, withDefaults } from './rate.ts'

/** The new options of an endpoint. */
export interface Refiltering extends Pick<EndpointOptions, 'policy' | 'securityGroups' | 'rates'> {
  readonly hostAddresses: HostAddresses
  readonly defaultEgress?: readonly string[] | undefined
  /** Whether the container has the security group label, so that an endpoint without filters must be held. */
  readonly isLabelled: boolean
}

/** Gives an endpoint the filters and limits that it would have got with these options. @throws DriverError */
export function refilter(draft: Draft, endpoint: Endpoint, options: Refiltering): void {
  const { id } = endpoint
  const network = requireNetwork(draft, endpoint.network)
  const { policy, writtenPolicy, securityGroups: groupsBefore, groupsLabel, ...rest } = endpoint
  checkOwnList(options.policy, network)
  const defaultEgress = defaultEgressOf(endpoint, options)
  const lists = resolvePolicy(draft, { ...options, defaultEgress }, network)
  const groups = [...options.securityGroups]
  const optionGroups = groupsLabel === undefined ? (groupsBefore ?? []) : []
  const before = [policy, writtenPolicy, optionGroups]
  if (!isDeepStrictEqual([lists.policy, lists.writtenPolicy, groups], before)) {
    const next = {
      ...rest,
      ...lists,
      ...(groups.length > 0 && { securityGroups: groups }),
    }
    checkOptions(draft, network, next)
    replaceFilters(draft, endpoint, next, options)
  }
  const rates = withDefaults(options.rates, readRates(network.options))
  checkRates(draft, rates, bypassesGroups(network))
  const limit = putRatePolicy(draft, id, rates)
  const port = draft.get('port', id)
  if (port !== undefined && limit.qosPolicy !== undefined) draft.put('port', { ...port, ...limit })
}

/** A running container keeps the host's default with which it has started, because it may lack the DNS proxy. */
function defaultEgressOf({ policy, writtenPolicy, sandbox }: Endpoint, options: Refiltering) {
  if (writtenPolicy?.isHostDefault) return writtenPolicy.egress
  return sandbox !== undefined && policy?.egress === undefined ? undefined : options.defaultEgress
}

function replaceFilters(
  draft: Draft,
  before: Endpoint,
  next: Endpoint,
  options: Refiltering,
): void {
  const { id, securityGroups } = next
  const needsHold = options.isLabelled || isHeld(draft, id)
  liftHold(draft, id)
  const port = draft.get('port', id)
  if (port?.kind !== 'bridge') return
  const { inboundChain: _, outboundChain: __, portGroups: ___, ...bare } = port
  draft.put('port', bare)
  draft.put('endpoint', next)
  leaveGroups(draft, before)
  draft.put('port', {
    ...bare,
    ...(securityGroups && joinGroups(draft, next, securityGroups)),
    ...putPolicy(draft, next, options.hostAddresses),
  })
  releasePolicy(draft, port)
  renewLists(draft, otherEndpointsOf(draft, next))
  if (needsHold) hold(draft, id)
}
