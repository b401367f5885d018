/**
 * The interface of the experimental fast path. Its eBPF programs translate IPv4 TCP and UDP between the
 * uplinks and the host's network device, and bypass the host's routing, nftables and connection tracking. All
 * other traffic passes through the host's stack. `fast-path/` has the kernel side, and `gateway/fast-path/`
 * decides which traffic is eligible.
 */
import type { Cidr } from '../packet/address.ts'

/** A route of the host's local or main table. */
export interface RouteInUse {
  readonly dst: Cidr
  /** The index of the interface. Undefined unless this is a unicast route with one next hop. */
  readonly device: number | undefined
  readonly gateway: number | undefined
  /** The index of the interface that the route belongs to, whatever its type. */
  readonly owner?: number | undefined
}

/** The host's configuration that overrides its routes. */
export interface HostPolicy {
  /** Whether `ip rule` lists more than the three default rules. */
  readonly hasRules: boolean
  readonly hasIpsec: boolean
}

/** A route of the fast path. `link` is an interface index, and `mtu` is in bytes. */
export type FastRoute = { readonly dst: Cidr } & (
  | { readonly kind: 'host' }
  | {
      readonly kind: 'device'
      readonly link: number
      readonly mtu: number
      /** The host's source address for this destination. */
      readonly source: number
      /** Whether clients of published ports in this prefix need hairpin NAT, which the host performs. */
      readonly isHairpin?: boolean
    }
  | {
      readonly kind: 'uplink'
      /** The datapath end of the uplink. */
      readonly link: number
      readonly mtu: number
      readonly routerMac: number
      readonly hostMac: number
    }
)

/** An IPv4 address and a port, as numbers. */
export interface SocketAddress {
  readonly address: number
  readonly port: number
}

/** The configuration of the programs. */
export interface FastPlan {
  /** The longest prefix wins. */
  readonly routes: readonly FastRoute[]
  /** The published TCP ports and their targets. */
  readonly published: readonly { readonly at: SocketAddress; readonly to: SocketAddress }[]
  /** The targets of published UDP ports. Their replies must return through the host, like the requests. */
  readonly udpTargets: readonly SocketAddress[]
  /** The UDP ports of this host's tunnels. Packets to them are left to the host, and SNAT never uses them. */
  readonly tunnelPorts: readonly number[]
}

/** A connection whose `inside` address is translated to `outside`. `protocol` is the IP protocol number. */
export interface FastConnection {
  /** `out` and `published` belong to containers. `host` is a host connection that needed another port. */
  readonly kind: 'out' | 'published' | 'host'
  readonly protocol: number
  readonly inside: SocketAddress
  readonly outside: SocketAddress
  readonly far: SocketAddress
  readonly state: 'new' | 'established' | 'closing'
  readonly leftMs: number
}

/** The capacities of the maps. */
export const fastLimits = {
  /** The host handles any further connections. Must be a power of two. */
  connections: 262_144,
  routes: 4_096,
  portMappings: 65_536,
  /** Seconds for which `open` admits new connections. Without an agent, firewall changes go undetected. */
  openS: 10,
} as const

/** The programs and maps of one network namespace. */
export interface FastPath {
  /** Whether programs are attached, by this agent or a previous one. */
  readonly isInstalled: boolean
  /** Returns the IPv4 routes. Among routes to the same destination, the kernel uses the first. */
  readRoutes(): readonly RouteInUse[]
  readPolicy(): HostPolicy
  /** Returns whether another program's tc filters are attached to an interface. */
  isFiltered(link: number): boolean
  /** Applies a plan to the maps and interfaces. Connections are preserved. @throws DatapathError */
  install(plan: FastPlan): void
  /** Makes the next `install` also restore the programs of the uplinks that it has attached before. */
  distrust(): void
  /** Accepts new connections for `fastLimits.openS` seconds. */
  open(): void
  /** Stops accepting new connections. Established connections continue. */
  close(): void
  countConnections(): number
  connections(): Iterable<FastConnection>
  /** Detaches the programs and discards all connections. */
  remove(): void
}
