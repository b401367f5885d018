/**
 * The interface to the host's network interfaces, for the driver and the gateway. Addresses are strings.
 * linux/rtnetlink.ts implements it, and tests use an in-memory implementation.
 */

export interface Link {
  readonly index: number
  readonly name: string
  readonly mac: string
  readonly mtu: number
  readonly up: boolean
  /** Whether the link has a carrier, if known. */
  readonly carrier?: boolean
  /** rtnetlink's IFLA_INFO_KIND, such as `veth`; undefined for physical devices. */
  readonly kind: string | undefined
  /** For a veth, the index of the peer in the peer's network namespace. */
  readonly peerIndex: number | undefined
  /** For a veth, whether the peer is in another network namespace. */
  readonly peerElsewhere: boolean
}

/** The parameters of a new veth pair. */
export interface VethRequest {
  readonly name: string
  readonly peerName: string
  readonly peerMac?: string
  readonly mac?: string
  readonly mtu: number
}

/** An address with its prefix length, and the name of its interface. */
export interface InterfaceAddress {
  readonly interface: string
  readonly cidr: string
  /** Set if the kernel has added no route to the address's subnet. */
  readonly noPrefixRoute?: true
}

/** The options for a new address. */
export interface AddressOptions {
  /** Keeps the kernel from adding a route to the address's subnet. */
  readonly noPrefixRoute?: boolean
}

/** A route in the host's main table. */
export interface HostRoute {
  /** `10.1.0.0/24`, `fd00::/64`; `0.0.0.0/0` and `::/0` are the default routes. */
  readonly dst: string
  readonly gateway: string | undefined
  readonly interface: string | undefined
  /** The preferred source address, if the route has one. */
  readonly source?: string | undefined
}

/** A packet to be routed. Without `ingress`, a local process sends it. */
export interface RouteQuery {
  readonly dst: string
  readonly src?: string | undefined
  /** The name of the interface that receives the packet. It requires `src`. */
  readonly ingress?: string | undefined
}

/** The kernel's decision for a packet. `source` is the preferred source address, and `error` an errno name. */
export type RouteDecision =
  | { readonly kind: 'local' }
  | { readonly kind: 'unicast'; readonly link: Link; readonly source: string | undefined }
  | { readonly kind: 'none'; readonly error: string }

/** The interfaces, addresses and routes of a network namespace. */
export interface Links {
  list(): readonly Link[]
  find(name: string): Link | undefined
  /** Creates a veth pair. The end `name` is set up and the peer stays down. @throws LinkError `EEXIST` */
  createVeth(request: VethRequest): void
  /** Removes a link, and the peer of a veth. An unknown name is not an error. */
  remove(name: string): void
  /** Like `remove`. The kernel needs tens of milliseconds for that, in which the calling thread can do other work. */
  removeInBackground(name: string): Promise<void>
  setUp(name: string): void
  setDown(name: string): void
  setMtu(name: string, mtu: number): void
  /** Adds an IPv4 or IPv6 address. Idempotent. */
  addAddress(name: string, cidr: string, options?: AddressOptions): void
  /** Removes an IPv4 or IPv6 address. An unknown address is not an error. */
  removeAddress(name: string, cidr: string): void
  /** Returns the IPv4 addresses of all interfaces, with prefix lengths. */
  addresses(): readonly InterfaceAddress[]
  /** Like `addresses`, for IPv6. */
  addresses6(): readonly InterfaceAddress[]
  /** Adds or replaces a route of the main table, of either family. */
  setRoute(route: HostRoute): void
  /** Removes a route. An unknown route is not an error. */
  removeRoute(route: HostRoute): void
  /** Returns the IPv4 routes of the main table. */
  routes(): readonly HostRoute[]
  /** Returns the IPv6 routes of the main table. */
  routes6(): readonly HostRoute[]
  /** Adds or removes the route that marks an IPv4 subnet as in use, and that matches no packet. Idempotent. */
  setReserved(subnet: string, isReserved: boolean): void
  /** Returns the subnets that have such a route. */
  reservedSubnets(): readonly string[]
}

/**
 * A change in a network namespace, whichever process made it. The kernel reports no removal of the IPv4 routes
 * that depend on a removed address or on a link that goes down.
 */
export type HostEvent =
  /** `before` is undefined for a new link, and `link` for a removed one. */
  | { readonly kind: 'link'; readonly before: Link | undefined; readonly link: Link | undefined }
  | (InterfaceAddress & { readonly kind: 'address'; readonly isRemoved: boolean })
  /** A unicast route of the main table. A route that replaces another causes no removal. */
  | { readonly kind: 'route'; readonly route: HostRoute; readonly isRemoved: boolean }
  /** An IPv4 route of another type or table, such as a blackhole or a local address, was added or removed. */
  | { readonly kind: 'other-route'; readonly interface: string | undefined }
  /** Forwarding, reverse path filtering or proxy ARP changed. `interface` is undefined for all interfaces. */
  | { readonly kind: 'setting'; readonly interface: string | undefined }
  /** Events were lost, so anything may have changed. */
  | { readonly kind: 'lost' }

