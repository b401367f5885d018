/** A monitor of the routes of a namespace. All routes are read again after lost notifications, and periodically. */

import type { KernelRoute, RouteMonitor } from '../link.ts'
import { decodeKernelRoute, dumpRoutes, families } from './kernel-route.ts'
import { inNamespace } from './namespace.ts'
import { NetlinkSocket } from './netlink.ts'
import { NetlinkMonitor } from './netlink-monitor.ts'
import { message, routeProtocol } from './rtnetlink.ts'

/** RTNLGRP_IPV4_ROUTE and RTNLGRP_IPV6_ROUTE. */
const routeGroups = [7, 11]

/** Watches the IPv4 and IPv6 routes of a protocol in the namespace at `path`. @throws SystemCallError */
export function openRouteMonitor(path: string, protocol: number): RouteMonitor {
  return inNamespace(path, () => new Monitor(protocol))
}

class Monitor implements RouteMonitor {
  readonly #protocol: number
  readonly #monitor: NetlinkMonitor
  readonly #socket = new NetlinkSocket(routeProtocol)
  readonly #routes = new Map<string, KernelRoute>()
  #hasChanged = false

  constructor(protocol: number) {
    this.#protocol = protocol
    this.#monitor = new NetlinkMonitor({
      protocol: routeProtocol,
      groups: routeGroups,
      message: ({ type, payload }) => {
        if (type === message.newRoute || type === message.delRoute)
          this.#take(type === message.newRoute, payload)
      },
      lost: () => this.readAll(),
    })
    try {
      this.readAll()
    } catch (error) {
      this.close()
      throw error
    }
    this.#hasChanged = false
  }

  get routes(): ReadonlyMap<string, KernelRoute> {
    return this.#routes
  }

  poll(): boolean {
    // If the poll throws, the next one still reports the changes before the failure.
    this.#monitor.poll()
    const hasChanged = this.#hasChanged
    this.#hasChanged = false
    return hasChanged
  }

  readAll(): void {
    const replies = [...dumpRoutes(this.#socket, 4), ...dumpRoutes(this.#socket, 6)]
    this.#routes.clear()
    this.#hasChanged = true
    for (const reply of replies) this.#take(true, reply)
  }

  close(): void {
    this.#monitor.close()
    this.#socket.close()
  }

  #take(isNew: boolean, payload: Uint8Array): void {
    const isIpv6 = payload[0] === families[6]
    const route = decodeKernelRoute(payload, isIpv6 ? 6 : 4)
    if (route === undefined || route.protocol !== this.#protocol) return
    // The kernel deletes the next hops of an IPv6 route one by one.
    const isDeleted = (hop: KernelRoute['hops'][number]) =>
      route.hops.some(({ gateway, index }) => gateway === hop.gateway && index === hop.index)
    const known = isIpv6 && !isNew ? this.#routes.get(route.dst) : undefined
    const hops = known?.hops.filter((hop) => !isDeleted(hop)) ?? []
    if (isNew) this.#routes.set(route.dst, route)
    else if (hops.length > 0) this.#routes.set(route.dst, { ...route, hops })
    else this.#routes.delete(route.dst)
    this.#hasChanged = true
  }
}
