/**
 * Device attributes that are stored as back-references: a device's mirrors and a router's load balancer.
 * Setting such an attribute on the device changes the mirror or the load balancer.
 */
import type { Change, Client, Item } from '../client.ts'
import type { Split } from './collection.ts'
import { at, type Field } from './field.ts'

/** The stored mirror point for each name in Midokura's midonet-cli. */
export const mirrorPoints: Readonly<Record<string, unknown>> = {
  in: 'preIn',
  'post-in-filter': 'postIn',
  'pre-out-filter': 'preOut',
  out: 'postOut',
}

const mirrorFields = Object.entries(mirrorPoints).map(([word, point]) => ({
  field: listed(`${word}-mirrors`, 'mirror'),
  point,
}))

/** The mirror lists of a port, such as `in-mirrors`. */
export const portMirrors: readonly Field[] = mirrorFields.map(({ field }) => field)
/** The two mirror lists of a bridge or a router. */
export const deviceMirrors = portMirrors.filter(({ name }) => /^(in|out)-/.test(name))
/** The load balancer of a router. */
export const balancer: Field = listed('load-balancer', 'load-balancer')

/** Creates a back-reference attribute, which the two functions below read and write. */
function listed(name: string, refers: string): Field {
  return {
    name,
    refers,
    read: (item) => {
      const ids = item[name]
      return Array.isArray(ids) && ids.length > 0 ? ids.join(',') : undefined
    },
    write: ({ text }) => ({ [name]: text === undefined ? [] : text.split(',') }),
  }
}

/** Adds the ids of the referring mirrors and load balancers to each device. */
export async function withBackReferences(
  client: Client,
  items: readonly Item[],
): Promise<readonly Item[]> {
  if (items.length === 0) return items
  const [mirrors, balancers] = await Promise.all([
    client.list('mirror'),
    client.list('loadBalancer'),
  ])
  if (mirrors.length === 0 && balancers.length === 0) return items
  return items.map((item) => {
    const naming: Record<string, readonly string[]> = {}
    for (const { field, point } of mirrorFields)
      naming[field.name] = idsOf(mirrors, (mirror) => isAt(mirror, item.id, point))
    naming[balancer.name] = idsOf(balancers, (balancer) => balancer.router === item.id)
    return { ...item, ...naming }
  })
}

function idsOf(all: readonly Item[], matches: (item: Item) => boolean): readonly string[] {
  return all.filter(matches).map(({ id }) => id)
}

function isAt(mirror: Item, device: string, point: unknown): boolean {
  return at(mirror, 'device.id') === device && mirror.point === point
}

/** Divides a device patch into the device's own fields and the changes to mirrors and load balancers. */
export async function splitBackReferences(
  client: Client,
  kind: string,
  id: string,
  patch: Readonly<Record<string, unknown>>,
): Promise<Split> {
  const own: Record<string, unknown> = { ...patch }
  const others: Change[] = []
  for (const { field, point } of mirrorFields) {
    const wanted = take(own, field.name)
    if (wanted === undefined) continue
    for (const mirror of await client.list('mirror'))
      if (isAt(mirror, id, point) && !wanted.includes(mirror.id))
        others.push({ op: 'patch', kind: 'mirror', id: mirror.id, value: { device: null } })
    for (const mirrorId of wanted)
      others.push({
        op: 'patch',
        kind: 'mirror',
        id: mirrorId,
        value: { device: { kind, id }, point },
      })
  }
  const wanted = take(own, balancer.name)
  if (wanted !== undefined) {
    for (const balancer of await client.list('loadBalancer', { router: id }))
      if (!wanted.includes(balancer.id))
        others.push({ op: 'patch', kind: 'loadBalancer', id: balancer.id, value: { router: null } })
    for (const balancerId of wanted)
      others.push({ op: 'patch', kind: 'loadBalancer', id: balancerId, value: { router: id } })
  }
  return { own, others }
}

function take(patch: Record<string, unknown>, name: string): readonly string[] | undefined {
  const value = patch[name]
  delete patch[name]
  return Array.isArray(value) ? value.map(String) : undefined
}
