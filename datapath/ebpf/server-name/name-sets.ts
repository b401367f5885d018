/**
 * The sets of names that `track` slots refer to. The trie compares whole names, so a client cannot find a collision,
 * and one lookup serves any number of exact names and wildcards.
 *
 * A connection stores the id of the name that has allowed it. That id is a hash, so it stays valid in the next set and
 * in the next agent. It is that of an entry, which no client chooses.
 */
import { createHash, randomInt } from 'node:crypto'
import { LRUCache } from 'lru-cache'
import type { BpfMap } from '../bpf.ts'
import { emptySet, idMark, nameKey } from './layout.ts'

const limits = {
  /** Unused sets are collected when the names have doubled, but not below this number. */
  collectFrom: 1_024,
  /** The size from which a set takes over the entries of an unused one. Each lookup adds a name to an address. */
  inheritFrom: 64,
  /** The names that are remembered for the connections that they have allowed. */
  remembered: 65_536,
} as const

/** Returns the text of the key for the id of a name. */
const idText = (id: number): Uint8Array => new Uint8Array(Uint32Array.of(idMark, id).buffer)

/** Returns the text of a name's key, or undefined if it does not fit. The agent then checks each such hello. */
function textOf(name: string): Uint8Array | undefined {
  const text = Buffer.from(name.startsWith('*.') ? name.slice(1) : `\0${name}`).reverse()
  return text.length <= nameKey.textSize ? text : undefined
}

function nameOfText(text: Uint8Array): string {
  const name = Buffer.from(text).reverse().toString()
  return name.startsWith('.') ? `*${name}` : name.slice(1)
}

/** Stores and reads the sets. */
export class NameSets {
  readonly #map: BpfMap
  readonly #usedSets: () => Iterable<number>
  readonly #sets = new Map<number, readonly string[]>()
  readonly #ids = new Map<string, number>()
  readonly #nameIds = new LRUCache<string, number>({ max: limits.remembered })
  readonly #names = new LRUCache<number, string>({ max: limits.remembered })
  #size = 0
  #collectAt: number = limits.collectFrom

  /** Adopts the sets in `map`. `usedSets` returns those that flows refer to. */
  constructor(map: BpfMap, usedSets: () => Iterable<number>) {
    this.#map = map
    this.#usedSets = usedSets
    const used = new Set(usedSets())
    const found = new Map<number, string[]>()
    for (const key of [...map.keys()]) {
      const [bits = 0, set = 0] = key
      const text = new Uint8Array(key.buffer, nameKey.text, bits / 8 - 4)
      const names = found.get(set) ?? []
      if (text[0] !== idMark) names.push(nameOfText(text))
      if (used.has(set)) found.set(set, names)
      else this.#remove(set, text)
    }
    for (const [set, names] of found) this.#add(set, names.sort())
    for (const names of found.values()) for (const name of names) this.idOf(name)
  }

  /** Returns the id of a sorted list. No earlier result may be waiting for its flow. @throws DatapathError `ENOSPC` */
  store(names: readonly string[]): number {
    if (names.length === 0) return emptySet
    const known = this.#ids.get(names.join())
    if (known !== undefined) return known
    const inherited = names.length < limits.inheritFrom ? undefined : this.#findUnusedPart(names)
    const present = new Set(this.read(inherited ?? emptySet))
    if (inherited !== undefined) this.#forget(inherited)
    if (this.#size + names.length > this.#collectAt) this.#collect()
    const set = inherited ?? this.#newId()
    this.#add(set, names)
    try {
      for (const name of names) if (!present.has(name)) this.#insert(set, name)
    } catch (error) {
      this.#delete(set, names)
      throw error
    }
    return set
  }

  /** Returns the names of a set. */
  read(set: number): readonly string[] {
    return this.#sets.get(set) ?? []
  }

  /** Returns the id of a name, which is never 0. */
  idOf(name: string): number {
    const id =
      this.#nameIds.get(name) ?? (createHash('sha256').update(name).digest().readUInt32LE() || 1)
    this.#nameIds.set(name, id)
    this.#names.set(id, name)
    return id
  }

  /** Returns the name with an id, if it is one of `names` or has been in a set. */
  nameOf(id: number, names: readonly string[]): string | undefined {
    return this.#names.get(id) ?? names.find((name) => this.idOf(name) === id)
  }

  #add(set: number, names: readonly string[]): void {
    this.#sets.set(set, names)
    this.#ids.set(names.join(), set)
    this.#size += names.length
  }

  #forget(set: number): void {
    const names = this.read(set)
    this.#sets.delete(set)
    this.#ids.delete(names.join())
    this.#size -= names.length
  }

  /** A connection keeps the id of a set beyond that set's life, so the next agent must not count from the start. */
  #newId(): number {
    const set = randomInt(emptySet + 1, 2 ** 32)
    return this.#sets.has(set) ? this.#newId() : set
  }

  #findUnusedPart(names: readonly string[]): number | undefined {
    const used = new Set(this.#usedSets())
    const wanted = new Set(names)
    const isPart = (part: readonly string[]) =>
      2 * part.length > names.length && part.every((name) => wanted.has(name))
    return [...this.#sets].findLast(([set, part]) => !used.has(set) && isPart(part))?.[0]
  }

  #collect(): void {
    const used = new Set(this.#usedSets())
    for (const [set, names] of this.#sets) if (!used.has(set)) this.#delete(set, names)
    // Each name has two entries.
    const halfway = (this.#size + this.#map.shape.count / 2) / 2
    this.#collectAt = Math.min(halfway, 2 * this.#size + limits.collectFrom)
  }

  #delete(set: number, names: readonly string[]): void {
    for (const name of names) for (const text of this.#textsOf(name)) this.#remove(set, text)
    this.#forget(set)
  }

  #textsOf(name: string): readonly Uint8Array[] {
    const text = textOf(name)
    return [idText(this.idOf(name)), ...(text === undefined ? [] : [text])]
  }

  #insert(set: number, name: string): void {
    for (const text of this.#textsOf(name)) {
      this.#writeKey(set, text)
      this.#map.valueView.setUint32(0, this.idOf(name), true)
      this.#map.update()
    }
  }

  #remove(set: number, text: Uint8Array): void {
    this.#writeKey(set, text)
    this.#map.remove()
  }

  #writeKey(set: number, text: Uint8Array): void {
    this.#map.keyBytes.fill(0, 0, nameKey.size).set(text, nameKey.text)
    this.#map.keyWords.set([8 * (4 + text.length), set])
  }
}
