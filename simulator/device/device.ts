/**
 * The compiled forms of ports, bridges, routers and chains. compile/ creates them from stored objects. They
 * refer to each other, so they share one file. Their behavior is in port.ts, bridge.ts, router.ts and chain/.
 */

import type { Action } from '../../packet/action.ts'
import type { Cidr } from '../../packet/address.ts'
import type { Cidr6, Words6 } from '../../packet/address6.ts'
import type { DhcpLease } from '../../packet/dhcp-reply.ts'
import type { Dhcp6Lease } from '../../packet/dhcp6-reply.ts'
import type {
  HealthMonitor,
  Mirror,
  PoolMember,
  QosPolicy,
  TraceRequest,
} from '../../topology/model.ts'
import type { TlsConnections } from '../state/tls-connections.ts'
import type { Zone } from '../state/zones.ts'
import type { AddressTable } from '../table/address-table.ts'
import type { Distinguisher, Distinguisher6 } from '../table/distinguisher.ts'
import type { Memberships } from '../table/group-table.ts'
import type { MacTable } from '../table/mac-table.ts'
import type { NamedPorts } from '../table/port-bits.ts'
import type { RouteEntry, RouteTable } from '../table/route-table.ts'
import type { RouteEntry6, RouteTable6 } from '../table/route-table6.ts'
import type { AnyAddress, Tag } from '../table/tag.ts'
import type { VirtualBalancer } from './balancer.ts'
import type { RemotePort, VtepEnd } from './remote.ts'
import type { Check, NatAction } from './rule.ts'
import type { DnsClient, DnsRelay, VirtualContainer, VirtualMachine } from './workload.ts'

/** A port, bridge or router, each of which can have chains. */
export interface Filtered {
  inbound: VirtualChain | undefined
  outbound: VirtualChain | undefined
  /** Undefined instead of empty, so that the common case costs one comparison. */
  mirrors: MirrorPoints | undefined
  readonly zone: Zone
}

/** The state that bridge ports and router ports have in common. */
export interface PortState extends Filtered {
  readonly id: string
  /** Linked ports share a tag, because a flow over the link depends on both. */
  tag: Tag
  adminUp: boolean
  /** The linked port, for an interior port. */
  peer: VirtualPort | undefined
  /** Whether the port is bound on any host, which makes it exterior. */
  bound: boolean
  /** The location of a port that is bound on another host. */
  remote: RemotePort | undefined
  /** The tunnel of a port that connects a VTEP in one of this host's zones. */
  vtep: VtepEnd | undefined
  /** The VM behind a bridge port. */
  vm: VirtualMachine | undefined
  /** The vport of an exterior port, or 0 if it has none on this host. */
  vport: number
  /** The ids of its port groups. */
  groups: ReadonlySet<string>
  /** The action that outputs to the vport. */
  output: Action | undefined
  qos: QosPolicy | undefined
  /** The ingress meter, while the datapath has one. */
  meter: Action | undefined
  /** The meter for the traffic to the port's interface. */
  outboundMeter: Action | undefined
  /** Undefined instead of empty, so that the common case costs one comparison. */
  traces: readonly VirtualTrace[] | undefined
}

/** A port of a bridge. */
export interface VirtualBridgePort extends PortState {
  readonly kind: 'bridge'
  readonly bridge: VirtualBridge
  /** The VLAN of an access port, or 0 for any other port. */
  readonly vlan: number
  /** Whether the topology lists the addresses behind the port, as it does for containers and VMs. */
  hasStaticEntries: boolean
  /** The container of an endpoint with source validation. */
  container: VirtualContainer | undefined
  /** The addresses that the container has resolved, by DNS entry. Undefined if its egress list has no such entry. */
  resolved: Memberships | undefined
  /** Whether the container has an egress list, and Docker has not reported its names yet, as at boot. */
  awaitsNames: boolean
  /** Defined for a local container with an egress list or in observe mode. */
  tls: TlsConnections | undefined
  /** Defined for a local container whose queries go to the DNS proxy. */
  dnsClient: DnsClient | undefined
  dnsRelay: (DnsRelay & { readonly proxy: VirtualPort }) | undefined
}

/** A port of any device. */
export type VirtualPort = VirtualBridgePort | VirtualRouterPort

