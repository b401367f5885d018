/** The CLI collection for the members of a pool, which can be specified by container name. */
import type { Client, Item } from '../client.ts'
import { CliError, syntaxError } from '../error.ts'
import { type Collection, stored, type Values } from './collection.ts'
import { choice, field, number, state, textOf } from './field.ts'

const members = stored({
  name: 'member',
  alias: 'pm',
  kind: 'poolMember',
  parent: { collection: 'pool', field: 'pool' },
  defaults: () => ({ weight: 1, adminUp: true }),
  fields: [
    field('address', 'address'),
    {
      name: 'container',
      isName: true,
      usage: "NAME, in place of address (uses the container's current address)",
      read: (item) => textOf(item.container),
    },
    number('protocol-port', 'port'),
    number('weight', 'weight'),
    state,
    choice('status', 'status', { ACTIVE: 'active', INACTIVE: 'inactive' }),
  ],
})

/** The collection. Only `list` adds the name of the container that has a member's address. */
export const poolMember: Collection = {
  ...members,
  async list(client, pool) {
    const items = await members.list(client, pool)
    const containers = items.length === 0 ? [] : await containersOf(client, pool?.id)
    const names = new Map(
      containers.flatMap(({ address, name, isLocal }) => (isLocal ? [[address, name]] : [])),
    )
    return items.map((item) => ({ ...item, container: names.get(String(item.address)) }))
  },
  create: async (client, pool, values) =>
    members.create(client, pool, await withAddress(client, pool?.id, values)),
  set: async (client, item, values) =>
    members.set(client, item, await withAddress(client, textOf(item.pool), values)),
}

interface Container {
  readonly name: string | undefined
  readonly address: string
  /** True if the network is attached to the router of the load balancer. */
  readonly isLocal: boolean
}

/** Returns one entry for each address of an endpoint. */
async function containersOf(client: Client, pool = ''): Promise<readonly Container[]> {
  const balancer = (await client.find('balancerPool', pool))?.loadBalancer
  const router = (await client.find('loadBalancer', String(balancer)))?.router
  const [endpoints, networks, names] = await Promise.all([
    client.list('endpoint'),
    client.list('network', { router: String(router) }),
    client.names(),
  ])
  const local = new Set<unknown>(networks.map(({ id }) => id))
  return endpoints.flatMap(({ id, address, address6, network }: Item) =>
    [address, address6].flatMap((cidr) => {
      const host = textOf(cidr)?.split('/')[0]
      return host === undefined
        ? []
        : { name: names[id], address: host, isLocal: local.has(network) }
    }),
  )
}

/** Adds the address of the container that a command names. */
async function withAddress(
  client: Client,
  pool: string | undefined,
  values: Values,
): Promise<Values> {
  const name = values.get('container')?.text
  const address = values.get('address')?.text
  if (name === undefined && address !== undefined && /^[a-z][^:]*$/i.test(address))
    throw new CliError(
      'REFUSED',
      `address ${address} is not an IP address; use container ${address}`,
    )
  if (name === undefined) return values
  const named = (await containersOf(client, pool)).filter((container) => container.name === name)
  if (address !== undefined) {
    if (named.some((container) => container.address === address)) return values
    throw syntaxError(
      ['address', address],
      `container ${name} does not have this address; specify only one of them`,
    )
  }
  const local = named.filter(({ isLocal }) => isLocal)
  const all = (local.length > 0 ? local : named).map((container) => container.address)
  // A dual-stack container is added with its IPv4 address, unless the command names the other.
  const addresses = all.some((address) => !address.includes(':'))
    ? all.filter((address) => !address.includes(':'))
    : all
  if (addresses.length === 1)
    return new Map([...values, ['address', { text: addresses[0], not: false }]])
  throw new CliError(
    'NOT_FOUND',
    addresses.length === 0
      ? `container ${name} not found; it must be running and have an address on a MidoNet network`
      : `container ${name} has the addresses ${addresses.join(', ')}; choose one with address ADDRESS`,
  )
}
