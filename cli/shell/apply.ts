/**
 * `midonet cli apply FILE`: declarative, idempotent configuration in the syntax of the CLI. Existing objects
 * are updated. A chain gets exactly the rules in the file, in that order. An address group gets the addresses
 * in the file, and keeps the addresses of its member containers. All changes are one transaction.
 */
import { createReadStream } from 'node:fs'
import type { Change, ClientSettings, Item } from '../client.ts'
import { CliError } from '../error.ts'
import { catalog } from '../resource/catalog.ts'
import type { Collection, Values } from '../resource/collection.ts'
import { textOf } from '../resource/field.ts'
import { parseCommand } from './parse.ts'
import { commandsOf, readScript } from './paste.ts'
import { isEqual, type PlannedChange, PlannedClient } from './planned-client.ts'
import { Session } from './session.ts'
import { quoteWord } from './words.ts'

/** The options of the command. */
export interface ApplyOptions {
  /** The path of the file, or `-` for standard input. */
  readonly file: string
  /** True to report the changes without applying them. */
  readonly dryRun: boolean
}

/** Applies the file and returns one line per change. @throws CliError with the line number */
export async function applyFile(
  settings: ClientSettings,
  { file, dryRun }: ApplyOptions,
): Promise<readonly string[]> {
  const client = new PlannedClient(settings)
  try {
    const wanted = new DesiredState(client)
    const session = new Session({ client, aliases: false, json: false, make: wanted.make })
    const input = file === '-' ? process.stdin : createReadStream(file)
    for await (const { number, text } of readScript(input))
      await withLocation(`${file === '-' ? '' : `${file}: `}line ${number}`, async () => {
        for (const words of commandsOf(text)) rejectNonIdempotent(words)
        await session.run(text)
      })
    const changes = await client.changes()
    if (!dryRun && changes.length > 0) await client.submit(changes.map(operationOf))
    const names = await namesIn(client)
    return changes.map((change) => describe(change, names))
  } finally {
    client.close()
  }
}

/** Rejects the commands that are not idempotent. */
function rejectNonIdempotent(words: readonly string[]): void {
  const { verb } = parseCommand(words)
  if (verb === 'create' || verb === 'set' || verb === 'clear') return
  const remedy = verb === 'delete' ? 'to delete a rule, remove its line; otherwise ' : ''
  throw new CliError(
    'SYNTAX',
    `apply supports create, add, set and clear, but not ${verb}; ${remedy}use midonet cli -e`,
  )
}

async function withLocation(where: string, work: () => Promise<void>): Promise<void> {
  try {
    await work()
  } catch (error) {
    if (!(error instanceof CliError)) throw error
    throw new CliError(error.code, `${where}: ${error.message}`, { cause: error })
  }
}

/** Turns each `create` command into an operation that ensures the object exists. */
class DesiredState {
  readonly #client: PlannedClient
  /** The existing children of each parent that the file has not matched yet. */
  readonly #before = new Map<string, Item[]>()

  constructor(client: PlannedClient) {
    this.#client = client
  }

