/**
 * The links of a network namespace, as a table that follows rtnetlink notifications. The kernel queues a
 * notification before it acknowledges a change, and each read applies the pending ones first. A read therefore
 * sees every completed change, except that the kernel may delay the notification of a carrier change by 1 s.
 */
import type {
  AddressOptions,
  HostEvent,
  HostRoute,
  InterfaceAddress,
  Link,
  MonitoredLinks,
} from '../link.ts'
import { hostRoutes } from './host-route.ts'
import { decodeKernelRoute, families, routeAttributes, rta } from './kernel-route.ts'
import { decodeAttributes, findAttribute, type NetlinkMessage, payloadU32 } from './netlink.ts'
import { NetlinkMonitor } from './netlink-monitor.ts'
import { decodeAddress, decodeLink, message, RouteLinks, routeProtocol } from './rtnetlink.ts'

/** RTNLGRP_* of linux/rtnetlink.h, by the kind of event that they cause. */
const groups = {
  link: [1],
  address: [5, 9],
  route: [7, 11],
  setting: [24, 25],
} as const
const newNetconf = 80 // RTM_NEWNETCONF
const netconfIndex = 1 // NETCONFA_IFINDEX
const newIndex = 49 // IFLA_NEW_IFINDEX
/** More undelivered events than this are replaced by one `lost`. */
const eventsMax = 16_384

interface Dumps {
  addresses4: readonly InterfaceAddress[]
  addresses6: readonly InterfaceAddress[]
  routes4: readonly HostRoute[]
  routes6: readonly HostRoute[]
}

/** The settings of a monitor. */
export interface LinkMonitorSettings {
  /** Subscribes only to links. Addresses and routes are then read from the kernel each time. */
  readonly linksOnly?: boolean
  /** The owner calls `deliver`, because its thread never returns to the event loop. */
  readonly isPolled?: boolean
  /** Overrides the size of the receive buffer in tests. */
  readonly waitingSize?: number
}

/** Opens and monitors the links of the thread's network namespace. @throws SystemCallError, LinkError */
export function monitorLinks(settings: LinkMonitorSettings = {}): LinkMonitor {
  return new LinkMonitor(settings)
}

/** The table of links and its subscription. */
export class LinkMonitor extends RouteLinks implements MonitoredLinks {
  readonly #monitor: NetlinkMonitor
  readonly #linksOnly: boolean
  readonly #isPolled: boolean
  readonly #byIndex = new Map<number, Link>()
  readonly #byName = new Map<string, Link>()
  readonly #listeners = new Set<(events: readonly HostEvent[]) => void>()
  /** The results of dumps. An event that may have changed one replaces the object. */
  #dumps: Partial<Dumps> = {}
  #list: readonly Link[] | undefined
  #events: HostEvent[] = []
  #delivery: NodeJS.Immediate | undefined
  #isStale = true

