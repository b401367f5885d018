/**
 * The one decision about all interfaces of a container. A policy belongs to the container, so if it asks for a list,
 * each interface is filtered, open on purpose by the label `org.midonet.unfiltered`, or refused or closed. These
 * functions are pure. filters.ts derives the filters of each MidoNet endpoint from the result.
 */
import {
  policyOptionNames,
  readBoolean,
  readUnfiltered,
  unfilteredLabel,
} from '../../names/option-names.ts'
import { describeBypass } from '../../problems/exposure.ts'
import { formatProblem, type Problem } from '../../problems/index.ts'
import { type Direction, directions } from '../../topology/policy/entry.ts'
import type { Policy } from '../../topology/policy/list.ts'
import { DriverError } from '../error.ts'
import { groupsKey, readGroups } from '../model/options/options.ts'
import { readPolicy } from '../model/policy/options.ts'
import { listKeys, meantLabel } from './label-keys.ts'
import type { Options } from './record.ts'
import type { Origin } from './records-file.ts'

/** A container's interface on one network. */
export interface Interface {
  /** The name of the network, and its id if that is known. */
  readonly network: string
  readonly id?: string | undefined
  /** The key of the network in the container's own Compose file. */
  readonly key?: string | undefined
  /** `implicit` is a network that Docker adds by itself, so that a refusal would have no remedy. */
  readonly driver: 'midonet' | 'other' | 'implicit'
  /** The options of the endpoint, including those that it has lost. */
  readonly options: Options
  /** The options of the network. */
  readonly defaults: Options
  /** A label of the network that was meant as one of its default lists. */
  readonly strayLabel?: string | undefined
  /** Whether the network is of the container's project, or the container was created on it. */
  readonly isHome: boolean
}

/** A container with all that decides about its interfaces. */
export interface Subject {
  readonly name: string
  readonly labels: Options
  /** Returns who has set a label, or undefined if that is not known. */
  readonly originOf: (label: string) => Origin | undefined
  readonly interfaces: readonly Interface[]
  /** The reason why the container lacks a list that its service has. */
  readonly lack?: Problem | undefined
}

/** The decision about a container. */
export interface Exposure {
  readonly container: string
  readonly interfaces: readonly Interface[]
  /** The directions in which the container asks for a list. Without any, no interface is closed. */
  readonly restricted: readonly Direction[]
  /** The lists and groups for a MidoNet network on which the container has none. */
  readonly lists: Policy
  readonly groups: readonly string[]
  /** The interfaces that are open on purpose. */
  readonly unfiltered: readonly Interface[]
  /** The interfaces of other drivers that must carry no traffic. */
  readonly closed: readonly Interface[]
  /** The reason why no endpoint can get the filters that the user has meant. */
  readonly fault: Problem | undefined
}

/** The refusal of a container that would run with less than the filters that it asks for. */
export class BypassError extends DriverError {
  /** What `midonet status` reports if the container runs, and its endpoint is closed instead. */
  readonly problem: Problem

  constructor(problem: Problem, reason = formatProblem(problem)) {
    super('INVALID_OPTION', `midonet: ${reason}`)
    this.problem = problem
  }

  /** Returns a refusal that has no problem code of its own. */
  static of(container: string, reason: string): BypassError {
    return new BypassError({ code: 'label-invalid', container, reason }, reason)
  }
}

/** Decides about all interfaces of a container. */
export function exposureOf(subject: Subject): Exposure {
  const { name: container, interfaces } = subject
  const asked = settingsOf(subject).filter((settings) => !isObserving(settings))
  const listOf = (direction: Direction) => {
    const lists = asked
      .map((settings) => listIn(settings, direction))
      .filter((list): list is readonly string[] => list?.includes('any') === false)
    return lists.length === 0 ? undefined : [...new Set(lists.flat())]
  }
  const lists = { ingress: listOf('ingress'), egress: listOf('egress') }
  const groups = [...new Set(asked.flatMap(groupsIn))]
  const fault = subject.lack ?? findMistake(subject)
  const isWhole =
    fault !== undefined ||
    asked.some((settings) => groupsKey in settings) ||
    interfaces.some(({ isHome, strayLabel }) => isHome && strayLabel !== undefined)
  const restricted = directions.filter((direction) => isWhole || lists[direction] !== undefined)
  const names = restricted.length === 0 ? [] : unfilteredNamesOf(subject)
  const unfiltered = interfaces.filter(
    ({ network, key = network }) => names.includes(network) || names.includes(key),
  )
  const closed = interfaces.filter(
    (one) => restricted.length > 0 && one.driver !== 'midonet' && !unfiltered.includes(one),
  )
  return { container, interfaces, restricted, lists, groups, unfiltered, closed, fault }
}

