/** The CLI collections for hardware VTEPs, their physical ports and their VLAN bindings. */
import type { Client, Item } from '../client.ts'
import { type Collection, stored } from './collection.ts'
import { at, choice, field, flag, number, reference, textOf } from './field.ts'

const storedVtep = stored({
  name: 'vtep',
  alias: 'vtep',
  kind: 'vtep',
  fields: [
    field('name', 'name'),
    field('management-ip', 'managementIp'),
    number('management-port', 'managementPort'),
    reference('tunnel-zone', 'zone', 'tunnel-zone'),
    choice('connect', 'connect', { to: 'to', from: 'from' }),
    flag('tls', 'tls'),
    choice('replication', 'replication', {
      'source-node': 'source_node',
      'service-node': 'service_node',
    }),
    {
      name: 'connection-state',
      readOnly: true,
      read: ({ state }) => (state === undefined ? 'disconnected' : 'connected'),
    },
    ...Object.entries({
      'switch-name': 'name',
      description: 'description',
      'tunnel-ip': 'tunnelIp',
    }).map(([name, path]) => ({
      name,
      readOnly: true,
      read: ({ state }: Item) => textOf(at(state, path)),
    })),
  ],
})

async function withState(client: Client, item: Item): Promise<Item> {
  return { ...item, state: await client.find('vtepState', item.id) }
}

/** The VTEPs, each with the state that its controller has recorded. */
const vtep: Collection = {
  ...storedVtep,
  async list(client, parent) {
    const all = await storedVtep.list(client, parent)
    return Promise.all(all.map((item) => withState(client, item)))
  },
  async find(client, id) {
    const found = await client.find('vtep', id)
    return found && withState(client, found)
  },
}

const binding = stored({
  name: 'binding',
  alias: undefined,
  kind: 'vtepBinding',
  parent: { collection: 'vtep', field: 'vtep' },
  defaults: () => ({ vlan: 0 }),
  fields: [
    field('physical-port', 'physicalPort'),
    number('vlan', 'vlan'),
    reference('network-id', 'bridge', 'bridge'),
  ],
})

/** The physical ports that can be bound. */
const physicalPort: Collection = {
  name: 'physical-port',
  alias: undefined,
  parent: 'vtep',
  attributes: [{ name: 'name', readOnly: true }],
  async list(client, above) {
    const state = above && (await client.find('vtepState', above.id))
    return Array.isArray(state?.ports) ? state.ports.map((name) => ({ id: String(name) })) : []
  },
  read: ({ id }) => id,
}

/** The VTEP collections. */
export const vteps: readonly Collection[] = [vtep, binding, physicalPort]