/** A compiled bridge. */
export interface VirtualBridge extends Filtered {
  readonly id: string
  name: string
  adminUp: boolean
  readonly floodTag: Tag
  /** Ordered by id, so that floods always have the same order. */
  readonly ports: VirtualBridgePort[]
  /** The number of containers with an ingress list. While there is one, no container may use an unlisted address. */
  ingressLists: number
  /** The number of access ports. A bridge with any is VLAN-aware. */
  accessPorts: number
  /** The linked router ports, which resolve next hops from `addresses`. */
  readonly routerPorts: Set<VirtualRouterPort>
  readonly macs: MacTable<MacEntry>
  learnedMacs: number
  /** The MAC addresses of removed endpoints, oldest first. */
  readonly formerMacs: Set<number>
  /** Keyed by the address as a signed number, which a Map stores without boxing. */
  readonly addresses: Map<number, AddressEntry>
  /** The number of learned entries in `addresses`. */
  learnedAddresses: number
  readonly addresses6: AddressTable<AddressEntry6>
  /** The number of IPv6 addresses in each solicited-node group, keyed by their last 24 bits. */
  readonly solicited: Map<number, number>
  dhcp: DhcpService | undefined
  /** The policy for ports that have none. */
  qos: QosPolicy | undefined
  /** The MTU of the bridge's links, or 0 if none is configured. */
  mtu: number
  /** The MTU that is announced to clients, or 0 for none. */
  clientMtu: number
  traces: readonly VirtualTrace[] | undefined
}

/** An entry of a bridge's MAC table. */
export interface MacEntry {
  readonly mac: number
  /** The VLAN on a VLAN-aware bridge, or 0 for untagged frames. */
  readonly vlan: number
  readonly port: VirtualBridgePort
  /** The tag while the entry is learned. A static entry uses the tag of its port. */
  readonly tag: Tag
  /** Whether the entry was learned from traffic. Only learned entries age. */
  readonly learned: boolean
  lastSeenMs: number
  /** The IPv4 addresses that were learned for this entry and expire with it. */
  readonly addresses: number[]
}

/** An entry of a bridge's IPv4 address table. */
export interface AddressEntry {
  readonly mac: number
  readonly tag: Tag
  /** Whether the entry was learned from a gratuitous ARP. */
  readonly learned: boolean
}

/** An entry of a bridge's IPv6 address table. It always comes from the topology. */
export interface AddressEntry6 {
  readonly mac: number
  readonly tag: Tag
  readonly isRouter: boolean
}

/** A port of a router. */
export interface VirtualRouterPort extends PortState {
  readonly kind: 'router'
  readonly router: VirtualRouter
  readonly mac: number
  readonly macHigh: number
  readonly macLow: number
  readonly addresses: readonly Cidr[]
  /** The neighbors outside the port's subnets. */
  readonly onLink: readonly number[]
  /** Whether the addresses are announced with gratuitous ARP. */
  readonly gratuitousArp: boolean
  /** The egress MTU, or 0 to use that of the link. */
  readonly mtu: number
  /** The static and the learned neighbors, keyed by IPv4 address as a signed number. */
  readonly neighbors: ReadonlyMap<number, number>
  readonly learned: Map<number, LearnedNeighbor>
  /** The neighbors that other hosts have learned. */
  readonly remoteNeighbors: Map<number, number>
  /** The cache of `resolveNextHop`. */
  readonly nextHops: Map<number, NextHop>
  /** Routes to the port's own addresses. */
  readonly localRoutes: readonly VirtualRoute[]
  /** The routes through this port. They are in the routing table while `routesUp` is true. */
  readonly routes: Set<VirtualRoute>
  routesUp: boolean
  /** Whether those routes were inserted as remote routes. */
  routesRemote: boolean
  /** `internal`: the gateway of an internal network. `uplink`: the link to the host or to a provider router. */
  role: 'internal' | 'uplink' | undefined
  /** The port's routing daemon. */
  speaker: Speaker | undefined
  /** The IPv6 state, or undefined if IPv6 is disabled. */
  readonly ipv6: RouterPort6 | undefined
}

/** A compiled router. */
export interface VirtualRouter extends Filtered {
  readonly id: string
  name: string
  adminUp: boolean
  readonly ports: Set<VirtualRouterPort>
  readonly routes: RouteTable<VirtualRouterPort>
  readonly routes6: RouteTable6<VirtualRouterPort>
  readonly exits: Exits
  traces: readonly VirtualTrace[] | undefined
  /** Each is undefined unless the router has an active VIP of that address family. */
  balancer: VirtualBalancer | undefined
  balancer6: VirtualBalancer | undefined
  /** The pending health checks by source port. */
  probes: Map<number, Probe> | undefined
}

/** An IPv4 route. */
export type VirtualRoute = RouteEntry<VirtualRouterPort>

/** An IPv6 route. */
export type VirtualRoute6 = RouteEntry6<VirtualRouterPort>

