/** A monitor of the routes of a namespace. All routes are read again after lost notifications, and periodically. */

import type { KernelRoute, RouteMonitor } from '../link.ts'
import { decodeKernelRoute, families } from './kernel-route.ts'
import { inNamespace } from './namespace.ts'
import { NetlinkSocket, PayloadWriter } from './netlink.ts'
import { NetlinkMonitor } from './netlink-monitor.ts'
import { message, routeProtocol } from './rtnetlink.ts'

const ipv4RouteGroup = 7 // RTNLGRP_IPV4_ROUTE

/** Watches the IPv4 routes of a protocol in the namespace at `path`. @throws SystemCallError */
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
      groups: [ipv4RouteGroup],
      message: ({ type, payload }) => {
        if (type === message.newRoute || type === message.delRoute)
          this.#take(type === message.newRoute, payload)
      },
      lost: () => this.readAll(),
    })
    this.readAll()
  }

  get routes(): ReadonlyMap<string, KernelRoute> {
    return this.#routes
  }

  poll(): boolean {
    this.#hasChanged = false
    this.#monitor.poll()
    return this.#hasChanged
  }

  readAll(): void {
    const payload = new PayloadWriter().u8(families[4]).bytes(new Uint8Array(11)).finish()
    const replies = this.#socket.dump('list routes', message.getRoute, payload)
    this.#routes.clear()
    this.#hasChanged = true
    for (const { payload: reply } of replies) this.#take(true, reply)
  }

  close(): void {
    this.#monitor.close()
    this.#socket.close()
  }

  #take(isNew: boolean, payload: Uint8Array): void {
    const route = decodeKernelRoute(payload)
    if (route === undefined || route.protocol !== this.#protocol) return
    if (isNew) this.#routes.set(route.dst, route)
    else this.#routes.delete(route.dst)
    this.#hasChanged = true
  }
}
