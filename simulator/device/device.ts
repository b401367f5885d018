/**
 * What ports, bridges, routers and chains are to a packet, ready for use: compile/ makes them of
 * the store's objects. They name each other by nature, so they are in one file. What they do with a
 * packet is beside this folder: port.ts, bridge.ts, router.ts, chain/.
 */
import type { Action } from '../../packet/action.ts'
import type { Cidr } from '../../packet/address.ts'
import type { Words6 } from '../../packet/address6.ts'
import type { DhcpLease } from '../../packet/dhcp-reply.ts'
import type {
  HealthMonitor,
  Mirror,
  PoolMember,
  QosPolicy,
  TraceRequest,
} from '../../topology/model.ts'
import type { Zone } from '../state/zones.ts'
import type { AddressTable } from '../table/address-table.ts'
import type { Distinguisher } from '../table/distinguisher.ts'
import type { MacTable } from '../table/mac-table.ts'
import type { NamedPorts } from '../table/port-bits.ts'
import type { RouteEntry, RouteTable } from '../table/route-table.ts'
import type { RouteEntry6, RouteTable6 } from '../table/route-table6.ts'
import type { AnyAddress, Tag } from '../table/tag.ts'
import type { VirtualBalancer } from './balancer.ts'
import type { RemotePort, VtepEnd } from './remote.ts'
import type { Check, NatAction } from './rule.ts'
import type { VirtualContainer, VirtualMachine } from './workload.ts'

/** What has chains: a port, a bridge, a router. */
export interface Filtered {
  inbound: VirtualChain | undefined
  outbound: VirtualChain | undefined
  /** Undefined rather than empty: one comparison where nothing is mirrored. */
  mirrors: MirrorPoints | undefined
  readonly zone: Zone
}

/** What ports of all devices have. */
export interface PortState extends Filtered {
  readonly id: string
  /** Linked ports share one: a walk over the link rests on both. */
  tag: Tag
  adminUp: boolean
  /** Of an interior port: the port it is linked to. */
  peer: VirtualPort | undefined
  /** Whether a binding, on whatever host, makes this port exterior. */
  bound: boolean
  /** Of a port that another host has. */
  remote: RemotePort | undefined
  /** Of a port that leads to a hardware switch in a zone of this host. */
  vtep: VtepEnd | undefined
  /** Of a bridge port that a cloud's machine is behind. */
  machine: VirtualMachine | undefined
  /** Of an exterior port: its vport; 0 while it has none on this host. */
  vport: number
  /** Ids of the port groups it is in. */
  groups: ReadonlySet<string>
  /** Sends out of the vport. */
  output: Action | undefined
  qos: QosPolicy | undefined
  /** Limits what comes in, while the datapath has such a meter. */
  meter: Action | undefined
  /** Undefined rather than empty: one comparison where nothing is traced. */
  traces: readonly VirtualTrace[] | undefined
}

export interface VirtualBridgePort extends PortState {
  readonly kind: 'bridge'
  readonly bridge: VirtualBridge
  /** Of an access port; 0 of a trunk, and where the bridge tells no VLANs apart. */
  readonly vlan: number
  /** The topology says who is behind it, as of a container's or a machine's. */
  hasStations: boolean
  /** Of an endpoint whose sources are validated. */
  container: VirtualContainer | undefined
}

export type VirtualPort = VirtualBridgePort | VirtualRouterPort

export interface VirtualBridge extends Filtered {
  readonly id: string
  name: string
  adminUp: boolean
  readonly floodTag: Tag
  /** Ordered by id, so that floods always have the same order. */
  readonly ports: VirtualBridgePort[]
  /** How many of them have a VLAN: with any it is VLAN-aware. */
  accessPorts: number
  /** The router ports linked to this bridge: they take next hops from `addresses`. */
  readonly routerPorts: Set<VirtualRouterPort>
  readonly macs: MacTable<MacEntry>
  learnedMacs: number
  /** MAC addresses that stations of the topology had, in the order in which they were lost. */
  readonly formerMacs: Set<number>
  /** By address as a signed number, which a Map takes without boxing it. */
  readonly addresses: Map<number, AddressEntry>
  /** How many of them are learned. */
  learnedAddresses: number
  readonly addresses6: AddressTable<AddressEntry6>
  /** How many of these end in each 24 bits: by them neighbour discovery forms its groups. */
  readonly solicited: Map<number, number>
  dhcp: DhcpService | undefined
  /** Of ports that have none. */
  qos: QosPolicy | undefined
  /** The largest IP packet of its links; 0 when nobody says. */
  mtu: number
  /** The MTU that its stations are told; 0 for none. */
  clientMtu: number
  traces: readonly VirtualTrace[] | undefined
}

/** Where a MAC address is. */
export interface MacEntry {
  readonly mac: number
  /** Where the bridge tells VLANs apart; 0 for untagged frames. */
  readonly vlan: number
  readonly port: VirtualBridgePort
  /** While it is learned; what is known from the topology rests on its port. */
  readonly tag: Tag
  /** Seen as a source, rather than known from the topology: it ages. */
  readonly learned: boolean
  lastSeenMs: number
  /** IPv4 addresses learned to be its: forgotten with it. */
  readonly addresses: number[]
}

