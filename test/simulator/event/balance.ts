/**
 * Random load balancing: one balancer per router, two pools per balancer, of which the second has IPv6, six members
 * and four VIPs.
 */

import { formatIp } from '../../../packet/address.ts'
import fc from '../../fast-check.ts'
import { put, type World } from '../../forwarder/world.ts'
import { address, address6, subnet } from '../arbitrary.ts'
import { type WorldEvent, worldEvent } from './event.ts'

const up = fc.constantFrom(true, true, true, false)
const router = fc.nat({ max: 1 })

const balancer = worldEvent('balancer', fc.record({ n: router, adminUp: up }), (world, drawn) =>
  world.put(
    put('loadBalancer', { id: `lb${drawn.n}`, router: `r${drawn.n}`, adminUp: drawn.adminUp }),
  ),
)

const pool = worldEvent(
  'pool',
  fc.record({ n: router, which: fc.nat({ max: 1 }), adminUp: up, isMonitored: fc.boolean() }),
  (world, { n, which, adminUp, isMonitored }) => {
    const monitored = isMonitored ? { healthMonitor: 'hm' } : {}
    const value = { id: `pool${n}${which}`, loadBalancer: `lb${n}`, adminUp, ...monitored }
    world.put(put('balancerPool', value))
  },
)

const member = worldEvent(
  'member',
  fc.record({
    n: fc.nat({ max: 5 }),
    of: router,
    which: fc.nat({ max: 1 }),
    subnet,
    host: fc.constantFrom(2, 3, 4),
    port: fc.constantFrom(0x50, 0x1000),
    weight: fc.constantFrom(0, 1, 1, 5),
    adminUp: up,
    status: fc.constantFrom('active' as const, 'inactive' as const, undefined, undefined),
  }),
  (world, { n, of, which, subnet: s, host, port, weight, adminUp, status }) => {
    const own = which === 0 ? formatIp(address(s, host)) : address6(s, host)
    const place = { pool: `pool${of}${which}`, address: own, port }
    const isTaken = world.topology
      .list('poolMember')
      .some((member) => member.id !== `m${n}` && placeOf(member) === placeOf(place))
    if (isTaken) return
    const health = status === undefined ? {} : { status }
    world.put(put('poolMember', { id: `m${n}`, ...place, weight, adminUp, ...health }))
  },
)

const vip = worldEvent(
  'vip',
  fc.record({
    n: fc.nat({ max: 3 }),
    of: router,
    which: fc.nat({ max: 1 }),
    address: fc.oneof(
      fc.tuple(subnet, fc.constantFrom(1, 2, 4, 4)).map(([s, host]) => address(s, host)),
      fc.constantFrom(0x1401_0101, 0x1480_4001),
    ),
    six: fc.oneof(
      fc.tuple(subnet, fc.constantFrom(1, 2, 4, 4)).map(([s, host]) => address6(s, host)),
      fc.constant('2001:db8::8'),
    ),
    port: fc.constantFrom(0x35, 0x50, 0x1000),
    protocol: fc.constantFrom('tcp' as const, 'udp' as const),
    persistence: fc.constantFrom('none' as const, 'sourceIp' as const),
    adminUp: up,
  }),
  (world, { n, of, which, address: number, six, ...rest }) => {
    const value = { id: `v${n}`, loadBalancer: `lb${of}`, pool: `pool${of}${which}`, ...rest }
    const place = { ...value, address: which === 0 ? formatIp(number) : six }
    const isTaken = world.topology
      .list('vip')
      .some((vip) => vip.id !== value.id && listenOf(vip) === listenOf(place))
    if (!isTaken) world.put(put('vip', place))
  },
)

const remove = worldEvent(
  'remove balanced',
  fc.constantFrom('m0', 'm1', 'm2', 'v0', 'v1', 'v2'),
  (world, id) => world.remove(id.startsWith('m') ? 'poolMember' : 'vip', id),
)

function placeOf(member: { pool: string; address: string; port: number }): string {
  return `${member.pool} ${member.address} ${member.port}`
}

function listenOf(vip: {
  loadBalancer: string
  protocol: string
  address: string
  port: number
}): string {
  return `${vip.loadBalancer} ${vip.protocol} ${vip.address} ${vip.port}`
}

/** A random change to load balancing. */
export const balanceChange: fc.Arbitrary<WorldEvent> = fc.oneof(
  { weight: 1, arbitrary: balancer },
  { weight: 1, arbitrary: pool },
  { weight: 5, arbitrary: member },
  { weight: 3, arbitrary: vip },
  { weight: 1, arbitrary: remove },
)

/** Adds balancers with one server each, so that random packets reach them. */
export function populateBalance(world: World): void {
  const often = { delaySeconds: 1, timeoutSeconds: 1, maxRetries: 1 }
  world.put(put('healthMonitor', { id: 'hm', kind: 'tcp', ...often, adminUp: true }))
  for (const n of [0, 1])
    world.put(
      put('loadBalancer', { id: `lb${n}`, router: `r${n}`, adminUp: true }),
      ...[0, 1].flatMap((which) => {
        const at = (s: number, host: number) =>
          which === 0 ? formatIp(address(s, host)) : address6(s, host)
        const common = { pool: `pool${n}${which}`, port: 0x50, adminUp: true }
        const [loadBalancer, number] = [`lb${n}`, n + 2 * which]
        return [
          put('balancerPool', { id: common.pool, loadBalancer, adminUp: true }),
          put('poolMember', { id: `m${number}`, ...common, address: at(n, 2), weight: 1 }),
          put('vip', {
            id: `v${number}`,
            ...common,
            loadBalancer,
            address: at(1 - n, 4),
            protocol: 'tcp',
            persistence: n === 0 ? 'none' : 'sourceIp',
          }),
        ]
      }),
    )
}
