/** The decision about an endpoint, checked against the topology. Join and the loop in pending.ts share it. */
import { policyOptionNames } from '../../names/option-names.ts'
import type { Problem } from '../../problems/index.ts'
import type { Endpoint } from '../../topology/model.ts'
import { groupsRestrictEgress } from '../../topology/policy/groups.ts'
import { otherEndpointsOf } from '../../topology/policy/in-force.ts'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import type { Draft, Reader, Store } from '../../topology/store/store.ts'
import type { DriverState } from '../context.ts'
import { DriverError } from '../error.ts'
import { requireNetwork } from '../model/endpoint/endpoint.ts'
import { hasFilters, hold, refilter, withFilters } from '../model/endpoint/refilter.ts'
import { isHeld } from '../model/policy/hold.ts'
import { hostAddressesOf } from '../model/policy/host-peers.ts'
import { meaningFor } from '../model/policy/meaning.ts'
import { missingGroups } from '../model/policy/security-group.ts'
import { BypassError } from './exposure.ts'
import { type Decision, filtersOf, type KnownOwner, type Place, reasonOf } from './filters.ts'
import type { Owner } from './identify.ts'
import { labelsOf } from './record.ts'
import { isEmpty, lostOptions } from './remembered.ts'

/** Rejects an endpoint whose lookups would bypass its lists. @throws DriverError */
export type DnsCheck = (endpoint: Endpoint) => void

type State = Pick<DriverState, 'store' | 'defaultEgress'>

/** An endpoint with the sandbox that it has or joins. */
export interface Subject {
  readonly endpoint: Endpoint
  /** Whether its container already runs with it. The filters that it has then need no check. */
  readonly isRunning: boolean
}

/** Returns whether its container may give an endpoint other filters than it was created with. */
export function addsFilters({ container, exposure, remembered, options = {} }: Owner): boolean {
  const { interfaces, restricted, fault } = exposure
  return (
    !isEmpty(labelsOf(container)) ||
    !isEmpty(lostOptions(remembered, options)) ||
    fault !== undefined ||
    (restricted.length > 0 && interfaces.length > 1) ||
    interfaces.some(({ strayLabel }) => strayLabel !== undefined)
  )
}

/** Decides about an endpoint, and checks the filters that it lacks. @throws DriverError if it must stay closed */
export function decide(
  state: State,
  subject: Subject,
  owner: KnownOwner,
  checkDns: DnsCheck,
): Decision {
  const { store } = state
  const { endpoint, isRunning } = subject
  const place = placeOf(state, subject)
  const decision = filtersOf(owner, place)
  const { filters } = decision
  // The labels of an unknown origin may yet replace a default.
  const isUndecided = decision.isClosed && owner.imageFailure?.isTemporary === true
  const isInForce = isRunning && isApplied(store, endpoint, decision)
  if (!isUndecided && !isInForce) {
    const plan = () => withFilters(store, endpoint, filters)
    explainingInheritance(owner, decision, () => {
      const planned = explainingLoss(decision, plan)
      namingSource(owner, () => checkDns(planned))
    })
  }
  if (filters.groupsLabel === undefined) return decision
  const container = owner.container.name
  const problems = missingGroups(store, filters.securityGroups).map(
    (group): Problem => ({ code: 'security-group-missing', container, group }),
  )
  return { ...decision, problems: [...decision.problems, ...problems] }
}

/** Returns whether an endpoint already is as a decision wants it. */
export function isApplied(reader: Reader, endpoint: Endpoint, decision: Decision): boolean {
  const isClosed = isHeld(reader, endpoint.id)
  return decision.isClosed ? isClosed : !isClosed && hasFilters(reader, endpoint, decision.filters)
}