/** Who has an IPv4 address. */
export interface AddressEntry {
  readonly mac: number
  readonly tag: Tag
  /** From a gratuitous ARP, rather than known from the topology. */
  readonly learned: boolean
}

/** Who has an IPv6 address; from the topology. */
export interface AddressEntry6 {
  readonly mac: number
  readonly tag: Tag
  readonly isRouter: boolean
}

export interface VirtualRouterPort extends PortState {
  readonly kind: 'router'
  readonly router: VirtualRouter
  readonly mac: number
  readonly macHigh: number
  readonly macLow: number
  readonly addresses: readonly Cidr[]
  /** Neighbours are told of them unasked. */
  readonly gratuitousArp: boolean
  /** The largest IP packet that leaves by it; 0 for what the link says. */
  readonly mtu: number
  /** MAC addresses by IPv4 address as a signed number: configured ones, and ones learned by ARP. */
  readonly neighbors: ReadonlyMap<number, number>
  readonly learned: Map<number, LearnedNeighbor>
  /** Those that other hosts have learned. */
  readonly remoteNeighbors: Map<number, number>
  /** What `resolveNextHop` found, until something it used changes. */
  readonly nextHops: Map<number, NextHop>
  /** Routes to the port's own addresses. */
  readonly localRoutes: readonly VirtualRoute[]
  /** Routes that leave by this port: in the table while the port is active, as `routesUp` says. */
  readonly routes: Set<VirtualRoute>
  routesUp: boolean
  /** Whether they leave by another host. */
  routesRemote: boolean
  /** `internal`: the gateway of an internal network. `uplink`: it leads to the host or to a provider. */
  role: 'internal' | 'uplink' | undefined
  /** The routing daemon that speaks for it on this host. */
  speaker: Speaker | undefined
  /** What it has of IPv6; undefined when it speaks none. */
  readonly ipv6: RouterPort6 | undefined
}

export interface VirtualRouter extends Filtered {
  readonly id: string
  name: string
  adminUp: boolean
  readonly ports: Set<VirtualRouterPort>
  readonly routes: RouteTable<VirtualRouterPort>
  readonly routes6: RouteTable6<VirtualRouterPort>
  readonly exits: Exits
  traces: readonly VirtualTrace[] | undefined
  /** Undefined when it has none that does anything. */
  balancer: VirtualBalancer | undefined
  /** Health checks under way, by source port. */
  probes: Map<number, Probe> | undefined
}

/** Routes of either family, as a router's ports have them. */
export type VirtualRoute = RouteEntry<VirtualRouterPort>

export type VirtualRoute6 = RouteEntry6<VirtualRouterPort>

export interface LearnedNeighbor {
  readonly address: AnyAddress
  readonly mac: number
  readonly learnedMs: number
  /** The exterior port of this host by which it was heard; empty when nobody knows. */
  readonly behind?: string
}

/** Ports by which routes lead to a next hop, and how many do. */
export interface Exits {
  readonly ports: Map<VirtualRouterPort, number>
  /** Of packets that leave by one of them: no other one with chains has to be asked. */
  readonly tag: Tag
  /**
   * Of packets that use a port's next hop without a route there: some route names that next hop.
   */
  readonly hopTag: Tag
}

/** A next hop ready for use: the rewrite of both MAC addresses toward it, and what it rests on. */
export interface NextHop {
  readonly action: Extract<Action, { kind: 'setEth' }>
  /** Destination's high and low word, source's high and low word. */
  readonly words: Uint32Array
  readonly tag: Tag
}

export interface RouterPort6 {
  /** Configured ones in their order, then the link-local address made of the MAC address. */
  readonly addresses: readonly PortAddress6[]
  readonly linkLocal: PortAddress6
  /** MAC addresses: configured ones, and ones that neighbour discovery taught. */
  readonly neighbors: AddressTable<number>
  readonly learned: AddressTable<LearnedNeighbor>
  /** Those that other hosts have learned. */
  readonly remoteNeighbors: AddressTable<RemoteNeighbor6>
  /** What `resolveNextHop6` found, until something it used changes. */
  readonly nextHops: AddressTable<NextHop>
  readonly localRoutes: readonly VirtualRoute6[]
  /** Routes that leave by the port: in the table while the port is active. */
  readonly routes: Set<VirtualRoute6>
  readonly advertisement: Advertisement | undefined
  /** When it is to be sent next. */
  advertiseMs: number
}

/** An address of the port with its network. */
export interface PortAddress6 {
  readonly words: Words6
  readonly address: bigint
  readonly prefixLength: number
}

/** What the port tells its link, RFC 4861 section 6.2.1. Times in seconds. */
export interface Advertisement {
  readonly interval: number
  readonly lifetime: number
  readonly managed: boolean
  readonly otherConfiguration: boolean
  readonly autonomous: boolean
  readonly valid: number
  readonly preferred: number
}

/** A neighbour as another host tells it. */
export interface RemoteNeighbor6 {
  readonly address: Words6
  readonly mac: number
}

