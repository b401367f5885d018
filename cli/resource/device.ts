/** The CLI collections for routers, bridges and their ports. */
import { randomBytes } from 'node:crypto'
import type { Change, Client, Item } from '../client.ts'
import { CliError } from '../error.ts'
import { type Collection, stored, type Values } from './collection.ts'
import { withDockerNames } from './docker-names.ts'
import { type Field, field, number, reference, references, state, textOf } from './field.ts'
import {
  balancer,
  deviceMirrors,
  portMirrors,
  splitBackReferences,
  withBackReferences,
} from './mirrored.ts'

const name = field('name', 'name')
const filters = [
  reference('infilter', 'inboundChain', 'chain'),
  reference('outfilter', 'outboundChain', 'chain'),
]

const qosPolicy = reference('qos-policy', 'qosPolicy', 'qos-policy')
/** The largest IP packet that may leave the port or the bridge's ports. */
const mtu = number('mtu', 'mtu')

/** The name of the Docker network that the device was created for. */
const network: Field = {
  name: 'network',
  readOnly: true,
  read: (item) => textOf(item.network),
}

const router = device('router', [balancer, number('asn', 'asn')])
const bridge = device('bridge', [qosPolicy, mtu])

function device(kind: string, fields: readonly Field[]): Collection {
  const devices = stored({
    name: kind,
    alias: kind,
    kind,
    defaults: () => ({ adminUp: true }),
    split: splitBackReferences,
    fields: [name, state, ...filters, ...fields, ...deviceMirrors, network],
  })
  const complete = {
    ...devices,
    list: async (client: Client, parent: Item | undefined) =>
      withBackReferences(client, await devices.list(client, parent)),
    async find(client: Client, id: string) {
      const found = await client.find(kind, id)
      return found && (await withBackReferences(client, [found]))[0]
    },
  }
  return withDockerNames(complete, 'network')
}

/** Whether a host interface is bound to the port. Only `list` sets this field. */
const plugged: Field = {
  name: 'plugged',
  readOnly: true,
  read: (item) => (item.plugged === undefined ? undefined : item.plugged === true ? 'yes' : 'no'),
}

/** The name of the container behind the port. Only `list` sets this field. */
const container: Field = {
  name: 'container',
  readOnly: true,
  read: (item) => (item.plugged === true ? textOf(item.container) : undefined),
}

/** Whether the interface is attached to its host's datapath. Only `list` sets this field. */
const active: Field = {
  name: 'active',
  readOnly: true,
  hidden: true,
  read: (item) => (item.active === undefined ? undefined : String(item.active)),
}

const commonOfPorts = [state, plugged, active, container, ...filters]
const linksOfPorts = [
  reference('peer', 'peer', 'port'),
  references('port-groups', 'portGroups', 'port-group'),
  ...portMirrors,
]

/** A single address is printed as `address A net N`, and several as `addresses C,C`. Both forms are accepted. */
const addresses: readonly Field[] = [
  {
    name: 'address',
    read: (item) => (isSingle(item) ? addressesOf(item)[0]?.split('/')[0] : undefined),
  },
  { name: 'net', read: (item) => (isSingle(item) ? networkOf(addressesOf(item)[0]) : undefined) },
  {
    name: 'addresses',
    read: (item) => (isSingle(item) ? undefined : addressesOf(item).join(',') || undefined),
  },
]

const routerPortFields: readonly Field[] = [
  reference('device', 'router', 'router', { readOnly: true }),
  ...commonOfPorts,
  field('mac', 'mac'),
  mtu,
  ...addresses,
  ...linksOfPorts,
]
const bridgePortFields: readonly Field[] = [
  reference('device', 'bridge', 'bridge', { readOnly: true }),
  ...commonOfPorts,
  number('vlan', 'vlan'),
  ...linksOfPorts,
  qosPolicy,
]

const routerPort = portCollection({
  parent: { collection: 'router', field: 'router' },
  fixed: { kind: 'router' },
  defaults: () => ({ adminUp: true, mac: randomMac(), addresses: [] }),
  fields: routerPortFields,
  combine: combineAddresses,
})

const bridgePort = portCollection({
  parent: { collection: 'bridge', field: 'bridge' },
  fixed: { kind: 'bridge' },
  defaults: () => ({ adminUp: true }),
  fields: bridgePortFields,
})

const kindOf = (port: Item) => (port.kind === 'router' ? 'router' : 'bridge')

