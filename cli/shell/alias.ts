/**
 * Aliases such as `router0` and `router0:port2`. An object gets the next number under its parent when it is
 * first seen, and keeps that number until the program exits. Aliases are per collection, because a Docker
 * network, its bridge and its router share one id.
 */

import type { Client, Item } from '../client.ts'
import { CliError } from '../error.ts'
import { anyCollection, catalog, childrenOf, findCollection } from '../resource/catalog.ts'
import { type Collection, findNamed } from '../resource/collection.ts'
import { quoteWord } from '../words.ts'

/** The aliases of one session. */
export class Aliases {
  readonly #client: Client
  /** The ids in each namespace (parent id and collection name), ordered by alias number. */
  readonly #spaces = new Map<string, Set<string>>()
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
    for (const item of items) {
      const { id } = item
      if (ids.has(id)) continue
      const name = `${alias}${ids.size}`
      ids.add(id)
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

  /** Returns the name of an object if that name, typed as a reference, would resolve to the same object. */
  async nameOf(collectionName: string, id: string): Promise<string | undefined> {
    const collection = anyCollection(collectionName)
    const item = await collection?.find?.(this.#client, id)
    if (collection === undefined || item === undefined) return undefined
    const name =
      collection.read(item, 'name') ??
      (hasDockerNames(collection) ? (await this.#client.names())[id] : undefined)
    // The meaning of an alias differs between sessions.
    if (name === undefined || name.includes(',') || aliasNumber(collection, name) !== undefined)
      return undefined
    try {
      return (await this.resolve(collection, undefined, name)).id === id ? name : undefined
    } catch (error) {
      if (error instanceof CliError && error.code === 'NOT_FOUND') return undefined
      throw error
    }
  }

  /**
   * Resolves an id, a plain or qualified alias, a unique name or a unique id prefix, in this order.
   * @throws CliError code `NOT_FOUND`
   */
  async resolve(collection: Collection, parent: Item | undefined, word: string): Promise<Item> {
    const found = await this.lookUp(collection, parent, word)
    if (found !== undefined) return found
    throw new CliError(
      'NOT_FOUND',
      `${collection.name} ${word} not found${hintOf(collection, word)}`,
    )
  }

  /** Like `resolve`, but returns undefined if nothing matches. @throws CliError if the word is ambiguous */
  async lookUp(
    collection: Collection,
    parent: Item | undefined,
    word: string,
  ): Promise<Item | undefined> {
    const parts = word.split(':')
    const direct =
      (parts.length > 1 ? await this.#resolveChain(parts) : undefined) ??
      (await collection.find?.(this.#client, word))
    if (direct !== undefined) return direct
    const number = aliasNumber(collection, word)
    const byName =
      number === undefined ? await findNamed(this.#client, collection, parent, word) : undefined
    if (byName !== undefined) {
      await this.noteAll(collection, parent)
      return byName
    }
    const items = await collection.list(this.#client, parent)
    this.#listed.add(keyOf(collection, parent?.id))
    this.note(collection, parent?.id, items)
    const id = number === undefined ? undefined : [...this.#space(collection, parent?.id)][number]
    const only = (test: (item: Item) => boolean) => onlyOne(collection, word, items.filter(test))
    const named =
      only((item) => item.id === id) ??
      only((item) => collection.read(item, 'name') === word || item.id === word)
    if (named !== undefined) return named
    const dockerIds = await this.#dockerIds(collection, word)
    return (
      only((item) => dockerIds.includes(item.id)) ??
      (isIdPrefix(collection, word) ? only((item) => item.id.startsWith(word)) : undefined)
    )
  }

  /** Resolves a Docker name. A container name means its port, and a network name means its bridge or router. */
  async #dockerIds(collection: Collection, word: string): Promise<readonly string[]> {
    if (!hasDockerNames(collection)) return []
    // `red:bridge` and `red:router` are the two ports that link the network to its router.
    const [dockerName, ...end] = word.split(':')
    return Object.entries(await this.#client.names()).flatMap(([id, name]) =>
      name === dockerName ? [[id, ...end].join(':')] : [],
    )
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

  #space(collection: Collection, parentId: string | undefined): Set<string> {
    const key = keyOf(collection, parentId)
    const ids = this.#spaces.get(key) ?? new Set()
    this.#spaces.set(key, ids)
    return ids
  }
}

function hasDockerNames({ name }: Collection): boolean {
  return ['port', 'bridge', 'router', 'endpoint'].includes(name)
}

/**
 * Returns true if a word can abbreviate a generated id. As in Git, that takes four hexadecimal digits, so that
 * a misspelled name does not select an unrelated object. A short number is more likely a rule's position.
 */
function isIdPrefix(collection: Collection, word: string): boolean {
  return (
    collection.alias !== undefined && /^[0-9a-f]{4}/.test(word) && !isPosition(collection, word)
  )
}

function isPosition({ name }: Collection, word: string): boolean {
  return name === 'rule' && /^\d{1,6}$/.test(word)
}

function hintOf(collection: Collection, word: string): string {
  if (isPosition(collection, word))
    return `; to delete the rule at this position, use: delete rule pos ${word}`
  if (collection.name === 'chain' || collection.name === 'ip-address-group')
    return `; create it first with: ${collection.name} create name ${quoteWord(word)}`
  // A word without a digit, such as `db`, is more likely a name.
  return /^(?=.*\d)[0-9a-f]{1,3}$/.test(word) ? '; an id prefix needs at least 4 characters' : ''
}

/** The number of candidates that an error lists. */
const candidatesMax = 10

/** Returns the only item, or undefined if there is none. @throws CliError code `NOT_FOUND` with the candidates */
export function onlyOne(
  collection: Collection,
  typed: string,
  items: readonly Item[],
): Item | undefined {
  if (items.length <= 1) return items[0]
  const listed = items.slice(0, candidatesMax).map((item) => {
    const name = collection.read(item, 'name') ?? collection.read(item, 'container')
    return name === undefined ? item.id : `${item.id} (${name})`
  })
  const more = items.length > listed.length ? ` and ${items.length - listed.length} more` : ''
  const remedy =
    collection.alias === undefined
      ? 'add attributes'
      : `use one of these ids: ${listed.join(', ')}${more}`
  throw new CliError(
    'NOT_FOUND',
    `${collection.name} ${typed} is ambiguous: ${items.length} objects match; ${remedy}`,
  )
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
