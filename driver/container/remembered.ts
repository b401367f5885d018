/**
 * The endpoint options that a container has had, and which of them a new endpoint has lost. Compose drops them when it
 * recreates a network. An updater replaces a container with a copy of what Docker knows, which lacks restored options.
 * The copy of a Compose service is recognized by the hash of its configuration and by its name, which no image can set.
 */
import { containerOptionNames, policyOptionNames } from '../../names/option-names.ts'
import { isDerivedMac } from '../model/endpoint/mac.ts'
import { type Attachment, type Container, hasComposeAliases, type Options } from './record.ts'

/** The number of a container's names that are kept. An updater may rename it before it creates the copy. */
const namesMax = 4

/** The options of a service in its Compose file. */
export interface Declared {
  readonly hash: string
  /** The latest names of the container. */
  readonly names: readonly string[]
  readonly options: Options
}

/** The options of a container on a network. */
export interface Remembered {
  /** The name of the network, which unlike its id outlives a recreation. */
  readonly network: string
  readonly options: Options
  readonly declared?: Declared | undefined
  /** A fixed MAC address that the driver could also derive for another container. Updaters leave such settings. */
  readonly mac?: string | undefined
}

const { ingress, egress, observe } = policyOptionNames
const { securityGroups, ingressRate, egressRate } = containerOptionNames
const keys: readonly string[] = [ingress, egress, observe, securityGroups, ingressRate, egressRate]

/** Returns the options that are remembered. Losing any other option closes rather than opens. */
export function protectionsOf(options: Readonly<Record<string, unknown>>): Options {
  return Object.fromEntries(
    keys.flatMap((key) => (options[key] === undefined ? [] : [[key, String(options[key])]])),
  )
}

/** Returns the remembered options that `own` neither has nor replaces. */
export function lostOptions(remembered: Options, own: Options): Options {
  const hasList = ingress in own || egress in own
  // Lists and security groups exclude each other, so setting one replaces the other.
  const replaced: readonly string[] = [
    ...(hasList ? [securityGroups, observe] : []),
    ...(securityGroups in own ? [ingress, egress, observe] : []),
  ]
  return Object.fromEntries(
    Object.entries(remembered).filter(([key]) => !(key in own) && !replaced.includes(key)),
  )
}

/** Returns whether there are no options. */
export function isEmpty(options: Options): boolean {
  return Object.keys(options).length === 0
}

/** Returns whether some options were declared for the container of which another one is the copy. */
export function isOriginalOf({ name, compose }: Container, declared: Declared): boolean {
  return declared.hash === compose?.hash && declared.names.includes(name)
}

/**
 * Adds the options that Docker has for an attachment to those from before, or else to those of the container's
 * original. Returns undefined if there is nothing to remember.
 */
export function remember(
  container: Container,
  attachment: Attachment,
  before: Remembered | undefined,
  original: Declared | undefined,
): Remembered | undefined {
  const { name, compose } = container
  const { name: network, options: given = {}, fixedMac } = attachment
  const own = protectionsOf(given)
  const isDeclared =
    compose !== undefined && hasComposeAliases(container, attachment) && !isEmpty(own)
  const first = original ?? (isDeclared ? { ...compose, names: [], options: own } : undefined)
  const found = before === undefined ? first : before.declared
  const declared = found && {
    hash: found.hash,
    names: [...found.names.filter((earlier) => earlier !== name), name].slice(-namesMax),
    options: found.options,
  }
  const earlier = before?.options ?? declared?.options ?? {}
  const options = protectionsOf({ ...lostOptions(earlier, own), ...own })
  const mac = fixedMac !== undefined && isDerivedMac(fixedMac) ? fixedMac : before?.mac
  return isEmpty(options) && mac === undefined ? undefined : { network, options, declared, mac }
}
