/**
 * The meaning of `create` in a file for `apply`: the object must exist. A chain gets exactly the rules in the
 * file, in that order. An address group gets the addresses in the file, and keeps those of its member
 * containers. The work per command does not depend on the size of the file.
 */
import { isIP } from 'node:net'
import type { Item } from '../client.ts'
import { CliError, missing } from '../error.ts'
import { type Collection, findNamed, type Values } from '../resource/collection.ts'
import { canonicalJson, textOf } from '../resource/field.ts'
import type { PlannedClient } from './planned-client.ts'

/** The addresses that a file gives a group, and the collections (`ip`, `ipv4`, `ipv6`) that it uses. */
interface GroupAddresses {
  readonly addresses: Set<string>
  readonly families: Set<string>
}

/** Turns each `create` command into operations that ensure that the object exists. */
export class DesiredState {
  readonly #client: PlannedClient
  /** The existing children of each parent that the file has not matched yet, by their identity. */
  readonly #unmatched = new Map<string, Map<string, Item[]>>()
  /** The highest rule position in each chain whose rules the file replaces. */
  readonly #positions = new Map<string, number>()
  readonly #groups = new Map<string, GroupAddresses>()

  constructor(client: PlannedClient) {
    this.#client = client
  }

  /** The ids of the chains whose rules the file replaces. */
  get chains(): Iterable<string> {
    return this.#positions.keys()
  }

  readonly make = async (
    collection: Collection,
    parent: Item | undefined,
    values: Values,
  ): Promise<Item> => {
    // The store keeps the names of these children unique, like those of all top-level objects.
    const isNamed = ['pool', 'vip'].includes(collection.name) && values.has('name')
    if (parent === undefined || isNamed) return this.#named(collection, parent, values)
    if (collection.parent === 'ip-address-group') return this.#address(collection, parent, values)
    const unmatched = await this.#childrenOf(collection, parent)
    const isRule = collection.name === 'rule'
    const created = await create(
      this.#client,
      collection,
      parent,
      isRule ? this.#inOrder(parent, values) : values,
    )
    if (isRule) await this.#notePosition(parent, Number(created.position))
    const existing = unmatched.get(identityOf(collection, created))?.pop()
    const { kind } = collection
    if (existing === undefined || kind === undefined) return created
    // The object keeps its id, so that references to it stay valid.
    const status =
      kind === 'poolMember' && existing.status !== undefined ? { status: existing.status } : {}
    const value = { ...status, ...created, id: existing.id }
    await this.#client.transact([
      { op: 'delete', kind, id: created.id },
      { op: 'put', kind, value },
    ])
    return value
  }

  /** Writes the address lists, which are complete after the last line. */
  async finish(): Promise<void> {
    for (const [id, { addresses, families }] of this.#groups) {
      const group = await this.#client.find('addressGroup', id)
      const endpoints = await this.#client.list('endpoint', { securityGroups: String(group?.name) })
      const ofMembers = new Set(
        endpoints.flatMap(({ address, address6 }) =>
          [address, address6].flatMap((cidr) => textOf(cidr)?.split('/')[0] ?? []),
        ),
      )
      const isReplaced = (address: string) =>
        families.has('ip') || families.has(`ipv${isIP(address)}`)
      const kept = (Array.isArray(group?.addresses) ? group.addresses : []).filter(
        (address) => addresses.has(address) || ofMembers.has(address) || !isReplaced(address),
      )
      const value = { addresses: [...new Set([...kept, ...addresses])] }
      await this.#client.transact([{ op: 'patch', kind: 'addressGroup', id, value }])
    }
  }

  /** Creates or updates an object that is identified by its name. */
  async #named(collection: Collection, parent: Item | undefined, values: Values): Promise<Item> {
    const name = values.get('name')?.text
    if (name === undefined)
      throw new CliError(
        'SYNTAX',
        `the ${collection.name} has no name, so each run would create another; add name NAME`,
      )
    const existing = await findNamed(this.#client, collection, parent, name)
    if (existing === undefined) return create(this.#client, collection, parent, values)
    await collection.set?.(this.#client, existing, values)
    return existing
  }

  #address({ name }: Collection, group: Item, values: Values): Item {
    const address = values.get('address')?.text ?? missing('address ADDRESS')
    if (isIP(address) === 0)
      throw new CliError(
        'REFUSED',
        `address ${address} is not an IPv4 or IPv6 address; for a prefix, use src or dst in a rule`,
      )
    const wanted = this.#groups.get(group.id) ?? { addresses: new Set(), families: new Set() }
    this.#groups.set(group.id, wanted)
    wanted.addresses.add(address)
    wanted.families.add(name)
    return { id: address, group: group.id }
  }

  /** Returns the unmatched children of a parent. The first call deletes a chain's rules, which the file replaces. */
  async #childrenOf(collection: Collection, parent: Item): Promise<Map<string, Item[]>> {
    const key = `${parent.id} ${collection.name}`
    const known = this.#unmatched.get(key)
    if (known !== undefined) return known
    const all = await collection.list(this.#client, parent)
    const byIdentity = new Map<string, Item[]>()
    // Equal rules are matched in their order, so that they keep their positions.
    for (const item of all.toSorted((a, b) => Number(b.position ?? 0) - Number(a.position ?? 0))) {
      const identity = identityOf(collection, item)
      const same = byIdentity.get(identity) ?? []
      byIdentity.set(identity, same)
      same.push(item)
    }
    this.#unmatched.set(key, byIdentity)
    if (collection.name === 'rule')
      await this.#client.transact(all.map(({ id }) => ({ op: 'delete', kind: 'rule', id })))
    return byIdentity
  }

  /** Positions a rule after the preceding rules of the file, unless it has an explicit position. */
  #inOrder(chain: Item, values: Values): Values {
    if (values.has('pos')) return values
    const text = String((this.#positions.get(chain.id) ?? 0) + 1)
    return new Map([...values, ['pos', { text, not: false }]])
  }

  async #notePosition({ id: chain }: Item, position: number): Promise<void> {
    const last = Math.max(this.#positions.get(chain) ?? 0, position)
    // An insertion may have moved the last rule down by one.
    const moved = await this.#client.list('rule', { chain, position: String(last + 1) })
    this.#positions.set(chain, last + moved.length)
  }
}

async function create(
  client: PlannedClient,
  collection: Collection,
  parent: Item | undefined,
  values: Values,
): Promise<Item> {
  const created = await collection.create?.(client, parent, values)
  if (created !== undefined) return created
  throw new CliError(
    'SYNTAX',
    `cannot create ${collection.name} objects here; see help ${collection.name}`,
  )
}

/** Returns a text that is equal for an existing child and the command that describes it. */
function identityOf({ kind }: Collection, { id: _, position: __, ...fields }: Item): string {
  return canonicalJson(kind === 'poolMember' ? [fields.address, fields.port] : fields)
}
