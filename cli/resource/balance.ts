/** The CLI collections for load balancers, pools, members, VIPs and health monitors. */
import { isOfService } from '../../topology/generated.ts'
import type { Change, Client, Item } from '../client.ts'
import { syntaxError } from '../error.ts'
import { type Collection, readOnly, stored, type Values } from './collection.ts'
import {
  choice,
  type Field,
  field,
  number,
  readChoice,
  readNumber,
  reference,
  state,
  textOf,
} from './field.ts'
import { poolMember } from './pool-member.ts'

const name = field('name', 'name')

const loadBalancer = stored({
  name: 'load-balancer',
  alias: 'lb',
  kind: 'loadBalancer',
  defaults: () => ({ adminUp: true }),
  fields: [name, reference('router', 'router', 'router'), state],
  relatedChanges: (client, item, { id = item?.id, router }) =>
    takeOver(client, String(id), textOf(router)),
})

/** A router has one load balancer, so a user's takes the pools of one that was generated for services. */
async function takeOver(client: Client, heir: string, router = ''): Promise<readonly Change[]> {
  const [{ id } = { id: heir }] = router ? await client.list('loadBalancer', { router }) : []
  if (id === heir || !isOfService(id)) return []
  const changes: Change[] = [{ op: 'delete', kind: 'loadBalancer', id }]
  for (const kind of ['balancerPool', 'vip'])
    for (const part of await client.list(kind, { loadBalancer: id }))
      changes.push({ op: 'patch', kind, id: part.id, value: { loadBalancer: heir } })
  return changes
}

const pool = stored({
  name: 'pool',
  alias: 'pool',
  kind: 'balancerPool',
  parent: { collection: 'load-balancer', field: 'loadBalancer' },
  defaults: () => ({ adminUp: true }),
  fields: [
    name,
    reference('load-balancer', 'loadBalancer', 'load-balancer', { readOnly: true }),
    reference('health-monitor', 'healthMonitor', 'health-monitor'),
    // These two attributes exist for compatibility. Only one method is supported, and each VIP has a
    // protocol.
    only('lb-method', 'ROUND_ROBIN'),
    only('protocol', 'TCP'),
    state,
  ],
})

/** Creates an attribute that accepts a single value and is not stored. */
function only(attribute: string, value: string): Field {
  return {
    name: attribute,
    hidden: true,
    values: [value],
    read: () => value,
    write: ({ text }) => {
      if (text !== undefined) readChoice(attribute, text, { [value]: true })
      return {}
    },
  }
}

/** The host ports of a VIP, as in `8080,8443:443`. The VIP's port is the default target. */
const publish: Field = {
  name: 'publish',
  usage: 'HOSTPORT[:PORT][,…] (forwards these ports of the hosts to the VIP)',
  read: (item) =>
    publishedOf(item)
      .map(({ hostPort, port }) => (port === item.port ? `${hostPort}` : `${hostPort}:${port}`))
      .join(',') || undefined,
}

function publishedOf(vip: Item | undefined): readonly { hostPort: number; port: number }[] {
  return Array.isArray(vip?.published) ? vip.published : []
}

/** Builds the list of host ports. It follows a change of the VIP's port. */
function combinePublished(
  item: Item | undefined,
  values: Values,
): Readonly<Record<string, unknown>> {
  const typedPort = values.get('protocol-port')?.text
  const text = values.has('publish') ? values.get('publish')?.text : item && publish.read(item)
  if (!values.has('publish') && (typedPort === undefined || text === undefined)) return {}
  const own =
    typedPort === undefined ? Number(item?.port ?? 0) : readNumber('protocol-port', typedPort)
  const published = text?.split(',').map((part) => {
    const [, hostPort, port] = /^(\d+)(?::(\d+))?$/.exec(part) ?? []
    if (hostPort === undefined) throw syntaxError(['publish', text], 'expected HOSTPORT[:PORT]')
    if (port !== undefined && own !== 0 && Number(port) !== own)
      throw syntaxError(['publish', text], `the VIP listens on port ${own}, not on ${port}`)
    return { hostPort: Number(hostPort), port: Number(port ?? (own || hostPort)) }
  })
  return { published: published ?? null }
}

const vip = stored({
  name: 'vip',
  alias: 'vip',
  kind: 'vip',
  parent: { collection: 'pool', field: 'pool' },
  defaults: (above) => ({
    loadBalancer: above?.loadBalancer,
    protocol: 'tcp',
    persistence: 'none',
    adminUp: true,
  }),
  fields: [
    name,
    field('address', 'address'),
    number('protocol-port', 'port'),
    choice('protocol', 'protocol', { TCP: 'tcp', UDP: 'udp' }),
    choice('persistence', 'persistence', { SOURCE_IP: 'sourceIp', NONE: 'none' }),
    state,
    publish,
  ],
  combine: combinePublished,
})

const healthMonitor = stored({
  name: 'health-monitor',
  alias: 'hm',
  kind: 'healthMonitor',
  defaults: () => ({
    kind: 'tcp',
    delaySeconds: 5,
    timeoutSeconds: 3,
    maxRetries: 3,
    adminUp: true,
  }),
  fields: [
    name,
    number('delay', 'delaySeconds'),
    number('timeout', 'timeoutSeconds'),
    number('max-retries', 'maxRetries'),
    number('min-successes', 'minSuccesses'),
    choice('type', 'kind', { TCP: 'tcp' }),
    state,
  ],
})

/** A read-only view of the VIPs under their load balancer. */
const vipOfBalancer: Collection = {
  ...readOnly(vip),
  parent: 'load-balancer',
  isView: true,
  list: (client, above) => client.list('vip', above && { loadBalancer: above.id }),
}
const poolOfMonitor: Collection = {
  ...readOnly(pool),
  parent: 'health-monitor',
  isView: true,
  list: (client, above) => client.list('balancerPool', above && { healthMonitor: above.id }),
}

/** The load balancing collections. */
export const balancing: readonly Collection[] = [
  loadBalancer,
  pool,
  poolMember,
  vip,
  healthMonitor,
  vipOfBalancer,
  poolOfMonitor,
]
