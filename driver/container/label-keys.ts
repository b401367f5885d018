/** The keys of the container labels that MidoNet reads, and the keys that a user has probably meant as one of them. */
import {
  containerOptionNames,
  policyOptionNames,
  unfilteredLabel,
  vipLabels,
} from '../../names/option-names.ts'
import { closest } from '../../text/typing.ts'

const prefix = 'org.midonet.'

/** The labels and options that restrict a container. */
export const listKeys: readonly string[] = [
  policyOptionNames.ingress,
  policyOptionNames.egress,
  containerOptionNames.securityGroups,
]

/** The labels that decide about a container's filters. */
export const filterLabels: readonly string[] = [
  ...listKeys,
  policyOptionNames.observe,
  unfilteredLabel,
]

/** All labels that have an effect. */
export const knownLabels: readonly string[] = [...filterLabels, ...Object.values(vipLabels)]

const words = knownLabels.map((key) => key.slice(prefix.length))

/** Returns whether a label is MidoNet's, or looks like it. */
export function isMidonetLabel(key: string): boolean {
  return hasPrefix(key) || meantLabel(key) !== undefined
}

/** Returns whether a key starts with MidoNet's prefix, so that no other program can have a use for it. */
export function hasPrefix(key: string): boolean {
  return key.startsWith(prefix)
}

/** Returns the label of which a key is a misspelling, if any. */
export function meantLabel(key: string): string | undefined {
  if (knownLabels.includes(key)) return undefined
  // In a list of labels, a value that follows a colon instead of an equals sign becomes a part of the key.
  const [typed = ''] = key.slice(0, 80).trim().toLowerCase().split(/[:\s]/)
  const word = /(?:^|\.)midonet\.(.+)$/.exec(typed)?.[1]
  if (word === undefined)
    return words.some((known) => typed.endsWith(known)) ? closest(typed, knownLabels) : undefined
  const meant = closest(word, words)
  return meant && prefix + meant
}
