/** Storage of learned routes. Each next hop in the daemon's namespace becomes one object in the store. */
import type { KernelRoute } from '../datapath/link.ts'
import { learnedWeights, shortHash } from '../topology/bgp.ts'
import type { LearnedRoute } from '../topology/model.ts'
import type { Reader, Store } from '../topology/store/store.ts'
import type { BgpRouter } from './plan.ts'

/** The rtm_protocol of the routes that zebra installs for bgpd: RTPROT_BGP in linux/rtnetlink.h. */
export const bgpProtocol = 186

/** The limits for writing learned routes. */
export const limits = {
  /** The maximum number of objects in one transaction. */
  batch: 500,
} as const

/** The learned routes of a router, by id. */
export interface Learned {
  readonly routes: ReadonlyMap<string, LearnedRoute>
  /** The number of destinations that were ignored because of the limit. */
  readonly ignored: number
}

/**
 * Converts kernel routes to the learned routes of a router on a host. `portOf` maps an interface index to a
 * port id. Only the first `max` destinations in the kernel's order are used.
 */
export function learnedRoutes(
  router: BgpRouter,
  host: string,
  kernel: Iterable<KernelRoute>,
  portOf: (index: number) => string | undefined,
  max: number,
): Learned {
  const internal = new Set(
    router.ports
      .flatMap(({ peers }) => peers)
      .filter(({ asn }) => asn === router.asn)
      .map(({ address }) => address),
  )
  const routes = new Map<string, LearnedRoute>()
  let count = 0
  let ignored = 0
  for (const { dst, hops } of kernel) {
    const usable = hops.filter(({ isDown }) => !isDown)
    if (usable.length === 0) continue
    if (++count > max) {
      ignored++
      continue
    }
    for (const { gateway, index } of usable) {
      const port = portOf(index)
      if (port === undefined || gateway === undefined) continue
      const id = learnedId(router.id, host, `${dst.replace('/', '-')}_${gateway}`)
      const weight = internal.has(gateway) ? learnedWeights.internal : learnedWeights.external
      routes.set(id, { id, router: router.id, dst, port, gateway, weight, host })
    }
  }
  return { routes, ignored }
}

/** Returns the routes to those destinations that no other running gateway of the router reaches. */
export function withoutRedundant(
  reader: Reader,
  routes: ReadonlyMap<string, LearnedRoute>,
): ReadonlyMap<string, LearnedRoute> {
  const [own] = routes.values()
  const others = reader
    .list('learnedRoute')
    .filter((route) => route.router === own?.router && route.host !== own.host)
  const reached = new Set(others.map(({ dst }) => dst))
  return new Map([...routes].filter(([, { dst }]) => !reached.has(dst)))
}

/** Replaces the stored routes of a router on a host with `wanted`. Returns the number of changes. */
export async function writeLearned(
  store: Store,
  router: string,
  host: string,
  wanted: ReadonlyMap<string, LearnedRoute>,
): Promise<number> {
  const existing = new Map(
    store
      .list('learnedRoute')
      .filter((route) => route.router === router && route.host === host)
      .map((route) => [route.id, route]),
  )
  const obsolete = [...existing.keys()].filter((id) => !wanted.has(id))
  const changed = [...wanted.values()].filter((route) => !isSame(route, existing.get(route.id)))
  const total = obsolete.length + changed.length
  while (obsolete.length + changed.length > 0) {
    // Deletions come first, because a withdrawn route drops packets until it is deleted.
    const removed = obsolete.splice(0, limits.batch)
    const added = changed.splice(0, limits.batch - removed.length)
    await store.transact((draft) => {
      for (const id of removed) draft.delete('learnedRoute', id)
      if (draft.get('router', router) === undefined) return
      for (const route of added)
        if (draft.get('port', route.port) !== undefined) draft.put('learnedRoute', route)
    })
  }
  return total
}

function learnedId(router: string, host: string, rest: string): string {
  const id = `${router}_${host}_${rest}`
  return id.length <= 192 ? id : `${shortHash(router)}_${shortHash(host)}_${rest}`
}

function isSame(a: LearnedRoute, b: LearnedRoute | undefined): boolean {
  return b !== undefined && a.weight === b.weight && a.port === b.port && a.gateway === b.gateway
}
