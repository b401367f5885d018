/** Tracking of the router ports that have gateway routes, for simulator/router/return-path.ts. */
import type { Exits, VirtualRoute, VirtualRouterPort } from '../device/device.ts'
import { routeTag, type Tag } from '../table/tag.ts'

/** Creates the empty set of exits for a router. */
export function createExits(router: string): Exits {
  return { ports: new Map(), tag: routeTag(router, 'exits'), hopTag: routeTag(router, 'hops') }
}

/** Counts the addition or removal of a gateway route. */
export function countExit({ port, gateway }: VirtualRoute, by: 1 | -1, tags: Tag[]): void {
  if (port === undefined || gateway === undefined) return
  const { ports, hopTag } = port.router.exits
  if (by === -1) tags.push(hopTag)
  const count = (ports.get(port) ?? 0) + by
  if (count > 0) ports.set(port, count)
  else ports.delete(port)
  if (by === 1 && count === 1) invalidateExit(port, tags)
}

/** Invalidates the flows for which a port with chains may have become the return path. */
export function invalidateExit(port: VirtualRouterPort, tags: Tag[]): void {
  const { exits } = port.router
  if (port.inbound !== undefined && exits.ports.has(port)) tags.push(exits.tag)
}
