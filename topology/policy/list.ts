/** A container's network policy, and its lists as users type them. */
import { dashes, unquote, withoutInvisible } from '../../text/typing.ts'
import {
  type Direction,
  EntryError,
  formatEntry,
  formatPeer,
  type PolicyEntry,
  parseEntry,
} from './entry.ts'

/** The size limits of a list. */
export const limits = {
  /** The length of an option or a label. */
  characters: 4_096,
  /** The number of entries that get rules of their own. In a longer list, the DNS names of a port share one. */
  entries: 256,
  names: 2_000,
  /** The length of all entries. A container's old and new lists must fit into one transaction of etcd. */
  totalCharacters: 131_072,
} as const

/** Returns whether a list has too many entries for a rule each. */
export function isLongList(list: readonly string[] | undefined): boolean {
  return list !== undefined && list.length > limits.entries
}

/** Returns a text that is equal for entries that differ only in their peers. */
export function serviceOf({ protocol, ports, isTls, isUnchecked }: PolicyEntry): string {
  return `${protocol} ${ports?.first} ${ports?.last} ${isTls} ${isUnchecked}`
}

/** Returns the limit that a canonical list exceeds, with a remedy, or undefined. */
export function findExcess(list: readonly string[]): string | undefined {
  if (!isLongList(list)) return undefined
  const named = list
    .flatMap((word) => (isReference(word) ? [] : parseEntry(word, 'egress')))
    .filter(({ peer }) => peer.kind === 'dns')
  const fewer = 'remove those that are not needed'
  if (named.length > limits.names)
    return `a list can have at most ${limits.names} entries with DNS names; ${fewer}`
  if (list.join(' ').length > limits.totalCharacters)
    return `the entries of a list can have at most ${limits.totalCharacters} characters; ${fewer}`
  if (list.length - named.length + new Set(named.map(serviceOf)).size <= limits.entries)
    return undefined
  return `a list can have at most ${limits.entries} entries, where the DNS names of one port count as one; ${fewer}`
}

/** The address of the agent's DNS proxy. Uplinks never use 169.254.0.0/24. */
export const dnsProxyAddress = '169.254.0.53'
/** The proxy's address for containers without IPv4. */
export const dnsProxyAddress6 = 'fd6d:6964:6f::53'

/** The lists of an endpoint, in canonical text. A missing list leaves its direction open, and `none` is empty. */
export interface Policy {
  readonly ingress?: readonly string[] | undefined
  readonly egress?: readonly string[] | undefined
  /** Observe mode: the traffic that the lists would deny is allowed and reported. */
  readonly observes?: boolean | undefined
}

/** The lists of an endpoint before their references to stored lists are expanded (stored.ts). */
export interface WrittenPolicy extends Pick<Policy, Direction> {
  /** The egress list is the default of the endpoint's host. */
  readonly isHostDefault?: true | undefined
}

/** The name of a stored list. */
export const listNamePattern = /^[0-9a-z][0-9a-z_.-]{0,62}$/

/** Returns whether a word of a list is a reference to a stored list. */
export function isReference(word: string): boolean {
  return word.startsWith('@')
}

/** Returns the names of the stored lists to which a list refers. */
export function referencesIn(list: readonly string[] = []): readonly string[] {
  return list.filter(isReference).map((word) => word.slice(1))
}

/** Returns a policy as it is while its stored lists are empty, which is the most that they can restrict. */
export function withoutReferences(policy: Policy): Policy {
  const own = (list: Policy[Direction]) => list?.filter((word) => !isReference(word))
  return { ...policy, ingress: own(policy.ingress), egress: own(policy.egress) }
}

/** Returns the canonical name of a stored list, which may be typed with its `@`. @throws EntryError */
export function parseListName(typed: string): string {
  const name = typed.replace(/^@/, '').toLowerCase()
  if (listNamePattern.test(name)) return name
  throw new EntryError(
    'the name of a stored list has 1 to 63 letters, digits and _ . - and starts with a letter or digit',
  )
}