export interface Speaker {
  /** Addresses of the peers on the port's network, as signed numbers. */
  readonly peers: ReadonlySet<number>
  /** The port's own addresses. */
  readonly own: Distinguisher
  /** 0 while the daemon's link is not there. */
  vport: number
  /** Sends to the daemon. */
  output: Action | undefined
  /** Where the daemon is, when that is another host. */
  remote: RemotePort | undefined
}

/** What a bridge that has subnets answers. */
export interface DhcpService {
  /** Servers' addresses as numbers. */
  readonly servers: readonly number[]
  /** By MAC address. */
  readonly leases: Map<number, DhcpLease>
}

/** What is known of a member. */
export interface Probe {
  monitored: Monitored
  nextMs: number
  /** When its answer must have come; Infinity while none is due. */
  deadlineMs: number
  sourcePort: number
  /** For the simulator's effect to set. */
  isAnswered: boolean
  failures: number
  /** Whose link it was last sought on. */
  port: VirtualRouterPort | undefined
}

/** A member to look after, as the store says. */
export interface Monitored {
  readonly member: PoolMember
  readonly address: number
  readonly router: string
  readonly monitor: HealthMonitor
}

export interface VirtualChain {
  readonly id: string
  name: string
  readonly tag: Tag
  rules: readonly VirtualRule[]
  /** What it would refuse passes, and is told. */
  observes: boolean
  /** Of a long chain. */
  index: RuleIndex | undefined
  /** While its rules are run: a jump back to it is passed over. */
  isRunning: boolean
  /** Grows when a rule of any chain changes; one for all of them. */
  readonly revision: { count: number }
  /** Worked out when it is asked for. */
  summary: ChainSummary | undefined
}

/** What a chain and all that it jumps to are, as of a revision. */
export interface ChainSummary {
  readonly revision: number
  /** Whether its rules only let pass or not. */
  readonly isPlain: boolean
  /** Tells its rules from others; the same for all agents. */
  readonly mark: number
  readonly chains: readonly VirtualChain[]
}

export interface VirtualRule {
  readonly id: string
  readonly position: number
  readonly invert: boolean
  readonly fragments: 'any' | 'header' | 'nonHeader' | 'unfragmented'
  readonly checks: readonly Check[]
  /**
   * Of a rule that translates what has certain ports: what later fragments, which have none, must
   * meet besides following a first one that it has translated.
   */
  readonly laterChecks: readonly Check[] | undefined
  readonly action: CompiledAction
  /** Tells what it asks and does from what others do; the same for all agents. */
  readonly digest: number
}

export type CompiledAction =
  | { readonly kind: 'accept' | 'drop' | 'reject' | 'return' | 'continue' }
  | { readonly kind: 'jump'; readonly chain: VirtualChain }
  | RedirectAction
  | NatAction

export interface RedirectAction {
  readonly kind: 'redirect'
  readonly id: string
  readonly find: (id: string) => VirtualPort | undefined
  readonly isInward: boolean
  readonly failsOpen: boolean
  readonly pops: boolean
  /** The tag to push as the key has it; 0 for none. */
  readonly pushed: number
}

/**
 * The rules of a long chain under what they ask of `field`: networks, groups or ports; in `rest`
 * when they ask nothing of it.
 */
export interface RuleIndex {
  readonly field: IndexField
  readonly networks: Map<number, Map<number, VirtualRule[]>>
  /** Of IPv6, likewise by prefix length. */
  readonly networks6: Map<number, AddressTable<VirtualRule[]>>
  readonly groups: Map<string, VirtualRule[]>
  readonly ports: Map<number, VirtualRule[]>
  /** The keys of `ports`, as far as masks go. */
  readonly named: NamedPorts
  /** Of these the ones that later fragments may meet, which have no port. */
  readonly later: VirtualRule[]
  readonly rest: VirtualRule[]
}

export const indexFields = ['src', 'dst', 'dstPorts'] as const

export type IndexField = (typeof indexFields)[number]

export interface VirtualMirror {
  readonly mirror: Mirror
  /** Empty for every packet. */
  readonly conditions: readonly Wanted[]
  readonly to: VirtualPort
}

/** The mirrors of one device. */
export type MirrorPoints = Readonly<Record<Point, readonly VirtualMirror[]>>

type Wanted = Pick<VirtualRule, 'fragments' | 'checks' | 'invert'>

export type Point = Mirror['point']

export interface VirtualTrace {
  readonly id: string
  readonly request: TraceRequest
  readonly invert: boolean
  readonly fragments: VirtualRule['fragments']
  readonly checks: readonly Check[]
  /** Packets still to be told. */
  left: number
}

/** Whether what is sent to the port arrives anywhere. */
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
 * Whether another host has it. A router's routes go by another port while that host's agent is
 * dead; stations on a bridge have no other place, and its kernel may well go on forwarding.
 */
function isReachedRemotely({ kind, remote }: VirtualPort): boolean {
  return remote?.way !== undefined && remote.isPlugged && (kind === 'bridge' || remote.isAlive)
}

/** The tag of where a MAC address is. */
export function placeTag({ learned, port, tag }: MacEntry): Tag {
  return learned ? tag : port.tag
}
