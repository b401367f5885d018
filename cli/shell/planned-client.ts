/** The topology as it would be: changes are kept here, and nobody hears of them before they are asked for. */
import { type Change, Client, type Item } from '../client.ts'
import { isObject } from '../resource/field.ts'

/** How one object would change; `before` or `after` is undefined where there is none. */
export interface PlannedChange {
  readonly kind: string
  readonly before: Item | undefined
  readonly after: Item | undefined
}

interface Objects {
  readonly before: ReadonlyMap<string, Item>
  readonly now: Map<string, Item>
}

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

  /** Does it, all or nothing. @throws CliError with the reason */
  submit(operations: readonly Change[]): Promise<readonly (Item | undefined)[]> {
    return super.transact(operations)
  }

  /** What was changed. */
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

/** As the API filters: lists by what is in them. */
function has(value: unknown, text: string): boolean {
  return Array.isArray(value) ? value.map(String).includes(text) : String(value ?? '') === text
}

/** RFC 7396. */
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

/** Whether two values say the same, in whatever order their fields stand. */
export function isEqual(a: unknown, b: unknown): boolean {
  if (Array.isArray(a) && Array.isArray(b))
    return a.length === b.length && a.every((one, at) => isEqual(one, b[at]))
  if (!isObject(a) || !isObject(b)) return a === b
  const keys = new Set([...Object.keys(a), ...Object.keys(b)])
  return [...keys].every((key) => isEqual(a[key], b[key]))
}
