/**
 * The lists, security groups and limits of an endpoint, from its options and its container's labels. These functions
 * are pure. For each key, an option takes precedence over the label, and the label over the defaults.
 *
 * A label that equals that of the image may be the image's choice, or the user's after `docker commit`. It therefore
 * applies only where it cannot allow more than the container would be allowed without it.
 */

import { policyOptionNames, unfilteredLabel, vipLabels } from '../../names/option-names.ts'
import { groupsWithPolicy } from '../../problems/docker.ts'
import type { Problem } from '../../problems/index.ts'
import type { Network } from '../../topology/model.ts'
import { findUncovered } from '../../topology/policy/cover.ts'
import { type Direction, directions } from '../../topology/policy/entry.ts'
import { hasLists, type Policy } from '../../topology/policy/list.ts'
import { currentMeaning, type Meaning, spell } from '../../topology/policy/name-check.ts'
import { errorMessage } from '../../values/error.ts'
import { DriverError } from '../error.ts'
import { bypassesGroups } from '../model/endpoint/endpoint.ts'
import type { Filters } from '../model/endpoint/refilter.ts'
import { groupsKey, readEndpointOptions, readGroups } from '../model/options/options.ts'
import { checkOwnList, effectivePolicy, policyAsWritten } from '../model/policy/effective.ts'
import { readPolicy } from '../model/policy/options.ts'
import { BypassError, type Exposure, faultError } from './exposure.ts'
import type { Owner } from './identify.ts'
import { filterLabels, hasPrefix, knownLabels, meantLabel } from './label-keys.ts'
import { labelsOf, type Options } from './record.ts'
import { lostOptions } from './remembered.ts'

/** The number of a container's unknown labels that are reported. */
const reportedMax = 8

/** The surroundings of an endpoint. */
export interface Place {
  readonly network: Network
  /** The host's default egress list, if it can apply to the endpoint. */
  readonly defaultEgress: readonly string[] | undefined
  /** The lists of the container on its other networks, as written. */
  readonly otherLists: readonly Policy[]
  /** The meaning of its egress lists, if the container may have started before the upgrade. */
  readonly meaning?: Meaning
  /** Returns whether security groups together allow all egress. */
  readonly opensEgress: (groups: readonly string[]) => boolean
}

/** The decision about an endpoint. */
export interface Decision {
  readonly filters: Filters
  /** Set if the endpoint must be closed although its filters are valid. `problems` has the reason. */
  readonly isClosed: boolean
  /** Set if `filters` has a list or group of the container's other networks. */
  readonly inherits?: true
  /** The names of the options that the endpoint has lost, and that `filters` has again. */
  readonly restored: readonly string[]
  readonly problems: readonly Problem[]
}

/** An owner whose options are known. */
export type KnownOwner = Owner & { readonly options: Options }

/** Decides about an endpoint. @throws DriverError if its container must not start */
export function filtersOf(owner: KnownOwner, place: Place): Decision {
  const { exposure, network } = owner
  const isHere = (one: { readonly network: string }) => one.network === network
  const isUnfiltered = exposure.unfiltered.some(isHere)
  const decision = ownFiltersOf(owner, place, isUnfiltered)
  if (exposure.fault !== undefined) throw faultError(exposure.fault)
  const label = exposure.interfaces.find(isHere)?.strayLabel
  if (label !== undefined && !isUnfiltered)
    throw new BypassError({ code: 'network-label-ignored', network, label: label.slice(0, 80) })
  return decision.isClosed || isUnfiltered
    ? decision
    : inheriting(decision, exposure, place, network)
}