/** The ports of all devices. */
const anyPort: Collection = {
  ...portCollection({
    fields: [
      ...new Map([...bridgePortFields, ...routerPortFields].map((f) => [f.name, f])).values(),
    ].map((field) => (field.name === 'device' ? { ...field, refersOf: kindOf } : field)),
    combine: combineAddresses,
  }),
  read: (item, attribute) =>
    (item.kind === 'router' ? routerPort : bridgePort).read(item, attribute),
  parentOf: (item) => textOf(item.router ?? item.bridge),
}

function portCollection(
  settings: Omit<Parameters<typeof stored>[0], 'name' | 'alias' | 'kind'>,
): Collection {
  const ports = stored({
    name: 'port',
    alias: 'port',
    kind: 'port',
    relatedChanges: relinkPeers,
    split: splitBackReferences,
    ...settings,
  })
  const { create: _, ...others } = ports
  return {
    ...(settings.parent === undefined ? others : ports),
    async find(client, id) {
      const found = await client.find('port', id)
      return found && (await withBackReferences(client, [found]))[0]
    },
    async list(client, parent) {
      const [items, bindings, actives, names] = await Promise.all([
        ports.list(client, parent),
        client.list('binding'),
        client.list('portActive'),
        client.names(),
      ])
      const bound = new Set(bindings.map(({ id }) => id))
      const active = new Set(actives.map(({ id }) => id))
      return (await withBackReferences(client, items)).map((item) => ({
        ...item,
        plugged: bound.has(item.id),
        active: active.has(item.id),
        container: names[item.id],
      }))
    },
  }
}

/** Updates the old and the new peer port, because both ends of a link refer to each other. */
async function relinkPeers(
  client: Client,
  item: Item | undefined,
  object: Readonly<Record<string, unknown>>,
): Promise<readonly Change[]> {
  if (object.peer === undefined || object.peer === item?.peer) return []
  const changes: Change[] = []
  const unlink = (id: unknown) => {
    if (typeof id === 'string' && id !== object.peer && id !== item?.id)
      changes.push({ op: 'patch', kind: 'port', id, value: { peer: null } })
  }
  unlink(item?.peer)
  if (typeof object.peer !== 'string') return changes
  unlink((await client.find('port', object.peer))?.peer)
  const peer = item?.id ?? object.id
  changes.push({ op: 'patch', kind: 'port', id: object.peer, value: { peer } })
  return changes
}

function combineAddresses(
  item: Item | undefined,
  values: Values,
): Readonly<Record<string, unknown>> {
  const all = values.get('addresses')
  const given = values.get('address')
  const within = values.get('net')
  if (all !== undefined) return byFamily(all.text?.split(',') ?? [])
  if (given === undefined && within === undefined) return {}
  const [current = ''] = addressesOf(item ?? { id: '' })
  const host = given === undefined ? current.split('/')[0] : given.text
  const network = within === undefined ? networkOf(current) : within.text
  if (host === undefined || host === '') return byFamily([])
  if (host.includes('/')) return byFamily([host])
  const length = /\/(\d+)$/.exec(network ?? '')?.[1]
  if (length === undefined)
    throw new CliError('SYNTAX', `Syntax error at: address ${host} (net ADDRESS/LENGTH is missing)`)
  return byFamily([`${host}/${length}`])
}

/** Sorts addresses into the port's IPv4 and IPv6 fields. */
function byFamily(all: readonly string[]): Readonly<Record<string, unknown>> {
  const ipv6 = all.filter((cidr) => cidr.includes(':'))
  return {
    addresses: all.filter((cidr) => !cidr.includes(':')),
    addresses6: ipv6.length > 0 ? ipv6 : null,
  }
}

function addressesOf({ addresses, addresses6 }: Item): readonly string[] {
  return [addresses, addresses6].flatMap((list) => (Array.isArray(list) ? list.map(String) : []))
}

function isSingle(item: Item): boolean {
  return addressesOf(item).length === 1
}

/** Returns the network of an IPv4 CIDR. An IPv6 CIDR is returned unchanged. */
function networkOf(cidr: string | undefined): string | undefined {
  const found = /^(\d+)\.(\d+)\.(\d+)\.(\d+)\/(\d+)$/.exec(cidr ?? '')
  if (found === null) return cidr
  const bytes = found.slice(1, 5).map(Number)
  const length = Number(found[5])
  const masked = bytes.map((byte, at) => {
    const bits = Math.max(0, Math.min(8, length - at * 8))
    return byte & (0xff << (8 - bits)) & 0xff
  })
  return `${masked.join('.')}/${length}`
}

/** Generates a locally administered unicast MAC address. */
function randomMac(): string {
  const bytes = [2, ...randomBytes(5)]
  return bytes.map((byte) => byte.toString(16).padStart(2, '0')).join(':')
}

/** The device and port collections. */
export const devices: readonly Collection[] = [router, bridge, anyPort, routerPort, bridgePort]
