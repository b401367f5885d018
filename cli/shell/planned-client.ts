/** An API client that buffers changes in memory, so that `apply` can submit them as one transaction. */
import { type Change, Client, type Item } from '../client.ts'
import { isObject } from '../resource/field.ts'

/** The change to one object. `before` is undefined for a creation, and `after` for a deletion. */
export interface PlannedChange {
  readonly kind: string
  readonly before: Item | undefined
  readonly after: Item | undefined
}

interface Objects {
  readonly before: ReadonlyMap<string, Item>
  readonly now: Map<string, Item>
}

/** A client whose reads include its buffered changes. */
export class PlannedClient extends Client {
  readonly #kinds = new Map<string, Promise<Objects>>()

  override async list(
    kind: string,
    filters: Readonly<Record<string, string>> = {},
  ): Promise<Item[]> {
    const { now } = await this.#load(kind)
    return [...now.values()].filter((item) =>
      Object.entries(filters).every(([field, text]) => has(item[field], text)),
    )
  }

  override async find(kind: string, id: string): Promise<Item | undefined> {
    return (await this.#load(kind)).now.get(id)
  }

  override async transact(operations: readonly Change[]): Promise<readonly (Item | undefined)[]> {
    const results: (Item | undefined)[] = []
    for (const { op, kind, id, value = {} } of operations) {
      const { now } = await this.#load(kind)
      const name = id ?? String(value.id)
      if (op === 'delete') now.delete(name)
      else {
        const base = op === 'patch' ? (now.get(name) ?? {}) : {}
        now.set(name, { ...patched(base, value), id: name })
      }
      results.push(now.get(name))
    }
    return results
  }

  /** Sends the operations to the agent as one transaction. @throws CliError */
  submit(operations: readonly Change[]): Promise<readonly (Item | undefined)[]> {
    return super.transact(operations)
  }

  /** Returns the net effect of the buffered changes. */
  async changes(): Promise<readonly PlannedChange[]> {
    const changes: PlannedChange[] = []
    for (const [kind, loading] of this.#kinds) {
      const { before, now } = await loading
      for (const id of new Set([...before.keys(), ...now.keys()])) {
        const [old, after] = [before.get(id), now.get(id)]
        if (!isEqual(old, after)) changes.push({ kind, before: old, after })
      }
    }
    return changes
  }

  #load(kind: string): Promise<Objects> {
    const known = this.#kinds.get(kind)
    if (known !== undefined) return known
    const loading = super.list(kind).then((items) => {
      const before = new Map(items.map((item) => [item.id, item]))
      return { before, now: new Map(before) }
    })
    this.#kinds.set(kind, loading)
    return loading
  }
}

/** Matches a field as the API's filters do. A list matches if it contains the value. */
function has(value: unknown, text: string): boolean {
  return Array.isArray(value) ? value.map(String).includes(text) : String(value ?? '') === text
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

/** Compares two JSON values and ignores the order of object keys. */
export function isEqual(a: unknown, b: unknown): boolean {
  if (Array.isArray(a) && Array.isArray(b))
    return a.length === b.length && a.every((one, at) => isEqual(one, b[at]))
  if (!isObject(a) || !isObject(b)) return a === b
  const keys = new Set([...Object.keys(a), ...Object.keys(b)])
  return [...keys].every((key) => isEqual(a[key], b[key]))
}