  readonly make = async (
    collection: Collection,
    parent: Item | undefined,
    values: Values,
  ): Promise<Item> => {
    const { name } = collection
    if (parent === undefined) return this.#named(collection, values)
    const known = await this.#unmatched(collection, parent)
    const placed = name === 'rule' ? await this.#inOrder(collection, parent, values) : values
    const created = await collection.create?.(this.#client, parent, placed)
    if (created === undefined)
      throw new CliError('SYNTAX', `cannot create ${name} objects here; see help ${name}`)
    const index = known.findIndex((one) => isEquivalent(one, created))
    const [existing] = index < 0 ? [] : known.splice(index, 1)
    if (existing === undefined || collection.kind === undefined) return created
    // The object keeps its id, so that references to it stay valid.
    const { kind } = collection
    const value = { ...created, id: existing.id }
    await this.#client.transact([
      { op: 'delete', kind, id: created.id },
      { op: 'put', kind, value },
    ])
    return value
  }

  /** Creates or updates a top-level object, which is identified by its name. */
  async #named(collection: Collection, values: Values): Promise<Item> {
    const name = values.get('name')?.text
    if (name === undefined)
      throw new CliError(
        'SYNTAX',
        `the ${collection.name} has no name, so each run would create another; add name NAME`,
      )
    const all = await collection.list(this.#client, undefined)
    const found = all.filter((one) => collection.read(one, 'name') === name)
    if (found.length > 1)
      throw new CliError(
        'SYNTAX',
        `${collection.name} ${name} is ambiguous: ${found.length} objects have this name; rename one`,
      )
    const [existing] = found
    if (existing === undefined) {
      const created = await collection.create?.(this.#client, undefined, values)
      if (created !== undefined) return created
      throw new CliError(
        'SYNTAX',
        `cannot create ${collection.name} objects here; see help ${collection.name}`,
      )
    }
    await collection.set?.(this.#client, existing, values)
    return existing
  }

  /**
   * Returns the unmatched children of a parent. The first call clears rules and addresses, which the file
   * replaces.
   */
  async #unmatched(collection: Collection, parent: Item): Promise<Item[]> {
    const key = `${parent.id} ${collection.name}`
    const known = this.#before.get(key)
    if (known !== undefined) return known
    const all = [...(await collection.list(this.#client, parent))]
    this.#before.set(key, all)
    if (collection.name === 'rule')
      await this.#client.transact(all.map(({ id }) => ({ op: 'delete', kind: 'rule', id })))
    if (['ip', 'ipv4', 'ipv6'].includes(collection.name))
      await this.#keepMembers(collection, parent, all)
    return all
  }

  /** Removes the addresses of a group that do not belong to its member containers. */
  async #keepMembers(collection: Collection, group: Item, all: readonly Item[]): Promise<void> {
    const endpoints = await this.#client.list('endpoint', { securityGroups: String(group.name) })
    const own = new Set(
      endpoints.flatMap(({ address, address6 }) =>
        [address, address6].flatMap((cidr) => textOf(cidr)?.split('/')[0] ?? []),
      ),
    )
    for (const one of all) if (!own.has(one.id)) await collection.remove?.(this.#client, one, group)
  }

  /** Positions a rule after the preceding rules of the file, unless it has an explicit position. */
  async #inOrder(collection: Collection, chain: Item, values: Values): Promise<Values> {
    if (values.has('pos')) return values
    const rules = await collection.list(this.#client, chain)
    const last = Math.max(0, ...rules.map(({ position }) => Number(position)))
    return new Map([...values, ['pos', { text: String(last + 1), not: false }]])
  }
}

/** Returns true if two objects are equal except for their id and position. */
function isEquivalent(one: Item, other: Item): boolean {
  const bare = ({ id: _, position: __, ...rest }: Item) => rest
  return isEqual(bare(one), bare(other))
}

function operationOf({ kind, before, after }: PlannedChange): Change {
  if (after === undefined) return { op: 'delete', kind, id: before?.id ?? '' }
  return { op: before === undefined ? 'create' : 'put', kind, id: after.id, value: after }
}

/** Returns the names of chains, groups and devices by id. */
async function namesIn(client: PlannedClient): Promise<ReadonlyMap<string, string>> {
  const names = new Map<string, string>()
  for (const kind of ['chain', 'addressGroup', 'portGroup', 'router', 'bridge'])
    for (const { id, name } of await client.list(kind))
      if (typeof name === 'string') names.set(id, name)
  return names
}

/** Describes a change, as in `add rule proto 6 dst-port 443 type accept (chain web)`. */
function describe(
  { kind, before, after }: PlannedChange,
  names: ReadonlyMap<string, string>,
): string {
  const collection = catalog.find((one) => one.kind === kind)
  const item = after ?? before
  if (collection === undefined || item === undefined) return kind
  const verb = before === undefined ? 'add' : after === undefined ? 'remove' : 'change'
  const pairs = collection.attributes.flatMap(({ name, hidden, synonym }) => {
    const [now, old] = [collection.read(item, name), before && collection.read(before, name)]
    const isShown = hidden !== true && synonym !== true && (verb !== 'change' || now !== old)
    return isShown && now !== undefined ? [`${name} ${quoteWord(names.get(now) ?? now)}`] : []
  })
  const above = collection.parentOf?.(item)
  const place = above === undefined ? '' : ` (${collection.parent} ${names.get(above) ?? above})`
  const own = verb === 'change' ? ` ${names.get(item.id) ?? item.id}:` : ''
  return `${verb} ${collection.name}${own} ${pairs.join(' ')}${place}`.trimEnd()
}