  constructor({ linksOnly = false, isPolled = false, waitingSize }: LinkMonitorSettings) {
    super()
    this.#linksOnly = linksOnly
    this.#isPolled = isPolled
    this.#monitor = new NetlinkMonitor({
      protocol: routeProtocol,
      groups: linksOnly ? groups.link : Object.values(groups).flat(),
      waitingSize,
      message: (notification) => this.#apply(notification),
      lost: () => {
        this.#isStale = true
        this.#emit({ kind: 'lost' })
      },
    })
    this.#update()
    if (!isPolled) this.#monitor.onPending(() => this.deliver())
  }

  /** The socket, which is readable while notifications are pending. */
  get fd(): number {
    return this.#monitor.fd
  }

  /** Whether events have left the socket and await `deliver`. */
  get hasEvents(): boolean {
    return this.#events.length > 0
  }

  override list(): readonly Link[] {
    this.#update()
    this.#list ??= [...this.#byIndex.values()]
    return this.#list
  }

  override find(name: string): Link | undefined {
    this.#update()
    return this.#byName.get(name)
  }

  override at(index: number): Link | undefined {
    this.#update()
    return this.#byIndex.get(index)
  }

  override addresses(): readonly InterfaceAddress[] {
    return this.#dump('addresses4', () => super.addresses())
  }

  override addresses6(): readonly InterfaceAddress[] {
    return this.#dump('addresses6', () => super.addresses6())
  }

  override addAddress(name: string, cidr: string, options?: AddressOptions): void {
    super.addAddress(name, cidr, options)
    // The kernel announces an IPv6 address only after duplicate address detection, which it runs later.
    this.#forgetDumps()
  }

  override routes(): readonly HostRoute[] {
    return this.#dump('routes4', () => super.routes())
  }

  override routes6(): readonly HostRoute[] {
    return this.#dump('routes6', () => super.routes6())
  }

  watch(listener: (events: readonly HostEvent[]) => void): () => void {
    this.#listeners.add(listener)
    return () => void this.#listeners.delete(listener)
  }

  deliver(): void {
    try {
      this.#update()
    } catch {
      // The listeners then read the table, which repeats the update and gives them the error if it lasts.
      this.#isStale = true
      this.#emit({ kind: 'lost' })
    }
    const events = this.#events
    // The update may have scheduled another delivery.
    clearImmediate(this.#delivery)
    this.#delivery = undefined
    if (events.length === 0) return
    this.#events = []
    const errors: unknown[] = []
    for (const listener of this.#listeners) {
      try {
        listener(events)
      } catch (error) {
        errors.push(error)
      }
    }
    // The exception is passed on only after all other listeners have received the events.
    if (errors.length > 1)
      throw new AggregateError(errors, 'several listeners of the links have failed')
    if (errors.length > 0) throw errors[0]
  }

  readAll(): void {
    this.#isStale = true
    this.#update()
  }

  override close(): void {
    clearImmediate(this.#delivery)
    this.#listeners.clear()
    this.#monitor.close()
    super.close()
  }

  protected override nameOf(): (index: number) => string | undefined {
    return (index) => this.#byIndex.get(index)?.name ?? this.at(index)?.name
  }

  #update(): void {
    this.#monitor.poll()
    if (!this.#isStale) return
    const links = new Map(super.list().map((link) => [link.index, link]))
    for (const index of this.#byIndex.keys()) if (!links.has(index)) this.#put(index, undefined)
    for (const [index, link] of links) this.#put(index, link)
    this.#forgetDumps()
    this.#isStale = false
  }

  #dump<Kind extends keyof Dumps>(kind: Kind, read: () => Dumps[Kind]): Dumps[Kind] {
    this.#update()
    if (this.#linksOnly) return read()
    // The name lookups of a dump apply notifications. If one of them replaces the object, the result is not kept.
    const dumps = this.#dumps
    const result = dumps[kind] ?? read()
    dumps[kind] = result
    return result
  }

  #forgetDumps(): void {
    this.#dumps = {}
  }

  #apply(notification: NetlinkMessage): void {
    const { type, payload } = notification
    if (type === message.newLink || type === message.delLink) this.#applyLink(notification)
    else if (type === message.newAddress || type === message.delAddress) {
      // The kernel removes the IPv4 routes that depend on an address without a notification.
      this.#forgetDumps()
      const address = decodeAddress(payload)
      const name = address && this.#byIndex.get(address.index)?.name
      if (address === undefined || name === undefined) return
      const isRemoved = type === message.delAddress
      this.#emit({ kind: 'address', interface: name, ...address.fields, isRemoved })
    } else if (type === message.newRoute || type === message.delRoute) {
      const family = payload[0] === families[6] ? 6 : 4
      const route = decodeKernelRoute(payload, family)
      // A route of another type, such as a blackhole, can replace a unicast route.
      this.#dumps = { ...this.#dumps }
      delete this.#dumps[`routes${family}`]
      if (route === undefined) {
        if (family === 6) return
        const index = payloadU32(findAttribute(routeAttributes(payload), rta.outInterface))
        this.#emit({ kind: 'other-route', interface: this.#byIndex.get(index ?? 0)?.name })
        return
      }
      for (const hostRoute of hostRoutes(route, (index) => this.#byIndex.get(index)?.name))
        this.#emit({ kind: 'route', route: hostRoute, isRemoved: type === message.delRoute })
    } else if (type === newNetconf) {
      const index = payloadU32(findAttribute(decodeAttributes(payload.subarray(4)), netconfIndex))
      this.#emit({ kind: 'setting', interface: this.#byIndex.get(index ?? 0)?.name })
    }
  }

  #applyLink(notification: NetlinkMessage): void {
    // A bridge sends the same message types, with its own family, when a port joins or leaves it.
    if (notification.payload[0] !== 0) return
    const link = decodeLink(notification)
    const isRemoved = notification.type === message.delLink
    this.#put(link.index, isRemoved ? undefined : link)
    // A veth gets no notification when its peer is created or changes namespaces.
    const peer = link.peerElsewhere ? undefined : this.#byIndex.get(link.peerIndex ?? 0)
    if (peer?.kind !== 'veth' || peer.index === link.index) return
    const attributes = decodeAttributes(notification.payload.subarray(16))
    const peerIndex = isRemoved ? payloadU32(findAttribute(attributes, newIndex)) : link.index
    if (peerIndex !== undefined)
      this.#put(peer.index, { ...peer, peerIndex, peerElsewhere: isRemoved })
  }

  #put(index: number, link: Link | undefined): void {
    const before = this.#byIndex.get(index)
    if (before === undefined ? link === undefined : link !== undefined && isSame(before, link))
      return
    if (before !== undefined && this.#byName.get(before.name) === before)
      this.#byName.delete(before.name)
    if (link === undefined) this.#byIndex.delete(index)
    else {
      this.#byIndex.set(index, link)
      this.#byName.set(link.name, link)
    }
    this.#list = undefined
    // The kernel removes the IPv4 routes of a link that goes down without a notification.
    if (before !== undefined && (before.name !== link?.name || before.up !== link.up))
      this.#forgetDumps()
    this.#emit({ kind: 'link', before, link })
  }

  #emit(event: HostEvent): void {
    if (this.#listeners.size === 0) return
    if (this.#events.length >= eventsMax) this.#events = [{ kind: 'lost' }]
    this.#events.push(event)
    if (!this.#isPolled) this.#delivery ??= setImmediate(() => this.deliver())
  }
}

function isSame(a: Link, b: Link): boolean {
  return (
    a.name === b.name &&
    a.mac === b.mac &&
    a.mtu === b.mtu &&
    a.up === b.up &&
    a.carrier === b.carrier &&
    a.kind === b.kind &&
    a.peerIndex === b.peerIndex &&
    a.peerElsewhere === b.peerElsewhere
  )
}
