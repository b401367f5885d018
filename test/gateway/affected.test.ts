/** Planning of single routers: it must give the result of a full comparison, at a cost that ignores the rest. */
import { isDeepStrictEqual } from 'node:util'
import test from 'ava'
import { deleteNetwork } from '../../driver/model/network/network.ts'
import { desiredState } from '../../gateway/host/desired.ts'
import { affectedRouters } from '../../gateway/uplink/affected.ts'
import { interfaceFor, needsPlan, planUplinks } from '../../gateway/uplink/uplink.ts'
import { TopologyError } from '../../topology/error.ts'
import { gatewayModeKeys } from '../../topology/host-access.ts'
import { releaseDevice } from '../../topology/release.ts'
import type { Change, Draft, Reader, Store } from '../../topology/store/store.ts'
import { scaled } from '../effort.ts'
import fc from '../fast-check.ts'
import { host, openTopology, publish, putEndpoint, putNetwork, putVip } from './topology.ts'

const hosts = [host, 'host2', 'host3']
const routers = ['r0', 'r1', 'r2', 't0', 't1', 'edge']
const subnets = ['10.1.0.0/24', '10.1.1.0/24', '10.1.0.0/16', '10.2.0.0/24', '10.3.0.0/24']
const hostAccess = { [gatewayModeKeys[4]]: 'nat', [gatewayModeKeys[6]]: 'nat' }

type Step = (draft: Draft, pick: <T>(list: readonly T[]) => T | undefined, n: number) => void

const addNetwork: Step = (draft, pick, n) => {
  const [router = '', subnet = '', owner] = [
    pick(routers),
    pick(subnets),
    pick([...hosts, 'swarm']),
  ]
  const sibling = draft
    .list('network')
    .find((network) => network.router === router && network.subnets[0]?.subnet === subnet)
  const scope = owner === 'swarm' ? { swarm: true } : { host: owner }
  if (sibling !== undefined) {
    const { host: _, swarm: __, ...shared } = sibling
    return draft.put('network', { ...shared, ...scope, id: `n${n}` })
  }
  putNetwork(draft, `n${n}`, router, subnet, {
    ...scope,
    ...(router.startsWith('t') && { provider: 'edge' }),
    ...pick([
      {},
      {},
      {},
      { internal: true },
      { internal: true, options: hostAccess },
      { mtu: 1400 },
    ]),
    ...pick([{}, { subnets6: [{ subnet: `fd00:${n % 3}::/64`, gateway: `fd00:${n % 3}::1/64` }] }]),
  })
}

const addEndpoint: Step = (draft, pick, n) => {
  const network = pick(draft.list('network'))
  const address = network?.subnets[0]?.subnet.replace('.0/', `.${10 + n}/`)
  if (network === undefined) return
  putEndpoint(
    draft,
    `e${n}`,
    network.id,
    address,
    pick([[], [publish(`tcp ${8000 + n} 80`)]]) ?? [],
  )
  const endpoint = draft.get('endpoint', `e${n}`)
  // Some endpoints belong to the same container.
  const place = { host: network.host ?? pick(hosts) ?? host, sandbox: `/run/netns/${n % 3}` }
  if (endpoint) draft.put('endpoint', { ...endpoint, ...place })
}

const steps: readonly Step[] = [
  ...[addNetwork, addNetwork, addNetwork, addEndpoint, addEndpoint],
  (draft, pick) => void deleteNetwork(draft, pick(draft.list('network'))?.id ?? ''),
  (draft, pick) => draft.delete('endpoint', pick(draft.list('endpoint'))?.id ?? 'none'),
  (draft, pick, n) => {
    const { router, routerPort: port, subnets: own } = pick(draft.list('network')) ?? {}
    const gateway = own?.[0]?.subnet.replace(/0\/\d+$/, '7')
    const dst = pick([...subnets, '0.0.0.0/0', '10.9.0.0/24']) ?? ''
    if (router === undefined) return
    draft.put('route', {
      id: `x${n}`,
      router,
      port,
      gateway,
      dst,
      src: '0.0.0.0/0',
      action: 'port',
      weight: 1,
    })
  },
  (draft, pick) => draft.delete('route', pick(draft.list('route'))?.id ?? 'none'),
  (draft, pick) => draft.delete('binding', pick(draft.list('binding'))?.id ?? 'none'),
  (draft, pick) => {
    const router = pick(draft.list('router'))
    if (router) draft.put('router', { ...router, adminUp: !router.adminUp })
  },
  (draft, pick) =>
    putVip(draft, pick(routers) ?? '', pick([undefined, [{ hostPort: 80, port: 80 }]])),
  (draft, pick) => {
    if (draft.get('port', 'extra') !== undefined) return draft.delete('port', 'extra')
    const port = { kind: 'router', adminUp: true, mac: '02:00:00:00:09:09' } as const
    draft.put('port', {
      ...port,
      id: 'extra',
      router: pick(routers) ?? '',
      addresses: ['10.8.0.1/24'],
    })
  },
  (draft, pick) => {
    if (draft.get('port', 'vm') !== undefined)
      return releaseDevice(draft, { kind: 'port', id: 'vm' })
    draft.put('port', {
      id: 'vm',
      kind: 'bridge',
      bridge: pick(draft.list('bridge'))?.id ?? 'none',
      adminUp: true,
    })
    draft.put('binding', { id: 'vm', host: pick(hosts) ?? host, interface: 'tap0' })
  },
]

