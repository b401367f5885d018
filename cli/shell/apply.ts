/**
 * `midonet cli apply FILE`: the file says what there is to be, in the words of the command line, and may be
 * applied again. An object that is there is changed where it differs. A chain has the rules of the file, in
 * its order, and a group its addresses, but for those of containers, which come and go with them. All of it
 * becomes one transaction.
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

export interface ApplyOptions {
  /** `-` is standard input. */
  readonly file: string
  /** Says only what would change. */
  readonly dryRun: boolean
}

/** What was changed, or would be, a line each. @throws CliError that names the line of the file */
export async function applyFile(
  settings: ClientSettings,
  { file, dryRun }: ApplyOptions,
): Promise<readonly string[]> {
  const client = new PlannedClient(settings)
  try {
    const wanted = new Wanted(client)
    const session = new Session({ client, aliases: false, json: false, make: wanted.make })
    const input = file === '-' ? process.stdin : createReadStream(file)
    for await (const { number, text } of readScript(input))
      await orName(`${file === '-' ? '' : `${file}: `}line ${number}`, async () => {
        for (const words of commandsOf(text)) refuseOthers(words)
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

/** Only what a second time leaves as it is. */
function refuseOthers(words: readonly string[]): void {
  const { verb } = parseCommand(words)
  if (verb === 'create' || verb === 'set' || verb === 'clear') return
  const remedy = verb === 'delete' ? 'a rule goes when its line goes; for all else ' : ''
  throw new CliError(
    'SYNTAX',
    `an applied file says what there is: add or set, not ${verb}; ${remedy}use midonet cli -e`,
  )
}

async function orName(where: string, work: () => Promise<void>): Promise<void> {
  try {
    await work()
  } catch (error) {
    if (!(error instanceof CliError)) throw error
    throw new CliError(error.code, `${where}: ${error.message}`, { cause: error })
  }
}

/** Sees to it that what a file names is there. */
class Wanted {
  readonly #client: PlannedClient
  /** What stood below a parent before the file named the first of it. */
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
    const known = await this.#standing(collection, parent)
    const placed = name === 'rule' ? await this.#inOrder(collection, parent, values) : values
    const made = await collection.create?.(this.#client, parent, placed)
    if (made === undefined) throw new CliError('SYNTAX', `a ${name} cannot be made here`)
    const twin = known.findIndex((one) => isTwin(one, made))
    const [standing] = twin < 0 ? [] : known.splice(twin, 1)
    if (standing === undefined || collection.kind === undefined) return made
    // It keeps its id, and with it what names it.
    const { kind } = collection
    const value = { ...made, id: standing.id }
    await this.#client.transact([
      { op: 'delete', kind, id: made.id },
      { op: 'put', kind, value },
    ])
    return value
  }

  /** One at the top is known by its name. */
  async #named(collection: Collection, values: Values): Promise<Item> {
    const name = values.get('name')?.text
    if (name === undefined)
      throw new CliError(
        'SYNTAX',
        `give the ${collection.name} a name: without one it would be made each time`,
      )
    const all = await collection.list(this.#client, undefined)
    const found = all.filter((one) => collection.read(one, 'name') === name)
    if (found.length > 1)
      throw new CliError('SYNTAX', `${found.length} of ${collection.name} are called ${name}`)
    const [standing] = found
    if (standing === undefined) {
      const made = await collection.create?.(this.#client, undefined, values)
      if (made !== undefined) return made
      throw new CliError('SYNTAX', `a ${collection.name} cannot be made here`)
    }
    await collection.set?.(this.#client, standing, values)
    return standing
  }

  /** What stands below a parent and was not named yet. Rules and addresses are as the file has them. */
  async #standing(collection: Collection, parent: Item): Promise<Item[]> {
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

  /** Takes out of a group what is not a container's. */
  async #keepMembers(collection: Collection, group: Item, all: readonly Item[]): Promise<void> {
    const endpoints = await this.#client.list('endpoint', { securityGroups: String(group.name) })
    const own = new Set(
      endpoints.flatMap(({ address, address6 }) =>
        [address, address6].flatMap((cidr) => textOf(cidr)?.split('/')[0] ?? []),
      ),
    )
    for (const one of all) if (!own.has(one.id)) await collection.remove?.(this.#client, one, group)
  }

  /** Behind those that the file has named before, unless it says where. */
  async #inOrder(collection: Collection, chain: Item, values: Values): Promise<Values> {
    if (values.has('pos')) return values
    const rules = await collection.list(this.#client, chain)
    const last = Math.max(0, ...rules.map(({ position }) => Number(position)))
    return new Map([...values, ['pos', { text: String(last + 1), not: false }]])
  }
}

/** Whether an object says the same as another, but for its id and its place. */
function isTwin(one: Item, other: Item): boolean {
  const bare = ({ id: _, position: __, ...rest }: Item) => rest
  return isEqual(bare(one), bare(other))
}

function operationOf({ kind, before, after }: PlannedChange): Change {
  if (after === undefined) return { op: 'delete', kind, id: before?.id ?? '' }
  return { op: before === undefined ? 'create' : 'put', kind, id: after.id, value: after }
}

/** Names of all that has one, by id. */
async function namesIn(client: PlannedClient): Promise<ReadonlyMap<string, string>> {
  const names = new Map<string, string>()
  for (const kind of ['chain', 'addressGroup', 'portGroup', 'router', 'bridge'])
    for (const { id, name } of await client.list(kind))
      if (typeof name === 'string') names.set(id, name)
  return names
}

/** `add rule proto 6 dst-port 443 type accept to chain web`. */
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
