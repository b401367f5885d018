/** An API client that buffers changes in memory, so that `apply` can submit them as one transaction. */
import { type Change, Client, type Item } from '../client.ts'
import { canonicalJson, isObject } from '../resource/field.ts'

/** The change to one object. `before` is undefined for a creation, and `after` for a deletion. */
export interface PlannedChange {
  readonly kind: string
  readonly before: Item | undefined
  readonly after: Item | undefined
}

/** The objects of one kind, with an index for each field that has served as a filter. */
class Table {
  readonly before: ReadonlyMap<string, Item>
  readonly now: Map<string, Item>
  readonly #indexes = new Map<string, Map<string, Set<string>>>()

  constructor(items: readonly Item[]) {
    this.before = new Map(items.map((item) => [item.id, item]))
    this.now = new Map(this.before)
  }

  list(filters: Readonly<Record<string, string>>): Item[] {
    const sets = Object.entries(filters).map(
      ([field, text]) => this.#index(field).get(text) ?? new Set<string>(),
    )
    const [smallest] = sets.sort((a, b) => a.size - b.size)
    if (smallest === undefined) return [...this.now.values()]
    return [...smallest].flatMap(
      (id) => (sets.every((set) => set.has(id)) && this.now.get(id)) || [],
    )
  }

  write(id: string, item: Item | undefined): void {
    const old = this.now.get(id)
    for (const [field, index] of this.#indexes) {
      if (old !== undefined) for (const text of textsOf(old[field])) index.get(text)?.delete(id)
      if (item !== undefined) addTo(index, item, field)
    }
    if (item === undefined) this.now.delete(id)
    else this.now.set(id, item)
  }

  #index(field: string): ReadonlyMap<string, ReadonlySet<string>> {
    const known = this.#indexes.get(field)
    if (known !== undefined) return known
    const index = new Map<string, Set<string>>()
    for (const item of this.now.values()) addTo(index, item, field)
    this.#indexes.set(field, index)
    return index
  }
}

function addTo(index: Map<string, Set<string>>, item: Item, field: string): void {
  for (const text of textsOf(item[field]))
    index.set(text, (index.get(text) ?? new Set<string>()).add(item.id))
}

/** Returns the filter values that match a field, as in the API. A list matches each of its elements. */
function textsOf(value: unknown): readonly string[] {
  return Array.isArray(value) ? value.map(String) : [String(value ?? '')]
}

/** A client whose reads include its buffered changes. */
export class PlannedClient extends Client {
  /** The number of the line that is being planned. */
  line = 0
  readonly #lines = new Map<string, number>()
  readonly #kinds = new Map<string, Promise<Table>>()
  #names: ReturnType<Client['names']> | undefined

  override async list(
    kind: string,
    filters: Readonly<Record<string, string>> = {},
  ): Promise<Item[]> {
    return (await this.#load(kind)).list(filters)
  }

  override async find(kind: string, id: string): Promise<Item | undefined> {
    return (await this.#load(kind)).now.get(id)
  }

  override names(): ReturnType<Client['names']> {
    this.#names ??= super.names()
    return this.#names
  }

  override async transact(operations: readonly Change[]): Promise<readonly (Item | undefined)[]> {
    const results: (Item | undefined)[] = []
    for (const [at, { op, kind, id, value = {} }] of operations.entries()) {
      const table = await this.#load(kind)
      const name = id ?? String(value.id)
      const base = op === 'patch' ? (table.now.get(name) ?? {}) : {}
      table.write(name, op === 'delete' ? undefined : { ...patched(base, value), id: name })
      // Later patches are side effects, such as the move of a rule that another line created.
      if (op !== 'delete' && (at === 0 || op !== 'patch')) this.#lines.set(name, this.line)
      results.push(table.now.get(name))
    }
    return results
  }

  /** Returns the number of the last line that wrote an object. */
  lineOf(id: string): number | undefined {
    return this.#lines.get(id) || undefined
  }

  /** Returns the net effect of the buffered changes. */
  async changes(): Promise<readonly PlannedChange[]> {
    const changes: PlannedChange[] = []
    for (const [kind, loading] of this.#kinds) {
      const { before, now } = await loading
      for (const id of new Set([...before.keys(), ...now.keys()])) {
        const old = before.get(id)
        const after = now.get(id)
        if (old !== after && canonicalJson(old) !== canonicalJson(after))
          changes.push({ kind, before: old, after })
      }
    }
    return changes
  }

  #load(kind: string): Promise<Table> {
    const loading = this.#kinds.get(kind) ?? super.list(kind).then((items) => new Table(items))
    this.#kinds.set(kind, loading)
    return loading
  }
}

/** Applies a JSON merge patch (RFC 7396). */
function patched(
  base: Readonly<Record<string, unknown>>,
  patch: Readonly<Record<string, unknown>>,
): Record<string, unknown> {
  const result: Record<string, unknown> = { ...base }
  for (const [key, value] of Object.entries(patch)) {
    const before = result[key]
    if (value === null) delete result[key]
    else result[key] = isObject(value) ? patched(isObject(before) ? before : {}, value) : value
  }
  return result
}