/** Applies a decision to an endpoint that exists. @throws DriverError */
export function applyDecision(
  draft: Draft,
  { links }: Pick<DriverState, 'links'>,
  endpoint: Endpoint,
  decision: Decision,
): void {
  if (isApplied(draft, endpoint, decision)) return
  if (decision.isClosed) hold(draft, endpoint.id)
  else refilter(draft, endpoint, decision.filters, hostAddressesOf(links))
}

/** Closes endpoints, so that the loop in pending.ts decides about them again. */
export async function holdEndpoints(store: Store, ids: readonly string[]): Promise<void> {
  await store.transact((draft) => {
    for (const id of ids) hold(draft, id)
  })
}

/** Returns the repair that a decision makes, if it restores options. */
export function repairOf({ container, network }: Owner, decision: Decision): string | undefined {
  if (decision.isClosed || decision.restored.length === 0) return undefined
  const options = decision.restored.join(', ')
  return `container ${container.name} joined ${network} without ${options}, so its earlier values were restored`
}

function placeOf({ store, defaultEgress }: State, { endpoint, isRunning }: Subject): Place {
  const { id, writtenPolicy } = endpoint
  // A running container keeps the host's default with which it has started, because it may lack the DNS proxy.
  const isStarting = !isRunning || isHeld(store, id)
  const started = writtenPolicy?.isHostDefault ? writtenPolicy.egress : undefined
  return {
    network: requireNetwork(store, endpoint.network),
    defaultEgress: started ?? (isStarting ? defaultEgress : undefined),
    otherLists: otherEndpointsOf(store, endpoint)
      .filter((other) => !isHeld(store, other.id))
      .map((other) => other.writtenPolicy ?? other.policy ?? {}),
    meaning: meaningFor(store, endpoint),
    opensEgress: (groups) => groups.length > 0 && !groupsRestrictEgress(store, groups),
  }
}

/** The user has not typed the options of such an error. */
function explainingLoss({ restored }: Decision, plan: () => Endpoint): Endpoint {
  try {
    return plan()
  } catch (error) {
    if (!(error instanceof DriverError) || restored.length === 0) throw error
    throw new LostOptionsError(error)
  }
}

/** The user has written no list for this network. */
function explainingInheritance(
  { container, network }: Owner,
  { inherits }: Decision,
  check: () => void,
): void {
  try {
    check()
  } catch (error) {
    if (!(error instanceof DriverError) || inherits !== true) throw error
    const cause = `network ${network} gets the lists that the container has on its other networks`
    throw BypassError.of(container.name, `${cause}, and ${reasonOf(error)}`)
  }
}

/** The user may not know that the image has a list, or that a hook lacks the `dns` line of its service. */
function namingSource({ container, options, originOf }: KnownOwner, check: () => void): void {
  const key = policyOptionNames.egress
  try {
    check()
  } catch (error) {
    if (
      error instanceof DriverError &&
      container.hook !== undefined &&
      container.config?.dnsServers.length === 0
    )
      throw BypassError.of(
        container.name,
        `a hook of service ${container.service?.name} needs the DNS proxy for the service's policy, but Compose ` +
          `has not passed its dns line; upgrade Compose to 5.6 or later, or set "dns": ["${dnsProxyAddress}"] ` +
          'in daemon.json and restart Docker',
      )
    const isOfImage = key in labelsOf(container) && !(key in options) && originOf(key) !== 'user'
    if (!(error instanceof DriverError) || !isOfImage) throw error
    const message = error.message.replace(key, `the image's label ${key}`)
    throw new DriverError(error.code, message, { cause: error })
  }
}

/** The refusal of a container whose remembered options cannot be applied. */
export class LostOptionsError extends DriverError {
  readonly reason: string

  constructor(cause: DriverError) {
    super(
      'INVALID_OPTION',
      'midonet: the container has lost its options on this network, and they cannot be restored ' +
        `(${reasonOf(cause)}); create it again, for example with: docker compose up -d --force-recreate`,
      { cause },
    )
    this.reason = reasonOf(cause)
  }
}
