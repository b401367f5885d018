/** The CLI collection for the members of a pool, which can follow a container or a service. */
import type { ContainerSummary } from '../../api/inspect-view.ts'
import { addressesOfEndpoint } from '../../topology/endpoint.ts'
import type { Client } from '../client.ts'
import { CliError, syntaxError } from '../error.ts'
import { type Collection, stored, type Values } from './collection.ts'
import { choice, field, number, state, textOf, type Value } from './field.ts'

/** The fields of a member that follows a container. They are values without an attribute. */
const followed = ['project', 'endpoint', 'unready'] as const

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
      usage: 'NAME, in place of address (follows a container, or all replicas of a service)',
      read: ({ project, container }) => (project ? `${project}/${container}` : textOf(container)),
    },
    number('protocol-port', 'port'),
    number('weight', 'weight'),
    state,
    choice('status', 'status', { ACTIVE: 'active', INACTIVE: 'inactive' }),
    { name: 'unready', readOnly: true, read: (item) => textOf(item.unready) },
    { name: 'replicas', readOnly: true, read: (item) => textOf(item.replicas) },
  ],
  combine: (_, values) =>
    values.has('address')
      ? Object.fromEntries(
          ['container', ...followed].map((name) => [name, values.get(name)?.text ?? null]),
        )
      : {},
})

/** The collection. Only `list` adds a member's further replicas, and the container that has its address. */
export const poolMember: Collection = {
  ...members,
  async list(client, pool) {
    const items = await members.list(client, pool)
    const places = items.length === 0 ? [] : await placesOf(client, pool?.id)
    const names = new Map(
      places.flatMap(({ address, name, isLocal }) => (isLocal ? [[address, name]] : [])),
    )
    return items
      .filter(({ copyOf }) => copyOf === undefined)
      .map((item) => {
        const copies = items.flatMap(({ copyOf, address }) => (copyOf === item.id ? address : []))
        const container = item.container ?? names.get(String(item.address))
        return { ...item, container, ...(copies.length > 0 && { replicas: copies.join(',') }) }
      })
  },
  create: async (client, pool, values) =>
    members.create(client, pool, await withPlace(client, pool?.id, values)),
  set: async (client, item, values) =>
    members.set(client, item, await withPlace(client, textOf(item.pool), values)),
}

/** One address of a running container. */
interface Place {
  readonly name: string | undefined
  readonly host: string
  readonly project?: string | undefined
  readonly endpoint: string
  readonly address: string
  /** True if the network is attached to the router of the load balancer. */
  readonly isLocal: boolean
}

async function placesOf(client: Client, pool = ''): Promise<readonly Place[]> {
  const balancer = (await client.find('balancerPool', pool))?.loadBalancer
  const router = (await client.find('loadBalancer', String(balancer)))?.router
  const [endpoints, networks, names] = await Promise.all([
    client.objects('endpoint'),
    client.list('network', { router: String(router) }),
    client.names(),
  ])
  return endpoints.flatMap((one) => {
    const { id: endpoint, host } = one
    const isLocal = networks.some(({ id }) => id === one.network)
    const place = { name: names[endpoint], host, endpoint, isLocal }
    return addressesOfEndpoint(one).map((address) => ({ ...place, address }))
  })
}

/** Returns the places of a service's replicas, each with its project. */
async function replicasOf(
  client: Client,
  places: readonly Place[],
  name: string,
): Promise<readonly Place[]> {
  const all = (await client.call('GET', '/containers?all=true')) as readonly ContainerSummary[]
  return all
    .filter(({ service, project }) => [service, `${project}/${service}`].includes(name))
    .flatMap(({ endpoints, project }) =>
      places
        .filter(({ endpoint }) => endpoints.some(({ id }) => id === endpoint))
        .map((place) => ({ ...place, project })),
    )
}

/** Adds the address and the endpoint of a container that the command names. */
async function withPlace(client: Client, pool = '', values: Values): Promise<Values> {
  const name = values.get('container')?.text
  const address = values.get('address')?.text
  if (name === undefined && address !== undefined && /^[a-z][^:]*$/i.test(address))
    throw new CliError(
      'REFUSED',
      `address ${address} is not an IP address; use container ${address}`,
    )
  if (name === undefined) return values
  const fields = await findFollowed(client, pool, name, address)
  const added = ['container', 'address', ...followed].map(
    (key) => [key, { text: textOf(fields[key]), not: false }] as const,
  )
  return new Map<string, Value>([...values, ...added])
}

async function findFollowed(
  client: Client,
  pool: string,
  name: string,
  address: string | undefined,
): Promise<Readonly<Record<string, unknown>>> {
  const [container = '', project] = name.split('/').reverse()
  const isIpv6 = (text: unknown) => String(text).includes(':')
  // A file that is applied again must not move the member, nor fail while its container is stopped.
  const existing = (await client.list('poolMember', { pool, container })).find(
    (member) =>
      (project ?? member.project) === member.project && isIpv6(member.address) === isIpv6(address),
  )
  if (existing !== undefined) return existing
  const places = await placesOf(client, pool)
  const exact = places.filter((place) => place.name === name)
  const named = exact.length > 0 ? exact : await replicasOf(client, places, name)
  if (named.length === 0 && address !== undefined)
    return { container, project, address, unready: 'stopped' }
  return { ...choosePlace(named, name, address), container }
}

function choosePlace(named: readonly Place[], name: string, address: string | undefined): Place {
  const prefer = (all: readonly Place[], isBetter: (place: Place) => boolean) =>
    all.some(isBetter) ? all.filter(isBetter) : all
  // A dual-stack container is added with its IPv4 address, unless the command names the other.
  const places =
    address === undefined
      ? prefer(
          prefer(named, ({ isLocal }) => isLocal),
          (place) => !place.address.includes(':'),
        )
      : named.filter((place) => place.address === address)
  const [first] = places
  if (first === undefined && address !== undefined)
    throw syntaxError(
      ['address', address],
      `container ${name} does not have this address; specify only one of them`,
    )
  if (first === undefined)
    throw new CliError(
      'NOT_FOUND',
      `container or service ${name} not found; it must be running and have an address on a MidoNet network`,
    )
  const projects = [...new Set(places.map(({ project }) => `${project}/${name}`))]
  if (projects.length > 1)
    throw new CliError('REFUSED', `several projects have ${name}; write ${projects.join(' or ')}`)
  const own = places.filter((place) => place.name === first.name && place.host === first.host)
  if (own.length === 1) return first
  const addresses = own.map((place) => place.address).join(', ')
  throw new CliError(
    'NOT_FOUND',
    `container ${name} has the addresses ${addresses}; choose one with address ADDRESS`,
  )
}