/** Returns whether a policy has a list, and therefore chains. */
export function hasLists(policy: Policy | undefined): policy is Policy {
  return policy?.ingress !== undefined || policy?.egress !== undefined
}

/** Returns whether a policy denies any traffic. */
export function isEnforced(policy: Policy | undefined): boolean {
  return hasLists(policy) && policy.observes !== true
}

/** Returns the entries of an endpoint's list, which the schema has validated. */
export function entriesOf(
  policy: Policy | undefined,
  direction: Direction,
): readonly PolicyEntry[] {
  return (policy?.[direction] ?? []).map((text) => parseEntry(text, direction))
}

/** Returns a list as a user would write it. */
export function formatList(list: readonly string[]): string {
  return list.length === 0 ? 'none' : list.join(' ')
}

/**
 * Converts a typed list to canonical entries and `@NAME` references, without duplicates.
 * @throws EntryError that quotes the entry
 */
export function parseList(text: string, direction: Direction): string[] {
  if (text.length > limits.characters)
    throw new EntryError(
      `a list can have at most ${limits.characters} characters here; store a longer one with midonet policy set`,
    )
  return parseWords(wordsOf(text), direction)
}

/** Converts the words of a list as `parseList` does. @throws EntryError */
export function parseWords(words: readonly string[], direction: Direction): string[] {
  if (words.length === 0)
    throw new EntryError(
      'the list is empty; write none to deny everything, or any to allow everything',
    )
  if (words.some((word) => word.toLowerCase() === 'none')) {
    if (words.length === 1) return []
    throw new EntryError('"none" cannot be combined with other entries; remove it')
  }
  const entries = new Set(words.map((word, at) => canonical(word, words[at - 1], direction)))
  const excess = findExcess([...entries])
  if (excess === undefined) return [...entries]
  throw new EntryError(excess)
}

function wordsOf(typed: string): readonly string[] {
  const text = withoutInvisible(typed).replaceAll(dashes, '-').trim()
  // YAML folds a `>` scalar into one line, in which a comment would hide the entries after it.
  const bare = text.includes('\n') ? text.replaceAll(/(^|\s)#.*/g, '$1') : text
  return unquote(bare.includes(' ') && !/["'].*["'].*["']/.test(bare) ? bare : ` ${bare} `)
    .split(/[\s,+]+/)
    .map(unquote)
    .filter((word) => word !== '' && word !== '-')
}

function canonical(word: string, previous: string | undefined, direction: Direction): string {
  try {
    if (word.startsWith('#'))
      throw new EntryError('a comment needs a list with several lines; use a | block in YAML')
    if (isReference(word)) return canonicalReference(word)
    if (word.startsWith('!'))
      throw new EntryError(
        'a list denies whatever it lacks, and only midonet run --allow-file reads expected denials; remove the entry',
      )
    if (
      previous !== undefined &&
      /^[^@].*[.:]/.test(previous) &&
      /^\d+(-\d+)?(\/[a-z]+)?$/i.test(word)
    ) {
      const peer = formatPeer(parseEntry(previous, direction).peer, true)
      throw new EntryError(`each port needs its own peer; write ${peer}:${word}`)
    }
    return formatEntry(parseEntry(word, direction))
  } catch (error) {
    if (!(error instanceof EntryError)) throw error
    // A pasted URL may contain a password.
    const shown = JSON.stringify(word.replace(/\/\/[^/]*@/, '//').slice(0, 120))
    throw new EntryError(`invalid entry ${shown}: ${error.message}`)
  }
}

function canonicalReference(word: string): string {
  const name = /^(@[^:/]+)[:/]/.exec(word)?.[1]
  if (name !== undefined)
    throw new EntryError(`the entries of a stored list have their own ports; write ${name}`)
  return `@${parseListName(word)}`
}

/** Returns whether a text is the canonical form of an entry. */
export function isCanonicalEntry(text: string, direction: Direction): boolean {
  try {
    return formatEntry(parseEntry(text, direction)) === text
  } catch {
    return false
  }
}

/** The address of Docker's embedded DNS server in each container. */
export const dockerResolver = '127.0.0.11'