/**
 * Links that follow the kernel's notifications. Reading a link makes no request to the kernel. A list of links,
 * addresses or routes is the same array until it may have changed.
 */
export interface MonitoredLinks extends Links {
  at(index: number): Link | undefined
  /** Calls `listener` from the event loop after changes. Returns a function that stops the calls. */
  watch(listener: (events: readonly HostEvent[]) => void): () => void
  /** Calls the listeners now, with all changes that the kernel has reported so far. */
  deliver(): void
  /** Reads the kernel's state again. Links that differ from the table cause events. */
  readAll(): void
  close(): void
}

/** A change of the nftables ruleset. */
export type RulesetEvent =
  | {
      readonly kind: 'commit'
      /** The tables that the transaction changed, such as `inet midonet` and `ip filter`. */
      readonly tables: ReadonlySet<string>
      /** The thread that committed, in the initial PID namespace. */
      readonly pid: number
    }
  /** Events were lost, so any table may have changed. */
  | { readonly kind: 'lost' }

/** A subscription to changes of the nftables ruleset. */
export interface RulesetMonitor {
  /** Reports the pending changes now instead of from the event loop. */
  poll(): void
  close(): void
}

/** A network namespace file that another process has open. */
export interface OpenedNamespaceFile {
  readonly path: string
  /** The process and its descriptor of the file. The process may be in another mount namespace. */
  readonly pid: number
  readonly fd: number
  /** The device and inode numbers that identify the file. */
  readonly device: number
  readonly inode: number
}

/** A reference to a network namespace. A bare path refers to whatever file is there now. */
export type NamespaceFile = OpenedNamespaceFile | { readonly path: string }

/** A route inside a network namespace, of either family. */
export interface ContainerRoute {
  /** `0.0.0.0/0` and `::/0` are the default routes. */
  readonly dst: string
  readonly gw?: string | undefined
  readonly mtu?: number | undefined
  readonly advmss?: number | undefined
  readonly priority?: number | undefined
  readonly table?: number | undefined
  readonly scope?: number | undefined
}

/** The interfaces of a container's network namespace. */
export interface ContainerLinks {
  find(name: string): Link | undefined
  /** Creates a veth pair with `name` up on the host and `peerName` in the container. @throws LinkError `EEXIST` */
  createVeth(request: VethRequest): void
  setMac(name: string, mac: string): void
  setUp(name: string): void
  /** Adds an IPv4 or IPv6 address. Idempotent. */
  addAddress(name: string, cidr: string): void
  /** Returns the IPv4 and IPv6 addresses of an interface, with prefix lengths. */
  addresses(name: string): readonly string[]
  /** Adds a route through interface `name`. Returns false if the destination already has a route. */
  addRoute(name: string, route: ContainerRoute): boolean
  /** Returns the destinations that the main table routes through interface `name`. */
  routes(name: string): readonly string[]
  close(): void
}

/** Opens a container's network namespace. @throws LinkError `ENOENT` if it does not exist */
export type OpenContainer = (file: NamespaceFile) => ContainerLinks

/** A failed link operation. `code` is the name of the errno. */
export class LinkError extends Error {
  override readonly name = 'LinkError'
  readonly code: string

  constructor(code: string, message: string, options?: ErrorOptions) {
    super(message, options)
    this.code = code
  }
}

/** A route of the main table with all of its next hops. */
export interface KernelRoute {
  readonly dst: string
  /** The preferred source address, if the route has one. */
  readonly source?: string
  /** The route's origin: rtm_protocol of linux/rtnetlink.h. 186 is BGP. */
  readonly protocol: number
  readonly hops: readonly {
    readonly gateway: string | undefined
    /** The interface index in the route's namespace. */
    readonly index: number
    /** The interface is down or has no carrier. */
    readonly isDown: boolean
  }[]
}

/** A live view of the routes of another namespace. */
export interface RouteMonitor {
  /** By destination. */
  readonly routes: ReadonlyMap<string, KernelRoute>
  /** Applies pending changes without blocking. Returns whether there were any. */
  poll(): boolean
  /** Reads all routes again. */
  readAll(): void
  close(): void
}

/** The host's netfilter connection table. */
export interface Connections {
  /**
   * Deletes the connections of an IP protocol to any of `ports`, on any address. Returns their number. Of TCP, it
   * deletes only those with DNAT that have had no reply.
   */
  forget(protocol: number, ports: ReadonlySet<number>): number
}
