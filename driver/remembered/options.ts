/** The endpoint options that protect a container, and which of them a new endpoint has lost. */
import { containerOptionNames, policyOptionNames } from '../../text/option-names.ts'

/** Endpoint options by name. */
export type Options = Readonly<Record<string, string>>

const { ingress, egress, observe } = policyOptionNames
const { securityGroups, ingressRate, egressRate } = containerOptionNames
const keys: readonly string[] = [ingress, egress, observe, securityGroups, ingressRate, egressRate]

/** Returns the options that are remembered. Losing any other option closes rather than opens. */
export function protectionsOf(options: Readonly<Record<string, unknown>> = {}): Options {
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

/** Returns the options that close every direction which one of `lost` may restrict, or with `isAll`, both. */
export function closing(own: Options, lost: readonly Options[], isAll = false): Options {
  const isLost = (key: string) => isAll || lost.some((one) => key in one || securityGroups in one)
  const closed = [ingress, egress].filter(isLost).map((key) => [key, 'none'])
  const isEnforced = closed.length > 0 || isLost(observe)
  return { ...own, ...Object.fromEntries(closed), ...(isEnforced && { [observe]: 'false' }) }
}
