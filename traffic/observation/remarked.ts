/** The traffic of a service that its notes name. It is bounded by itself, so a scan cannot displace any entry. */
import { parseAddress } from '../../topology/cidr.ts'
import { isListable } from '../entries.ts'

/** The number of texts of each kind. They are entries, except for the addresses of `virtual-reverse`. */
const limits = {
  'unaccepted-ingress': 32,
  'unaccepted-egress': 32,
  multicast: 8,
  'link-local-multicast': 8,
  reverse: 8,
  'virtual-reverse': 8,
} as const

/** A kind of such traffic. */
export type RemarkKind = keyof typeof limits

/** Stands for the texts beyond the limit. */
const others = '*'

/** The texts of one service. It is stored as the list of its lines, which have the form `KIND TEXT`. */
export class Remarked implements Iterable<string> {
  readonly #texts = new Map<RemarkKind, Set<string>>()

  /** Returns whether that has changed anything. */
  add(kind: RemarkKind, text: string): boolean {
    const texts = this.#texts.get(kind) ?? new Set()
    if (texts.has(text) || !isValid(kind, text)) return false
    const { size } = texts
    this.#texts.set(kind, texts.add(size < limits[kind] ? text : others))
    return texts.size > size
  }

  /** Adds stored lines, and skips the invalid ones. */
  addAll(lines: Iterable<string>): void {
    for (const line of lines) {
      const [kind = '', text = ''] = line.split(' ')
      if (isKind(kind)) this.add(kind, text)
    }
  }

  delete(kind: RemarkKind, text: string): boolean {
    return this.#texts.get(kind)?.delete(text) === true
  }

  of(kind: RemarkKind): readonly string[] {
    return [...(this.#texts.get(kind) ?? [])].filter((text) => text !== others)
  }

  /** Returns whether there have been more texts than the limit. */
  isFull(kind: RemarkKind): boolean {
    return this.#texts.get(kind)?.has(others) === true
  }

  *[Symbol.iterator](): Iterator<string> {
    for (const [kind, texts] of this.#texts) for (const text of texts) yield `${kind} ${text}`
  }
}

function isKind(text: string): text is RemarkKind {
  return Object.hasOwn(limits, text)
}

function isValid(kind: RemarkKind, text: string): boolean {
  if (text === others) return true
  if (kind === 'virtual-reverse') return parseAddress(text) !== undefined
  return isListable(text, kind === 'unaccepted-ingress' ? 'ingress' : 'egress')
}