/** Adds the container's other lists or groups to an endpoint that has none, so that it is no way around them. */
function inheriting(decision: Decision, exposure: Exposure, place: Place, name: string): Decision {
  const { filters } = decision
  const { container, lists, groups } = exposure
  const here = effectivePolicy(filters.policy, place.network)
  const refuse = (cause: string, remedy: string) => {
    const open = `leave it open with "labels: { ${unfilteredLabel}: ${name} }"`
    return BypassError.of(container, `network ${name} would bypass ${cause}; ${remedy}, or ${open}`)
  }
  if (here?.observes === true) return decision
  if (filters.securityGroups.length > 0 || filters.groupsLabel !== undefined) {
    const isOpen = !place.network.internal && place.opensEgress(filters.securityGroups)
    if (lists.egress === undefined || !isOpen) return decision
    throw refuse(
      "the container's egress list, because its security groups there allow all egress",
      'add egress rules',
    )
  }
  const missing = directions.filter((direction) => here?.[direction] === undefined)
  const taken = missing.filter((direction) => lists[direction] !== undefined)
  const policy = { ...filters.policy, ...Object.fromEntries(taken.map((one) => [one, lists[one]])) }
  const [open, second] = missing.filter((direction) => !taken.includes(direction))
  if (groups.length === 0 || open === undefined)
    return taken.length === 0
      ? decision
      : { ...decision, inherits: true, filters: { ...filters, policy } }
  if (second !== undefined)
    return { ...decision, inherits: true, filters: { ...filters, securityGroups: groups } }
  throw refuse(
    "the container's security groups, because it has a list for only one direction",
    `set ${policyOptionNames[open]} there too`,
  )
}

/** On a network that is open on purpose, the labels of lists and groups are checked but do not apply. */
function ownFiltersOf(owner: KnownOwner, place: Place, isUnfiltered: boolean): Decision {
  const lost = lostOptions(owner.remembered, owner.options)
  const restored = Object.keys(lost)
  const { policy: own, securityGroups, rates } = readEndpointOptions({ ...lost, ...owner.options })
  const given = { policy: own, securityGroups, rates, defaultEgress: place.defaultEgress }
  const unknownOrigin = findUnknownOrigin(owner)
  if (unknownOrigin !== undefined && owner.imageFailure?.isTemporary !== false)
    return { filters: given, isClosed: true, restored, problems: [unknownOrigin] }
  const { user, image } = splitLabels(owner)
  const problems = [...checkKeys(owner, user), ...findIgnored(owner, own, image)]
  const labelled = readLabels(() => readPolicy(user))
  if (isUnfiltered) {
    checkOwnList(own, place.network)
    const policy = { ...own, observes: own.observes ?? labelled.observes }
    return { filters: { ...given, policy }, isClosed: false, restored, problems }
  }
  const chosen = {
    ingress: own.ingress ?? labelled.ingress,
    egress: own.egress ?? labelled.egress,
    observes: own.observes ?? labelled.observes,
  }
  checkOwnList(chosen, place.network)
  const imageList = (direction: Direction) => listOfImage(image, direction, given, place)
  const policy = {
    ...chosen,
    ingress: imageList('ingress') ?? chosen.ingress,
    egress: imageList('egress') ?? chosen.egress,
  }
  const decision = { filters: { ...given, policy }, isClosed: false, restored, problems }
  const hasGroupsLabel = groupsKey in user || groupsKey in image
  if (!hasGroupsLabel || securityGroups.length > 0) return decision
  const hasListLabel = directions.some((direction) => !own[direction] && policy[direction])
  if (hasListLabel && groupsKey in user) reject(groupsWithPolicy)
  return withGroupsLabel(decision, owner, place.network)
}

/** Returns the message of a refusal without the name of the driver. */
export function reasonOf(error: unknown): string {
  return errorMessage(error).replace(/^midonet: /, '')
}

function findUnknownOrigin({ container, originOf, imageFailure }: Owner): Problem | undefined {
  const matters = (key: string) => filterLabels.includes(meantLabel(key) ?? key)
  const label = Object.keys(labelsOf(container)).find((key) => matters(key) && !originOf(key))
  if (label === undefined) return undefined
  const reason = imageFailure?.reason ?? 'the records of containers cannot be read'
  return { code: 'label-origin-unknown', container: container.name, label, reason, isBlocked: true }
}

/** A label counts as the image's if the image is gone. */
function splitLabels({ container, originOf }: Owner): Record<'user' | 'image', Options> {
  const all = Object.entries(labelsOf(container))
  return {
    user: Object.fromEntries(all.filter(([key]) => originOf(key) === 'user')),
    image: Object.fromEntries(all.filter(([key]) => originOf(key) !== 'user')),
  }
}

function isMisspelled(key: string): boolean {
  return hasPrefix(key) && meantLabel(key) !== undefined
}

