/** The CLI collections for routes, and for the neighbors and MAC addresses that the agents have learned. */
import type { Item } from '../client.ts'
import { CliError } from '../error.ts'
import { type Collection, readOnly, stored } from './collection.ts'
import { choice, field, number, reference } from './field.ts'

const storedRoute = stored({
  name: 'route',
  alias: 'route',
  kind: 'route',
  parent: { collection: 'router', field: 'router' },
  defaults: () => ({ action: 'port', weight: 100 }),
  // The default source prefix matches every address of the destination's family.
  combine: (item, values) => {
    if (item !== undefined || values.has('src')) return {}
    return { src: values.get('dst')?.text?.includes(':') === true ? '::/0' : '0.0.0.0/0' }
  },
  fields: [
    choice('type', 'action', {
      normal: 'port',
      blackhole: 'blackhole',
      reject: 'reject',
      local: 'local',
    }),
    field('src', 'src'),
    field('dst', 'dst'),
    // As in Midokura's midonet-cli, a zero gateway means that the destination is on-link.
    field('gw', 'gateway', { encode: (text) => (/^(0\.0\.0\.0|::)$/.test(text) ? null : text) }),
    reference('port', 'port', 'port'),
    number('weight', 'weight'),
    field('learned', 'learned', { readOnly: true }),
  ],
})

/** Static routes and routes learned through BGP. */
const route: Collection = {
  ...storedRoute,
  async list(client, parent) {
    const filter = parent && { router: parent.id }
    const [own, learned] = await Promise.all([
      storedRoute.list(client, parent),
      client.list('learnedRoute', filter),
    ])
    return [...own, ...learned.map(asRoute)]
  },
  async find(client, id) {
    const own = await client.find('route', id)
    if (own !== undefined) return own
    const learned = await client.find('learnedRoute', id)
    return learned && asRoute(learned)
  },
  set: (client, item, values) => configured(item, () => storedRoute.set(client, item, values)),
  remove: (client, item, parent) =>
    configured(item, () => storedRoute.remove(client, item, parent)),
}

/** Converts a learned route to the form of a static route. */
function asRoute(item: Item): Item {
  const src = String(item.dst).includes(':') ? '::/0' : '0.0.0.0/0'
  return { ...item, src, action: 'port', learned: true }
}

/** Runs `work` on a static route. @throws CliError if the route was learned */
async function configured(item: Item, work: () => Promise<unknown>): Promise<void> {
  if (item.learned === true)
    throw new CliError('REFUSED', 'a learned route cannot be changed; withdraw it at the BGP peer')
  await work()
}

/** The neighbor table of a router. */
const neighbor = readOnly(
  stored({
    name: 'neighbor',
    alias: undefined,
    kind: 'learnedNeighbor',
    parent: { collection: 'router', field: 'router' },
    fields: [
      field('address', 'address'),
      field('mac', 'mac'),
      reference('port', 'port', 'port'),
      reference('host', 'host', 'host'),
    ],
  }),
)

/** The learned MAC addresses of a bridge. */
const mac = readOnly(
  stored({
    name: 'mac',
    alias: undefined,
    kind: 'learnedMac',
    parent: { collection: 'bridge', field: 'bridge' },
    fields: [
      field('mac', 'mac'),
      number('vlan', 'vlan'),
      reference('port', 'port', 'port'),
      reference('host', 'host', 'host'),
    ],
  }),
)

/** The route, neighbor and MAC address collections. */
export const routes: readonly Collection[] = [route, neighbor, mac]
