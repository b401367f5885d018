/** The CLI collections for mirrors and their match conditions. */
import type { Client, Item } from '../client.ts'
import { CliError, missing } from '../error.ts'
import { type Collection, merge, stored, type Values } from './collection.ts'
import { conditionFields } from './condition.ts'
import { choice, field, isObject, reference, textOf } from './field.ts'
import { mirrorPoints } from './mirrored.ts'
import { watched } from './service.ts'

const mirror = stored({
  name: 'mirror',
  alias: 'mirror',
  kind: 'mirror',
  // The mirror point can also be set later on the device, as in `set in-mirrors`.
  defaults: () => ({ point: 'preIn' }),
  fields: [
    field('name', 'name'),
    ...watched,
    // The values are named after Midokura's mirror lists.
    choice('point', 'point', mirrorPoints),
    reference('to-port', 'toPort', 'port'),
  ],
})

const matchFields = conditionFields('condition')

/** The conditions of a mirror. The id of a condition is its index in the mirror's list. */
const match: Collection = {
  name: 'match',
  alias: undefined,
  parent: 'mirror',
  attributes: matchFields,
  list: async (client, above) =>
    (await conditionsOf(client, above)).map((condition, at) => ({ id: String(at), condition })),
  read: (item, attribute) => matchFields.find(({ name }) => name === attribute)?.read(item),
  async create(client, above, values) {
    const conditions = await conditionsOf(client, above)
    await change(client, above, [...conditions, conditionOf(values)])
    return { id: String(conditions.length), condition: conditionOf(values) }
  },
  async remove(client, item, above) {
    const conditions = await conditionsOf(client, above)
    await change(
      client,
      above,
      conditions.filter((_, at) => String(at) !== item.id),
    )
  },
}

async function conditionsOf(client: Client, above: Item | undefined): Promise<readonly unknown[]> {
  const current = above && (await client.find('mirror', above.id))
  return Array.isArray(current?.conditions) ? current.conditions : []
}

async function change(
  client: Client,
  above: Item | undefined,
  conditions: readonly unknown[],
): Promise<void> {
  const id = above?.id ?? missing('a mirror')
  const value = { conditions: conditions.length > 0 ? conditions : null }
  await client.transact([{ op: 'patch', kind: 'mirror', id, value }])
}

function conditionOf(values: Values): unknown {
  let item: Record<string, unknown> = {}
  for (const [attribute, value] of values) {
    const matchField = matchFields.find(({ name }) => name === attribute)
    item = merge(item, matchField?.write?.(value, undefined) ?? {})
  }
  if (item.condition === undefined) throw new CliError('SYNTAX', 'Missing arguments: a condition')
  return cleared(item.condition)
}

/** Removes null values, because a merge patch replaces a list literally. */
function cleared(value: unknown): unknown {
  if (!isObject(value)) return value
  return Object.fromEntries(
    Object.entries(value)
      .filter(([, part]) => textOf(part) !== undefined)
      .map(([name, part]) => [name, cleared(part)]),
  )
}

/** The name of the same collection in Midokura's midonet-cli. */
const matches: Collection = { ...match, name: 'matches' }

/** The mirror collections. */
export const mirrors: readonly Collection[] = [mirror, match, matches]
