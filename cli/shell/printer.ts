/** The text form of objects, which follows Midokura's midonet-cli: `peer peer0 asn 3`, `tzone tzone0 type vxlan`. */
import type { Dependents, Item } from '../client.ts'
import { anyCollection, catalog } from '../resource/catalog.ts'
import type { Collection } from '../resource/collection.ts'
import { quoteWord } from '../words.ts'
import type { Aliases } from './alias.ts'

/** How objects are identified. Without either option, ids are printed. */
export interface PrintStyle {
  /** True to print aliases instead of ids. Aliases are always accepted as input. */
  readonly aliases: boolean
  /** True to print the names of referenced objects and protocols, where a name is unambiguous. */
  readonly names?: boolean
}

/** Formats objects in one style. It caches names, so it serves one command or one file. */
export class Printer {
  readonly #aliases: Aliases
  readonly #style: PrintStyle
  readonly #names = new Map<string, Promise<string | undefined>>()

  constructor(aliases: Aliases, style: PrintStyle) {
    this.#aliases = aliases
    this.#style = style
  }

  /** Formats a line of a list. */
  async line(collection: Collection, item: Item): Promise<string> {
    const words = collection.isBare === true ? [] : [collection.alias ?? collection.name]
    const alias = this.#style.aliases ? this.#aliases.known(collection.name, item.id) : undefined
    if (collection.alias !== undefined) words.push(alias?.split(':').at(-1) ?? item.id)
    return [...words, ...(await this.#pairs(collection, item))].join(' ')
  }

  /** Formats an object without an alias, as in `host host0 interface eth1 port router0:port2`. */
  async memberLine(collection: Collection, parent: Item | undefined, item: Item): Promise<string> {
    const pairs = await this.#pairs(collection, item)
    const above = collection.parent
    if (parent === undefined || above === undefined || pairs.includes(above)) return pairs.join(' ')
    return [above, await this.reference(above, parent.id), ...pairs].join(' ')
  }

  /** Formats an object with its type, id and parent, as in `rule ID pos 1 type drop (chain web)`. */
  async description(collection: Collection, parent: Item | undefined, item: Item): Promise<string> {
    const id = collection.alias === undefined ? [] : [item.id]
    const text = [collection.name, ...id, ...(await this.#pairs(collection, item))].join(' ')
    const above = collection.parentOf?.(item) ?? parent?.id
    if (collection.parent === undefined || above === undefined) return text
    return `${text} (${collection.parent} ${await this.reference(collection.parent, above)})`
  }

  /** Formats a rule within a sentence, as in `rule 2 (type accept proto tcp)`. */
  async rule(rule: Item): Promise<string> {
    const collection = anyCollection('rule')
    const [, position, ...rest] = collection ? await this.#pairs(collection, rule) : []
    return `rule ${position} (${rest.join(' ')})`
  }

  /** Formats a reference to an object as one word. */
  async reference(collection: string, id: string): Promise<string> {
    return quoteWord(await this.#reference(collection, id))
  }

  /** Returns an attribute as text. */
  async text(collection: Collection, item: Item, name: string): Promise<string | undefined> {
    const text = collection.read(item, name)
    const found = collection.attributes.find((attribute) => attribute.name === name)
    const { aliases, names = false } = this.#style
    if (text === undefined || found === undefined || !(aliases || names)) return text
    const not = text.startsWith('!') ? '!' : ''
    const value = text.slice(not.length)
    if (found.refersToOneOf !== undefined) {
      const [kind = '', id = ''] = value.split(/:(.*)/)
      return aliases ? `${not}${await this.#aliases.of(kind, id)}` : text
    }
    const refers = found.refersOf?.(item) ?? found.refers
    if (refers === undefined) return `${not}${(names ? found.nameOf?.(value) : undefined) ?? value}`
    const words = await Promise.all(value.split(',').map((id) => this.#reference(refers, id)))
    return `${not}${words.join(',')}`
  }

  async #pairs(collection: Collection, item: Item): Promise<readonly string[]> {
    const pairs: string[] = []
    for (const { name, hidden, synonym, isName } of collection.attributes) {
      if (hidden === true || synonym === true || (isName === true && !this.#style.names)) continue
      const text = await this.text(collection, item, name)
      if (text !== undefined && text !== '') pairs.push(name, quoteWord(text))
    }
    return pairs
  }

  async #reference(collection: string, id: string): Promise<string> {
    const key = `${collection} ${id}`
    if (this.#style.names && !this.#names.has(key))
      this.#names.set(key, this.#aliases.nameOf(collection, id))
    const name = await this.#names.get(key)
    return name ?? (this.#style.aliases ? this.#aliases.of(collection, id) : id)
  }
}

/** Describes the objects that were deleted with their owner, as in `, and its 2 ports, 1 route`. */
export function dependentsText(dependents: Dependents): string {
  const parts = Object.entries(dependents).map(([kind, count]) => {
    const name = catalog.find((resource) => resource.kind === kind)?.name ?? kind
    return `${count} ${name}${count === 1 ? '' : 's'}`
  })
  return parts.length === 0 ? '' : `, and its ${parts.join(', ')}`
}