/** A neighbor that this host has learned. */
export interface LearnedNeighbor {
  readonly address: AnyAddress
  readonly mac: number
  readonly learnedMs: number
  /** The local exterior port on which it was learned, or empty if that is unknown. */
  readonly behind?: string
}

/** The ports that have gateway routes, with the number of those routes. */
export interface Exits {
  readonly ports: Map<VirtualRouterPort, number>
  /** The tag of flows that assume that no other exit with chains is the return path. */
  readonly tag: Tag
  /** The tag of flows that use a port's gateway without a matching route. */
  readonly hopTag: Tag
}

/** A resolved next hop: the rewrite of both MAC addresses, and the tag that it depends on. */
export interface NextHop {
  readonly action: Extract<Action, { kind: 'setEth' }>
  /** The high and low words of the destination, followed by those of the source. */
  readonly words: Uint32Array
  readonly tag: Tag
}

/** The IPv6 state of a router port. */
export interface RouterPort6 {
  /** The configured addresses, followed by the link-local address derived from the MAC address. */
  readonly addresses: readonly PortAddress6[]
  readonly linkLocal: PortAddress6
  /** The neighbors outside the port's subnets. */
  readonly onLink: readonly Words6[]
  /** The static and the learned neighbors. */
  readonly neighbors: AddressTable<number>
  readonly learned: AddressTable<LearnedNeighbor>
  /** The neighbors that other hosts have learned. */
  readonly remoteNeighbors: AddressTable<RemoteNeighbor6>
  /** The cache of `resolveNextHop6`. */
  readonly nextHops: AddressTable<NextHop>
  readonly localRoutes: readonly VirtualRoute6[]
  /** The routes through this port. They are in the routing table while the port is active. */
  readonly routes: Set<VirtualRoute6>
  readonly advertisement: Advertisement | undefined
  /** The time of the next advertisement. */
  advertiseMs: number
}

/** An IPv6 address of a port with its prefix length. */
export interface PortAddress6 {
  readonly words: Words6
  readonly address: bigint
  readonly prefixLength: number
}

/** The settings of router advertisements (RFC 4861 section 6.2.1). Times are in seconds. */
export interface Advertisement {
  readonly interval: number
  readonly lifetime: number
  readonly managed: boolean
  readonly otherConfiguration: boolean
  readonly prefixes: readonly (Cidr6 & { readonly autonomous: boolean })[]
  readonly dnsServers: readonly bigint[]
  readonly valid: number
  readonly preferred: number
}

/** An IPv6 neighbor that another host has learned. */
export interface RemoteNeighbor6 {
  readonly address: Words6
  readonly mac: number
}

/** The routing daemon of a router port. */
export interface Speaker {
  /** The addresses of the BGP peers in the port's subnets, as signed numbers. */
  readonly peers: ReadonlySet<number>
  /** The port's own addresses. */
  readonly own: Distinguisher
  /** The same for IPv6, or undefined if the port has no IPv6 peer. */
  readonly ipv6: { readonly peers: Distinguisher6; readonly own: Distinguisher6 } | undefined
  /** 0 while the daemon's interface does not exist. */
  vport: number
  /** The action that outputs to the daemon. */
  output: Action | undefined
  /** The location of a daemon on another host. */
  remote: RemotePort | undefined
}

/** The DHCP server of a bridge. */
export interface DhcpService {
  /** The server addresses. */
  readonly servers: readonly number[]
  /** Keyed by MAC address. */
  readonly leases: Map<number, DhcpLease>
  /** The same for DHCPv6. Undefined if no IPv6 subnet is enabled. */
  readonly leases6: Map<number, Dhcp6Lease> | undefined
}

/** The health check state of a pool member. */
export interface Probe {
  monitored: Monitored
  nextMs: number
  /** The deadline for the reply, or Infinity if no check is pending. */
  deadlineMs: number
  sourcePort: number
  /** Set when the simulator sees the reply. */
  hasReplied: boolean
  /** The numbers of consecutive failures and successes. One of them is 0. */
  failures: number
  successes: number
  /** The router port through which the member was last probed. */
  port: VirtualRouterPort | undefined
}

/** A pool member with its health monitor. */
export interface Monitored {
  readonly member: PoolMember
  readonly address: AnyAddress
  readonly router: string
  readonly monitor: HealthMonitor
}

/** A compiled chain. */
export interface VirtualChain {
  readonly id: string
  name: string
  readonly tag: Tag
  rules: readonly VirtualRule[]
  /** Whether the chain is in observe mode: traffic that it would deny is reported and passes. */
  observes: boolean
  /** Whether this is the egress chain of a member, in which one group's accept does not override another's deny. */
  readonly asksAllGroups: boolean
  /** The index of a long chain. */
  index: RuleIndex | undefined
  /** Whether the chain is being evaluated. A jump back to it is skipped. */
  isRunning: boolean
  /** A counter that all chains share. It increases when any rule changes. */
  readonly revision: { count: number }
  /** Computed on demand. */
  summary: ChainSummary | undefined
}

