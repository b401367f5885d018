/** The CLI collections for load balancers, pools, members, VIPs and health monitors. */
import { type Collection, readOnly, stored } from './collection.ts'
import { choice, type Field, field, number, readChoice, reference, state } from './field.ts'

const name = field('name', 'name')

const loadBalancer = stored({
  name: 'load-balancer',
  alias: 'lb',
  kind: 'loadBalancer',
  defaults: () => ({ adminUp: true }),
  fields: [name, reference('router', 'router', 'router'), state],
})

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

const member = stored({
  name: 'member',
  alias: 'pm',
  kind: 'poolMember',
  parent: { collection: 'pool', field: 'pool' },
  defaults: () => ({ weight: 1, adminUp: true }),
  fields: [
    field('address', 'address'),
    number('protocol-port', 'port'),
    number('weight', 'weight'),
    state,
    choice('status', 'status', { ACTIVE: 'active', INACTIVE: 'inactive' }),
  ],
})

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
  ],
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
  member,
  vip,
  healthMonitor,
  vipOfBalancer,
  poolOfMonitor,
]