/** Rejects a user's misspelled label, and returns the problems of the other labels that have no effect. */
function checkKeys({ container }: Owner, user: Options): readonly Problem[] {
  const misspelled = Object.keys(user).find(isMisspelled)
  if (misspelled !== undefined)
    reject(
      `unknown label ${JSON.stringify(misspelled.slice(0, 80))}; did you mean ${meantLabel(misspelled)}?`,
    )
  return Object.keys(labelsOf(container))
    .filter((key) => !knownLabels.includes(key))
    .slice(0, reportedMax)
    .map((key) => {
      const meant = meantLabel(key)
      const label = key.slice(0, 80)
      return { code: 'label-unknown', container: container.name, label, ...(meant && { meant }) }
    })
}

/** An image's labels never open anything. */
function findIgnored({ container }: Owner, own: Policy, image: Options): readonly Problem[] {
  const opening = [
    unfilteredLabel,
    ...Object.values(vipLabels),
    ...(own.observes === undefined ? [policyOptionNames.observe] : []),
  ]
  return opening
    .filter((label) => label in image)
    .map((label) => ({ code: 'label-from-image', container: container.name, label }))
}

/** Runs a parser of options on labels, and names the label in its error. */
function readLabels<Result>(read: () => Result, subject = 'label'): Result {
  try {
    return read()
  } catch (error) {
    if (!(error instanceof DriverError)) throw error
    const reason = reasonOf(error)
    reject(hasPrefix(reason) ? `${subject} ${reason}` : reason)
  }
}

/**
 * Returns the list of the image's label, unless an option replaces it. The external entries of a list also apply on
 * the container's other networks, so it must stay within the lists there too, whichever network is joined first.
 */
function listOfImage(
  image: Options,
  direction: Direction,
  given: Filters,
  { network, otherLists, meaning = currentMeaning }: Place,
): readonly string[] | undefined {
  const key = policyOptionNames[direction]
  const text = image[key]
  const option = given.policy[direction]
  const others = otherLists.flatMap((lists) => (lists[direction] ? [lists[direction]] : []))
  if (text === undefined) return undefined
  const read = () => readLabels(() => readPolicy({ [key]: text }), "the image's label")[direction]
  const list = (option === undefined ? read() : readOrUndefined(read)) ?? []
  const stored = spell(list, meaning)
  const isInForce = option === undefined || others.some((other) => `${other}` === `${stored}`)
  const here = policyAsWritten(given, network)[direction]
  for (const bound of isInForce ? [here, ...others] : []) {
    const entry = bound && findUncovered(list, bound, direction, meaning)
    if (entry !== undefined)
      reject(
        `the label ${key} comes from the image, and its entry "${entry}" would allow more than the container's ` +
          `default or its list on another network; set that label on the container, with a text other than the image's`,
      )
  }
  return option === undefined ? list : undefined
}

function readOrUndefined<Result>(read: () => Result): Result | undefined {
  try {
    return read()
  } catch (error) {
    if (error instanceof DriverError) return undefined
    throw error
  }
}

/** An image must not choose its groups. The user may have meant the same ones, so such an endpoint is closed. */
function withGroupsLabel(decision: Decision, owner: Owner, network: Network): Decision {
  const container = owner.container.name
  const text = owner.container.labels[groupsKey] ?? ''
  const groupsLabel = text.slice(0, 4096)
  const reporting = (problem: Problem) => ({
    ...decision,
    problems: [...decision.problems, problem],
  })
  const closing = (problem: Problem) => ({ ...reporting(problem), isClosed: true })
  const policy = effectivePolicy(decision.filters.policy, network)
  const isOfUser = owner.originOf(groupsKey) === 'user'
  if (isOfUser && hasLists(policy)) throw BypassError.of(container, groupsWithPolicy)
  if (isOfUser && bypassesGroups(network))
    throw new BypassError({ code: 'security-groups-bypassed', container })
  if (directions.every((direction) => policy?.[direction] !== undefined))
    return reporting({ code: 'label-with-policy', container })
  if (!isOfUser)
    return closing(
      findUnknownOrigin(owner) ?? { code: 'label-from-image', container, label: groupsKey },
    )
  const securityGroups = readGroups(text)
  return { ...decision, filters: { ...decision.filters, securityGroups, groupsLabel } }
}

function reject(problem: string): never {
  throw new DriverError('INVALID_OPTION', `midonet: ${problem}`)
}
