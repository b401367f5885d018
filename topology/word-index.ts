/** An index of Neutron records by the keys in their lists. */
import type { NeutronRecord } from './model.ts'

/** A list of words that each record has. */
export type WordList = 'keys' | 'reads' | 'made'

/**
 * A record has more words than all that is made of it has marks, and only the agent that Neutron talks
 * to looks for any. So a list is indexed from the first time that it is asked for.
 */
export class WordIndex {
  readonly #list: WordList
  /** Ids by word. Most words have one record, for which a set would take several times its space. */
  readonly #ids = new Map<string, string | Set<string>>()

  constructor(list: WordList, records: Iterable<NeutronRecord>) {
    this.#list = list
    for (const record of records) this.change(undefined, record)
  }

  idsOf(word: string): Iterable<string> {
    const found = this.#ids.get(word)
    return typeof found === 'string' ? [found] : (found ?? [])
  }

  /** Follows one record that comes, changes or goes. */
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