/** Returns a function that lists what a host builds for one router. */
function statesOf(reader: Reader, id: string) {
  const { uplinks, portMappings } = desiredState(reader, id)
  return (router: string) => {
    const name = interfaceFor(id, router)
    return [...uplinks, ...portMappings].filter((link) => link.interface === name)
  }
}

/** A host that looks only at the routers that each commit affects. */
function follow(store: Store, id: string) {
  const dirty = new Set<string>()
  const applied = new Map<string, readonly object[]>(routers.map((router) => [router, []]))
  store.watch(({ changes }) => {
    for (const router of affectedRouters(store, id, changes)) dirty.add(router)
  })
  const work = async () => {
    const now = [...dirty]
    dirty.clear()
    if (needsPlan(store, id, undefined, now))
      await store.transact((draft) => planUplinks(draft, id, [], undefined, now))
    const stateOf = statesOf(store, id)
    for (const router of now) applied.set(router, stateOf(router))
  }
  return { id, dirty, applied, work }
}

test('hosts that plan only the affected routers reach the result of a full comparison', async (t) => {
  const choices = fc.array(fc.array(fc.nat(999), { minLength: 7, maxLength: 7 }), {
    minLength: 10,
    maxLength: 30,
  })
  const property = fc.asyncProperty(choices, async (all) => {
    const store = await openTopology((draft) => {
      for (const id of hosts) draft.put('host', { id, name: id })
      draft.put('router', { id: 'edge', name: 'edge', adminUp: true })
    })
    const followers = hosts.map((id) => follow(store, id))
    for (const [n, numbers] of all.entries()) {
      const left = [...numbers]
      const pick = <T>(list: readonly T[]) => list[(left.shift() ?? 0) % list.length]
      await store
        .transact((draft) => pick(steps)?.(draft, pick, n))
        .catch((error: unknown) => {
          if (!(error instanceof TopologyError)) throw error
        })
      for (let round = 0; followers.some(({ dirty }) => dirty.size > 0); round++) {
        if (round > 10) throw new Error(`step ${n}: the hosts do not converge`)
        for (const follower of followers) if (follower.dirty.size > 0) await follower.work()
      }
      for (const { id, applied } of followers) {
        if (needsPlan(store, id)) throw new Error(`step ${n}: ${id} has missed a router`)
        const stateOf = statesOf(store, id)
        for (const [router, state] of applied)
          if (!isDeepStrictEqual(state, stateOf(router)))
            throw new Error(`step ${n}: ${id} has an outdated state of ${router}`)
      }
    }
  })
  await t.notThrowsAsync(fc.assert(property, { numRuns: scaled(25) }))
})

/** Returns how many objects the planning of a new network reads beside `size` other routers. */
async function objectsRead(size: number): Promise<number> {
  const store = await openTopology((draft) => {
    for (let n = 0; n < size; n++) {
      putNetwork(draft, `n${n}`, `r${n}`, `10.1.${n}.0/24`, { host })
      putEndpoint(draft, `e${n}`, `n${n}`, `10.1.${n}.5/24`, [publish(`tcp ${8000 + n} 80`)])
    }
    planUplinks(draft, host, [])
  })
  const changes: Change[] = []
  store.watch((batch) => changes.push(...batch.changes))
  await store.transact((draft) => putNetwork(draft, 'new', 'new', '10.1.250.0/24', { host }))
  let count = 0
  const counted = <T>(found: readonly T[]) => {
    count += 1 + found.length
    return found
  }
  await store.transact((draft) => {
    const counting: Draft = {
      get: (kind, id) => counted([draft.get(kind, id)])[0],
      list: (kind) => counted(draft.list(kind)),
      holders: (mark) => counted([...draft.holders(mark)]),
      put: (kind, value) => draft.put(kind, value),
      delete: (kind, id) => draft.delete(kind, id),
      isClaimed: (mark) => draft.isClaimed(mark),
      recordsWith: (list, word) => draft.recordsWith(list, word),
    }
    const affected = affectedRouters(counting, host, changes)
    if (needsPlan(counting, host, undefined, affected))
      planUplinks(counting, host, [], undefined, affected)
  })
  return store.list('uplink').length === size + 1 ? count : Number.NaN
}

test('the planning of a new network reads no more objects beside 200 routers than beside 20', async (t) => {
  const small = await objectsRead(20)
  const large = await objectsRead(200)
  t.true(small > 0 && large <= small, `${small} objects, then ${large}`)
})
