/**
 * Aliases such as `router0` and `router0:port2`. An object gets the next number under its parent when it is
 * first seen, and keeps that number until the program exits. Aliases are per collection, because a Docker
 * network, its bridge and its router share one id.
 */

import type { Client, Item } from '../client.ts'
import { CliError } from '../error.ts'
import { anyCollection, catalog, childrenOf, findCollection } from '../resource/catalog.ts'
import type { Collection } from '../resource/collection.ts'

/** The aliases of one session. */
export class Aliases {
  readonly #client: Client
  /** The ids in each namespace (parent id and collection name), ordered by alias number. */
  readonly #spaces = new Map<string, string[]>()
  /** The aliases by collection and id. */
  readonly #names = new Map<string, string>()
  readonly #listed = new Set<string>()

  constructor(client: Client) {
    this.#client = client
  }

  /** Assigns aliases to the objects that have none. */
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

  /** Numbers a whole namespace once, so that the numbers do not depend on the order of the commands. */
  async noteAll(collection: Collection, parent: Item | undefined): Promise<void> {
    const key = keyOf(collection, parent?.id)
    if (this.#listed.has(key)) return
    this.#listed.add(key)
    this.note(collection, parent?.id, await collection.list(this.#client, parent))
  }

  /** Returns the alias of an object, if it has been assigned. */
  known(collection: string, id: string): string | undefined {
    return this.#names.get(nameOf(collection, id))
  }

  /** Returns the alias of an id in any collection. */
  any(id: string): string | undefined {
    return [...this.#names].find(([name]) => name.endsWith(` ${id}`))?.[1]
  }

  /** Returns the qualified alias of a referenced object, or its id if the object does not exist. */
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

  /** Resolves an id, a plain or qualified alias, or a unique name. @throws CliError code `NOT_FOUND` */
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
    const dockerName = await this.#resolveDockerName(collection, items, word)
    if (dockerName !== undefined) return dockerName
    const problem =
      named.length > 1
        ? `is ambiguous: ${named.length} objects have this name; use the id`
        : 'not found'
    throw new CliError('NOT_FOUND', `${collection.name} ${word} ${problem}`)
  }

  /** Resolves a Docker name. A container name means its port, and a network name means its bridge or router. */
  async #resolveDockerName(
    collection: Collection,
    items: readonly Item[],
    word: string,
  ): Promise<Item | undefined> {
    if (!['port', 'bridge', 'router'].includes(collection.name)) return undefined
    // `red:bridge` and `red:router` are the two ports that link the network to its router.
    const [dockerName, ...end] = word.split(':')
    const ids = Object.entries(await this.#client.names()).flatMap(([id, name]) =>
      name === dockerName ? [[id, ...end].join(':')] : [],
    )
    const found = items.filter(({ id }) => ids.includes(id))
    return found.length === 1 ? found[0] : undefined
  }

  /** Resolves a qualified alias such as `router0:port2`. */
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

/** Returns the names of all collections that have a child collection of this name. */
function parentsOf(collection: Collection): readonly string[] {
  return catalog.flatMap(({ name, parent }) =>
    name === collection.name && parent !== undefined ? [parent] : [],
  )
}