/** Rejects a container that starts with an interface that would have to be closed. @throws BypassError */
export function checkInterfaces(exposure: Exposure): void {
  const { container, closed, unfiltered, fault } = exposure
  if (fault !== undefined) throw faultError(fault)
  const others = closed.filter(({ driver }) => driver === 'other')
  if (others.length > 0)
    throw BypassError.of(
      container,
      describeBypass(container, others.map(nameOf), unfiltered.map(nameOf)),
    )
}

/** Returns the refusal for the fault of an exposure. */
export function faultError(fault: Problem): BypassError {
  return new BypassError(fault, fault.code === 'label-invalid' ? fault.reason : undefined)
}

/** Returns the name by which a user knows the network of an interface. */
export function nameOf({ network, key }: Interface): string {
  return key ?? network
}

/** Returns the directions for which the user has given a container a list or groups, and those that they restrict. */
export function declaredBy(subject: Subject): Record<'declared' | 'restricted', Direction[]> {
  const labels = labelsFrom(subject, (origin) => origin !== 'image')
  const all = [labels, ...subject.interfaces.map(({ options }) => ({ ...labels, ...options }))]
  const having = (has: (settings: Options, direction: Direction) => boolean) =>
    directions.filter((direction) => all.some((settings) => has(settings, direction)))
  return {
    declared: having(
      (settings, direction) =>
        groupsKey in settings || isObserving(settings) || policyOptionNames[direction] in settings,
    ),
    restricted: having(
      (settings, direction) =>
        !isObserving(settings) &&
        (groupsKey in settings || listIn(settings, direction)?.includes('any') === false),
    ),
  }
}

/** Returns the settings of the container on each of its networks, as far as they speak for the whole container. */
function settingsOf(subject: Subject): readonly Options[] {
  const { interfaces } = subject
  const { observe } = policyOptionNames
  const own = interfaces.filter(({ driver }) => driver === 'midonet')
  const settingsWith = (labels: Options) => {
    const settingsOn = ({ options, defaults, isHome }: Interface): Options => ({
      ...(isHome ? defaults : pick(defaults, observe)),
      ...labels,
      ...options,
    })
    // Without a list in force on any MidoNet network, the labels are only being tried out.
    const isTrial = own.length > 0 && own.map(settingsOn).every(isObserving)
    return interfaces.map((one) =>
      isTrial && one.driver !== 'midonet' ? one.options : settingsOn(one),
    )
  }
  const { [observe]: _, ...all } = subject.labels
  const ofUser = labelsFrom(subject, (origin) => origin === 'user')
  // A label that equals the image's may also be the user's, so an image could cancel a list by repeating it.
  const doubtful =
    own.length > 0 ? all : labelsFrom({ ...subject, labels: all }, (origin) => !origin)
  return [...settingsWith(ofUser), ...settingsWith({ ...doubtful, ...ofUser })]
}

function labelsFrom({ labels, originOf }: Subject, counts: (origin?: Origin) => boolean): Options {
  return Object.fromEntries(Object.entries(labels).filter(([key]) => counts(originOf(key))))
}

function pick(options: Options, key: string): Options {
  return options[key] === undefined ? {} : { [key]: options[key] }
}

function isObserving(settings: Options): boolean {
  return readBoolean(settings[policyOptionNames.observe] ?? '') === true
}

/** An invalid list allows nothing. Its endpoint is refused with the cause. */
function listIn(settings: Options, direction: Direction): readonly string[] | undefined {
  return orNone(() => readPolicy(pick(settings, policyOptionNames[direction]))[direction])
}

function groupsIn(settings: Options): readonly string[] {
  const text = settings[groupsKey]
  return text === undefined ? [] : orNone(() => readGroups(text))
}

function orNone<Result>(read: () => Result): Result | readonly [] {
  try {
    return read()
  } catch (error) {
    if (error instanceof DriverError) return []
    throw error
  }
}

/** Without a MidoNet network, only a mistake in a list matters. */
function findMistake({
  name: container,
  labels,
  originOf,
  interfaces,
}: Subject): Problem | undefined {
  const hasOwn = interfaces.some(({ driver }) => driver === 'midonet')
  const key = Object.keys(labels).find((typed) => {
    const meant = originOf(typed) === 'user' ? meantLabel(typed) : undefined
    return meant !== undefined && (hasOwn || listKeys.includes(meant))
  })
  if (key === undefined) return undefined
  const reason = `unknown label ${JSON.stringify(key.slice(0, 80))}; did you mean ${meantLabel(key)}?`
  return { code: 'label-invalid', container, reason }
}

function unfilteredNamesOf({ labels, originOf }: Subject): readonly string[] {
  return originOf(unfilteredLabel) === 'user' ? readUnfiltered(labels[unfilteredLabel]) : []
}