/** The properties of a chain and its jump targets at one revision. */
export interface ChainSummary {
  readonly revision: number
  /** Whether the rules only filter, without NAT or redirects. */
  readonly isPlain: boolean
  /** Whether a rule matches the TLS server name. */
  readonly readsServerName: boolean
  /** The first port of each range on which it does. */
  readonly checkedPorts: ReadonlySet<number>
  /** A hash of the rules that is equal in all agents. */
  readonly mark: number
  readonly chains: readonly VirtualChain[]
}

/** A compiled rule. */
export interface VirtualRule {
  readonly id: string
  readonly position: number
  readonly invert: boolean
  readonly fragments: 'any' | 'header' | 'nonHeader' | 'unfragmented'
  readonly checks: readonly Check[]
  /**
   * For a NAT rule that matches ports: the other checks, which a non-first fragment must pass to be
   * translated like its first fragment.
   */
  readonly laterChecks: readonly Check[] | undefined
  readonly action: CompiledAction
  /** A hash of the condition and the action that is equal in all agents. */
  readonly digest: number
}

/** The action of a compiled rule. */
export type CompiledAction =
  | { readonly kind: 'accept' | 'drop' | 'reject' | 'return' | 'continue' }
  | { readonly kind: 'jump'; readonly chain: VirtualChain }
  | RedirectAction
  | NatAction

/** A compiled redirect action. */
export interface RedirectAction {
  readonly kind: 'redirect'
  readonly id: string
  readonly find: (id: string) => VirtualPort | undefined
  readonly isInward: boolean
  readonly failsOpen: boolean
  readonly pops: boolean
  /** The tag to push in the format of `vlanTci`, or 0 for none. */
  readonly pushed: number
}

/**
 * The rules of a long chain, indexed by the subnets, groups or ports that they match in `field`. `rest` holds
 * the rules that do not match on that field.
 */
export interface RuleIndex {
  readonly field: IndexField
  readonly networks: Map<number, Map<number, VirtualRule[]>>
  /** The IPv6 subnets, also keyed by prefix length. */
  readonly networks6: Map<number, AddressTable<VirtualRule[]>>
  readonly groups: Map<string, VirtualRule[]>
  readonly ports: Map<number, VirtualRule[]>
  /** The keys of `ports`, for computing masks. */
  readonly named: NamedPorts
  /** The rules in `ports` that non-first fragments can match. */
  readonly later: VirtualRule[]
  readonly rest: VirtualRule[]
}

/** The fields by which a chain can be indexed. */
export const indexFields = ['src', 'dst', 'dstPorts'] as const

/** A field by which a chain can be indexed. */
export type IndexField = (typeof indexFields)[number]

/** A compiled mirror. */
export interface VirtualMirror {
  readonly mirror: Mirror
  /** Empty if every packet is mirrored. */
  readonly conditions: readonly Wanted[]
  readonly to: VirtualPort
}

/** The mirrors of one device. */
export type MirrorPoints = Readonly<Record<Point, readonly VirtualMirror[]>>

type Wanted = Pick<VirtualRule, 'fragments' | 'checks' | 'invert'>

/** The point in a device at which a mirror copies packets. */
export type Point = Mirror['point']

/** A compiled trace request. */
export interface VirtualTrace {
  readonly id: string
  readonly request: TraceRequest
  readonly invert: boolean
  readonly fragments: VirtualRule['fragments']
  readonly checks: readonly Check[]
  /** The number of packets that remain to be traced. */
  left: number
}

/** Returns whether a port can deliver packets. */
export function isActive(port: VirtualPort): boolean {
  return (
    port.adminUp &&
    (port.peer !== undefined ||
      port.output !== undefined ||
      port.vtep !== undefined ||
      isReachedRemotely(port))
  )
}

/**
 * Returns whether a remote port is reachable. A router port needs a running agent, so that routes fail over.
 * A bridge port has no alternative, and its host's kernel may still be forwarding.
 */
function isReachedRemotely({ kind, remote }: VirtualPort): boolean {
  return remote?.path !== undefined && remote.isPlugged && (kind === 'bridge' || remote.isAlive)
}

/** Returns the tag on which the location of a MAC address depends. */
export function placeTag({ learned, port, tag }: MacEntry): Tag {
  return learned ? tag : port.tag
}
