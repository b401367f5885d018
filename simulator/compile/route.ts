/**
 * Maintenance of IPv4 and IPv6 routes, both configured and derived from ports. A route through a port is in
 * the routing table while the port is active.
 */
import type { Route } from '../../topology/model.ts'
import type {
  VirtualRoute,
  VirtualRoute6,
  VirtualRouter,
  VirtualRouterPort,
} from '../device/device.ts'
import type { Tag } from '../table/tag.ts'
import { compileRoute } from './compile.ts'
import { compileRoute6 } from './compile6.ts'
import { countExit } from './exit.ts'

/** Exactly one of the entries is set. */
interface Configured {
  readonly router: VirtualRouter
  readonly entry: VirtualRoute | undefined
  readonly entry6: VirtualRoute6 | undefined
}

/** The configured routes by id. */
export class ConfiguredRoutes {
  readonly #routes = new Map<string, Configured>()

  add(value: Route, router: VirtualRouter, port: VirtualRouterPort | undefined, tags: Tag[]): void {
    const entry6 = compileRoute6(value, port)
    const entry = entry6 === undefined ? compileRoute(value, port) : undefined
    this.#routes.set(value.id, { router, entry, entry6 })
    if (entry !== undefined) {
      port?.routes.add(entry)
      countExit(entry, 1, tags)
    }
    if (entry6 !== undefined) port?.ipv6?.routes.add(entry6)
    if (value.action === 'port' && port?.routesUp !== true) return
    if (entry !== undefined) tags.push(router.routes.add(entry))
    if (entry6 !== undefined) tags.push(router.routes6.add(entry6))
  }

  remove(id: string, tags: Tag[]): void {
    const known = this.#routes.get(id)
    if (known === undefined) return
    const { router, entry, entry6 } = known
    this.#routes.delete(id)
    if (entry !== undefined) {
      entry.port?.routes.delete(entry)
      countExit(entry, -1, tags)
      pushKnown(tags, router.routes.remove(entry))
    }
    if (entry6 !== undefined) {
      entry6.port?.ipv6?.routes.delete(entry6)
      pushKnown(tags, router.routes6.remove(entry6))
    }
  }

  /** Moves routes to the new object of a replaced port. */
  move(router: VirtualRouter, port: VirtualRouterPort, tags: Tag[]): void {
    for (const [id, known] of this.#routes) {
      if (known.router !== router) continue
      const { entry, entry6 } = known
      if (entry?.port?.id === port.id) {
        const moved = { ...entry, port }
        this.#routes.set(id, { router, entry: moved, entry6: undefined })
        port.routes.add(moved)
        countExit(entry, -1, tags)
        countExit(moved, 1, tags)
      }
      if (entry6?.port?.id === port.id) {
        const moved = { ...entry6, port }
        this.#routes.set(id, { router, entry: undefined, entry6: moved })
        port.ipv6?.routes.add(moved)
      }
    }
  }
}

/** Adds the routes to a port's own addresses. */
export function addLocalRoutes(port: VirtualRouterPort, tags: Tag[]): void {
  const { routes, routes6 } = port.router
  for (const route of port.localRoutes) tags.push(routes.add(route))
  for (const route of port.ipv6?.localRoutes ?? []) tags.push(routes6.add(route))
}

/** Removes all routes of a port from the routing tables. */
export function removeRoutes(port: VirtualRouterPort, tags: Tag[]): void {
  const { routes, routes6 } = port.router
  const { ipv6, routesUp } = port
  for (const route of port.localRoutes) pushKnown(tags, routes.remove(route))
  for (const route of ipv6?.localRoutes ?? []) pushKnown(tags, routes6.remove(route))
  if (!routesUp) return
  for (const route of port.routes) pushKnown(tags, routes.remove(route))
  for (const route of ipv6?.routes ?? []) pushKnown(tags, routes6.remove(route))
}

function pushKnown(tags: Tag[], tag: Tag | undefined): void {
  if (tag !== undefined) tags.push(tag)
}
