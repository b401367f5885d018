/** Docker's network and container names as CLI attributes. */
import type { Client, Item } from '../client.ts'
import type { Collection } from './collection.ts'

/** Wraps a collection so that `field` of each item contains its Docker name. */
export function withDockerNames(collection: Collection, field: string): Collection {
  const named = async (client: Client, items: readonly Item[]) => {
    const names = items.length === 0 ? {} : await client.names()
    return items.map((item) =>
      names[item.id] === undefined ? item : { ...item, [field]: names[item.id] },
    )
  }
  return {
    ...collection,
    list: async (client, parent) => named(client, await collection.list(client, parent)),
    async find(client, id) {
      const found = await collection.find?.(client, id)
      return found && (await named(client, [found]))[0]
    },
  }
}
