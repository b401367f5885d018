/** An index of Neutron records by the keys in their lists. */
import type { NeutronRecord } from './model.ts'

/** The name of an indexed list in a Neutron record. */
export type WordList = 'keys' | 'reads' | 'made'

/**
 * The index of one list. It is built on first use, because it is larger than the index of the derived objects
 * and only the agent that serves Neutron needs it.
 */
export class WordIndex {
  readonly #list: WordList
  /** Record ids by key. Most keys have one record, which is stored without a set to save memory. */
  readonly #ids = new Map<string, string | Set<string>>()

  constructor(list: WordList, records: Iterable<NeutronRecord>) {
    this.#list = list
    for (const record of records) this.change(undefined, record)
  }

  idsOf(word: string): Iterable<string> {
    const found = this.#ids.get(word)
    return typeof found === 'string' ? [found] : (found ?? [])
  }

  /** Updates the index for a record that was added, changed or deleted. */
  change(before: NeutronRecord | undefined, after: NeutronRecord | undefined): void {
    if (before !== undefined) {
      const kept = new Set(after?.[this.#list])
      for (const word of before[this.#list]) if (!kept.has(word)) this.#remove(word, before.id)
    }
    if (after !== undefined) for (const word of after[this.#list]) this.#add(word, after.id)
  }

  #add(word: string, id: string): void {
    const found = this.#ids.get(word)
    if (found === undefined) this.#ids.set(word, id)
    else if (typeof found !== 'string') found.add(id)
    else if (found !== id) this.#ids.set(word, new Set([found, id]))
  }

  #remove(word: string, id: string): void {
    const found = this.#ids.get(word)
    const isLast = typeof found === 'object' ? found.delete(id) && found.size === 0 : found === id
    if (isLast) this.#ids.delete(word)
  }
}
