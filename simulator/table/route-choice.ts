/** The choice among the routes of one prefix, for both address families. */

/** The properties of an egress port that a table needs. */
export interface Exit {
  readonly id: string
  /** Set for a port on another host. */
  readonly remote: object | undefined
}

interface Ranked {
  readonly id: string
  readonly weight: number
  readonly port: Exit | undefined
}

/** The preference for no port. */
export const nowhere: readonly string[] = []

/** Returns whether a route leaves through another host. */
export function isRemote({ port }: Ranked): boolean {
  return port?.remote !== undefined
}

/** Orders the routes of a prefix. At equal weight, local routes rank before remote ones. */
export function byWeight(a: Ranked, b: Ranked): number {
  return rankDifference(a, b) || (a.id < b.id ? -1 : 1)
}

function rankDifference(a: Ranked, b: Ranked): number {
  return a.weight - b.weight || Number(isRemote(a)) - Number(isRemote(b))
}

/** Chooses among sorted routes. At equal weight, a port in `via` wins, and otherwise the packet's hash decides. */
export function chooseRoute<Route extends Ranked>(
  routes: readonly Route[],
  matches: (route: Route) => boolean,
  packet: { hash(): number },
  via: readonly string[],
): Route | undefined {
  const asked = via.length === 0 ? undefined : chooseVia(routes, matches, via)
  if (asked !== undefined) return asked
  let first: Route | undefined
  let equal = 0
  for (const route of routes) {
    if (first !== undefined && rankDifference(route, first) !== 0) break
    if (!matches(route)) continue
    first ??= route
    equal++
  }
  if (equal < 2) return first
  let left = packet.hash() % equal
  return routes.find((route) => matches(route) && left-- === 0)
}

/** Returns a route of the lowest weight, local or remote, that leaves through a port in `via`. */
function chooseVia<Route extends Ranked>(
  routes: readonly Route[],
  matches: (route: Route) => boolean,
  via: readonly string[],
): Route | undefined {
  let first: Route | undefined
  for (const route of routes) {
    if (first !== undefined && route.weight !== first.weight) return undefined
    if (!matches(route)) continue
    first ??= route
    if (route.port !== undefined && via.includes(route.port.id)) return route
  }
  return undefined
}
