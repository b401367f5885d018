/**
 * The fast path: TCP and UDP over IPv4 between uplinks and the host's network device, translated by eBPF
 * programs of ours, past the host's routing, nftables and connection tracking. Whatever it does not take
 * goes the host's way. `fast-path/` is the kernel's side; `gateway/fast-path/` decides what may take it.
 */
import type { Cidr } from '../packet/address.ts'

/** A route of the host's local or main table. */
export interface RouteInUse {
  readonly dst: Cidr
  /** Index of its interface; undefined for all but a plain route with one next hop. */
  readonly device: number | undefined
  readonly gateway: number | undefined
}

/** What decides where the host sends IPv4. */
export interface HostRouting {
  /** Of several to one destination the kernel takes the first. */
  readonly routes: readonly RouteInUse[]
  /** Whether `ip rule` has more than the kernel's three. */
  readonly hasRules: boolean
  readonly hasIpsec: boolean
}

/** Where addresses are. `link` is an interface's index, `mtu` in bytes. */
export type Way = { readonly dst: Cidr } & (
  | { readonly kind: 'host' }
  | {
      readonly kind: 'device'
      readonly link: number
      readonly mtu: number
      /** The host's address towards them. */
      readonly source: number
      /** Whether clients of published ports from there are left to the host. */
      readonly isAstray?: boolean
    }
  | {
      readonly kind: 'uplink'
      /** The datapath's end. */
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

/** All that the programs are told. */
export interface FastPlan {
  /** The longest prefix counts. */
  readonly ways: readonly Way[]
  /** TCP ports of the host, and where they lead. */
  readonly published: readonly { readonly at: SocketAddress; readonly to: SocketAddress }[]
  /** What published UDP ports lead to: these answer by the host, which led the question in. */
  readonly answering: readonly SocketAddress[]
  /** UDP ports of this host's tunnels. The host's rules decide on packets to them, and none is a source port. */
  readonly tunnelPorts: readonly number[]
}

/** `inside` is translated to `outside`; `protocol` is IP's number. */
export interface FastConnection {
  /** `out` and `published` are containers'; `host` is one of the host's that had to take another port. */
  readonly kind: 'out' | 'published' | 'host'
  readonly protocol: number
  readonly inside: SocketAddress
  readonly outside: SocketAddress
  readonly far: SocketAddress
  readonly state: 'new' | 'established' | 'closing'
  readonly leftMs: number
}

/** How many of each the maps hold. */
export const fastLimits = {
  /** Further ones go the host's way. A power of 2. */
  connections: 262_144,
  ways: 4_096,
  publications: 65_536,
  /** How long it takes new connections after `open`: without an agent nobody sees a new firewall. */
  openS: 10,
} as const

/** The programs and maps of one network namespace. */
export interface FastPath {
  /** Whether programs are there, of this agent or of one before. */
  readonly isInstalled: boolean
  readRouting(): HostRouting
  /** Whether traffic control of somebody else has the packets of an interface. */
  isFiltered(link: number): boolean
  /** Makes maps and interfaces follow a plan; connections stay. @throws DatapathError */
  install(plan: FastPlan): void
  /** Takes new connections for `fastLimits.openS`. */
  open(): void
  /** Takes no new ones; those that stand go on. */
  shut(): void
  countConnections(): number
  connections(): Iterable<FastConnection>
  /** Takes the programs away, and with them every connection. */
  remove(): void
}
