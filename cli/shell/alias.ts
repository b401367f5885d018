/**
 * Short names for objects: `router0`, `router0:port2`. Each object below the same parent gets the
 * next number when it is first seen, and keeps it as long as this program runs. An id may be that of
 * several: Docker's network, its bridge and its router share one.
 */

import type { Client, Item } from '../client.ts'
import { CliError } from '../error.ts'
import { anyCollection, catalog, childrenOf, findCollection } from '../resource/catalog.ts'
import type { Collection } from '../resource/collection.ts'

export class Aliases {
  readonly #client: Client
  /** Ids by namespace (parent's id, collection's name), in the order of their numbers. */
  readonly #spaces = new Map<string, string[]>()
  /** Aliases by collection and id. */
  readonly #names = new Map<string, string>()
  readonly #listed = new Set<string>()

  constructor(client: Client) {
    this.#client = client
  }

  /** Gives numbers to objects that have none yet. */
  note(collection: Collection, parentId: string | undefined, items: readonly Item[]): void {
    const { alias } = collection
    if (alias === undefined) return
    const ids = this.#space(collection, parentId)
    const known = new Set(ids)
    for (const item of items) {
      const { id } = item
      if (known.has(id)) continue
      const name = `${alias}${ids.length}`
      ids.push(id)
      const isBelow = parentId === undefined && collection.parentOf?.(item) !== undefined
      if (isBelow || this.known(collection.name, id) !== undefined) continue
      const above = parentId && (this.known(collection.parent ?? '', parentId) ?? parentId)
      this.#names.set(nameOf(collection.name, id), above === undefined ? name : `${above}:${name}`)
    }
  }

  /** Numbers all objects of a namespace once, so that they do not depend on what is looked at first. */
  async noteAll(collection: Collection, parent: Item | undefined): Promise<void> {
    const key = keyOf(collection, parent?.id)
    if (this.#listed.has(key)) return
    this.#listed.add(key)
    this.note(collection, parent?.id, await collection.list(this.#client, parent))
  }

  /** The alias of an object that has one by now. */
  known(collection: string, id: string): string | undefined {
    return this.#names.get(nameOf(collection, id))
  }

  /** The same, of whatever collection. */
  any(id: string): string | undefined {
    return [...this.#names].find(([name]) => name.endsWith(` ${id}`))?.[1]
  }

  /** The alias of an object named by a reference, with those above it; the id when it is gone. */
  async of(name: string, id: string): Promise<string> {
    const known = this.known(name, id)
    if (known !== undefined) return known
    const collection = anyCollection(name)
    const item = await collection?.find?.(this.#client, id)
    if (collection === undefined || item === undefined) return id
    await this.#noteBelow(collection, item)
    return this.known(name, id) ?? id
  }

  async #noteBelow(collection: Collection, item: Item): Promise<void> {
    const above = collection.parentOf?.(item)
    if (above === undefined) return this.noteAll(collection, undefined)
    for (const parentName of parentsOf(collection)) {
      const parents = anyCollection(parentName)
      const parent = await parents?.find?.(this.#client, above)
      if (parents === undefined || parent === undefined) continue
      await this.of(parentName, above)
      const below = findCollection(collection.name, parentName) ?? collection
      await this.noteAll(below, parent)
    }
  }

  /**
   * The object a word names in a collection: an id, an alias with or without what stands above it,
   * or a name that only one has. @throws CliError code `NOT_FOUND`
   */
  async resolve(collection: Collection, parent: Item | undefined, word: string): Promise<Item> {
    const parts = word.split(':')
    if (parts.length > 1) {
      const item = await this.#resolveChain(parts)
      if (item !== undefined) return item
    }
    const byId = await collection.find?.(this.#client, word)
    if (byId !== undefined) return byId
    const items = await collection.list(this.#client, parent)
    this.#listed.add(keyOf(collection, parent?.id))
    this.note(collection, parent?.id, items)
    const number = aliasNumber(collection, word)
    const id = number === undefined ? undefined : this.#space(collection, parent?.id)[number]
    const named = items.filter((item) => collection.read(item, 'name') === word || item.id === word)
    const found =
      items.find((item) => item.id === id) ?? (named.length === 1 ? named[0] : undefined)
    if (found !== undefined) return found
    const called = await this.#called(collection, items, word)
    if (called !== undefined) return called
    const many = named.length > 1 ? `; ${named.length} have that name, say the id` : ''
    throw new CliError('NOT_FOUND', `there is no ${collection.name} ${word}${many}`)
  }

  /** What Docker calls so: a container is its port, a network its bridge and its router. */
  async #called(
    collection: Collection,
    items: readonly Item[],
    word: string,
  ): Promise<Item | undefined> {
    if (!['port', 'bridge', 'router'].includes(collection.name)) return undefined
    // `red:bridge` and `red:router` are the ends of the network's link to its router.
    const [called, ...end] = word.split(':')
    const ids = Object.entries(await this.#client.names()).flatMap(([id, name]) =>
      name === called ? [[id, ...end].join(':')] : [],
    )
    const found = items.filter(({ id }) => ids.includes(id))
    return found.length === 1 ? found[0] : undefined
  }

  /** `router0:port2`, from the left. */
  async #resolveChain(parts: readonly string[]): Promise<Item | undefined> {
    let parent: Item | undefined
    let above: string | undefined
    for (const part of parts) {
      const collection = collectionOfAlias(part, above)
      if (collection === undefined) return undefined
      parent = await this.resolve(collection, parent, part)
      above = collection.name
    }
    return parent
  }

  #space(collection: Collection, parentId: string | undefined): string[] {
    const key = keyOf(collection, parentId)
    const ids = this.#spaces.get(key) ?? []
    this.#spaces.set(key, ids)
    return ids
  }
}

function keyOf({ name, parent }: Collection, parentId: string | undefined): string {
  return parentId === undefined ? name : `${parent} ${parentId} ${name}`
}

function nameOf(collection: string, id: string): string {
  return `${collection} ${id}`
}

function aliasNumber({ alias }: Collection, word: string): number | undefined {
  if (alias === undefined || !word.startsWith(alias)) return undefined
  const digits = word.slice(alias.length)
  return /^\d{1,9}$/.test(digits) ? Number(digits) : undefined
}

function collectionOfAlias(part: string, above: string | undefined): Collection | undefined {
  const prefix = /^(.*?)\d+$/.exec(part)?.[1]
  return childrenOf(above).find(({ alias }) => alias === prefix)
}

/** The collections that hold objects of the same name as children. */
function parentsOf(collection: Collection): readonly string[] {
  return catalog.flatMap(({ name, parent }) =>
    name === collection.name && parent !== undefined ? [parent] : [],
  )
}
