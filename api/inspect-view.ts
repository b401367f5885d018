/**
 * The descriptions that `midonet ps`, `midonet inspect` and the console show. The commands print them with
 * `--json`, so fields may be added but not changed.
 */
import type { memberConditionTexts } from '../topology/member-text.ts'
import type { Endpoint, PortMapping } from '../topology/model.ts'
import type { Direction } from '../topology/policy/entry.ts'

/** The types of object that can be inspected. */
export const inspectedTypes = ['container', 'network', 'group', 'balancer'] as const
/** A type of object that can be inspected. */
export type InspectedType = (typeof inspectedTypes)[number]

/** A container. Its name is unique on its host. */
export interface ContainerRef {
  readonly name: string
  /** The host's name, or its id if several hosts have that name. */
  readonly host: string
}

/** The response of `GET /resolve`: the kind of a name, and the running containers that it stands for. */
export interface Selected {
  readonly kind: 'container' | 'network' | 'service' | 'project'
  readonly containers: readonly string[]
  /** Present if the name is that of a service in several projects. It names each of them. */
  readonly note?: string
}

/** A container with all its networks. */
export interface ContainerSummary extends ContainerRef {
  /** Set for a host interface or VM that is bound to a network without Docker or CNI. */
  readonly isInterface?: true
  /** The container's service of Compose or Swarm, and its project or stack. */
  readonly service?: string
  readonly project?: string
  readonly endpoints: readonly EndpointSummary[]
}

/** A container's attachment to one network. */
export interface EndpointSummary {
  /** The id of the endpoint and of its virtual port. */
  readonly id: string
  readonly network: string
  /** The id of the network's virtual bridge. */
  readonly bridge: string
  /** The addresses without prefix lengths, IPv4 first. */
  readonly addresses: readonly string[]
  /** The published ports as `docker ps` prints them, such as `0.0.0.0:8080->80/tcp`. */
  readonly published: readonly string[]
  readonly portMappings: readonly PortMapping[]
  readonly groups: readonly string[]
  /** The network policy. A missing list leaves its direction open. */
  readonly lists?: NonNullable<Endpoint['policy']>
  /** The lists as they were written, if they refer to stored lists or are the host's default. */
  readonly writtenLists?: NonNullable<Endpoint['writtenPolicy']>
}

/** A bridge, under the name of its Docker network. */
export interface NetworkSummary {
  /** The id of the bridge. */
  readonly id: string
  readonly name: string
  readonly subnets: readonly string[]
  readonly gateways: readonly string[]
  /** The number of addresses that further containers can get, for each IPv4 subnet. */
  readonly freeAddresses: readonly { readonly subnet: string; readonly count: number }[]
  readonly routers: readonly { readonly id: string; readonly name: string }[]
  /** The id of the upstream router of the network's router, if there is one. */
  readonly provider: string | undefined
  /** `routed`, `nat` or `docker`. The list is empty if the network has no external connectivity. */
  readonly egress: readonly string[]
  readonly mtu: number | undefined
  /** The names of the attached hardware switches. */
  readonly switches: readonly string[]
}

/** A named chain with its rules in order. */
export interface ChainSummary {
  readonly id: string
  readonly name: string
  readonly observes: boolean
  readonly rules: readonly {
    readonly id: string
    readonly position: number
    readonly text: string
    /** Whether the rule decides every packet, so that no later rule applies. */
    readonly isCatchAll: boolean
  }[]
}

/** A security group: the chain `NAME` and, if it exists, the chain `NAME-out`. */
export interface GroupSummary {
  readonly name: string
  /** False for a chain that nothing uses as a group yet. */
  readonly isUsed: boolean
  readonly members: readonly ContainerRef[]
  readonly inbound: ChainSummary
  readonly outbound: ChainSummary | undefined
}

/** A load balancer with its pools. */
export interface BalancerSummary {
  readonly id: string
  readonly name: string | undefined
  readonly router: { readonly id: string; readonly name: string } | undefined
  readonly isUp: boolean
  readonly pools: readonly PoolSummary[]
}

/** A pool with its VIPs and members. */
export interface PoolSummary {
  readonly id: string
  readonly name: string
  readonly isUp: boolean
  /** Whether Swarm manages the pool and would revert any change. */
  readonly isOfSwarm: boolean
  /** Whether it belongs to a Swarm service or to the VIP label. */
  readonly isGenerated: boolean
  /** The names that resolve to its VIP. */
  readonly names: readonly string[]
  /** The health monitor in words. */
  readonly monitor: string | undefined
  readonly vips: readonly {
    readonly id: string
    readonly etag: string
    readonly name: string | undefined
    readonly address: string
    readonly protocol: string
    readonly port: number
    /** The protocol, address and port, as in `tcp 203.0.113.7:80`. */
    readonly text: string
    readonly isUp: boolean
    readonly published: readonly { readonly hostPort: number; readonly port: number }[]
  }[]
  readonly members: readonly {
    readonly id: string
    readonly address: string
    readonly port: number
    /** The address and port. */
    readonly text: string
    readonly container: ContainerRef | undefined
    readonly weight: number
    readonly state: 'active' | 'inactive' | 'down'
    readonly condition: keyof typeof memberConditionTexts
    /** The container or service that it follows. */
    readonly follows?: string
    /** The id of the member of whose service it is a further replica. */
    readonly copyOf?: string
  }[]
}

/** One rule in force. Rules are listed in the order of evaluation, and the first match decides. */
export interface PolicyRule {
  readonly text: string
  /** The origin of the rule, such as `group web` or `chain edge, inbound on router shop`. */
  readonly source: string
  /** The number of conditional jumps that lead to the rule. */
  readonly depth: number
  /** False for a deny rule in observe mode. */
  readonly isEnforced: boolean
}

/** Traffic of a container that stops while the agent does not run. */
export interface AgentDependence {
  readonly code: string
  readonly traffic: string
}

/** A container's attachment to one network, with the policy in force. */
export interface EndpointDetails extends EndpointSummary {
  /** Only the agent of the container's own host knows this. */
  readonly needsAgent?: readonly AgentDependence[] | undefined
  readonly mac: string | undefined
  /** The interface on the host. */
  readonly interface: string | undefined
  readonly isUp: boolean
  /** The exceptions to source validation. */
  readonly allowedAddresses: readonly string[]
  readonly bandwidth: Bandwidth
  /** An empty list filters nothing. */
  readonly policy: {
    readonly inbound: readonly PolicyRule[]
    readonly outbound: readonly PolicyRule[]
    /** The rules of the network and its routers, which apply to all of their containers. */
    readonly network: readonly PolicyRule[]
  }
}

/** Bandwidth limits in kbit/s, from the container's point of view. */
export interface Bandwidth {
  readonly egressKbps: number | undefined
  readonly ingressKbps: number | undefined
}

/** The container at one end of a flow, as it was at the time of the traffic. */
export interface FlowContainer {
  readonly service?: string | undefined
  readonly project?: string | undefined
  /** The name of the network on which it has sent or received the packets. */
  readonly network: string
  /** The name of its host. Absent unless the cluster has several. */
  readonly host?: string | undefined
}

/** The fields that are read from a line of `midonet flows`. */
export interface Flow {
  readonly from: string
  readonly to: string
  /** Present for an end that is a container, whose name is then in `from` or `to`. */
  readonly fromContainer?: FlowContainer | undefined
  readonly toContainer?: FlowContainer | undefined
  readonly src: string
  readonly dst: string
  readonly protocol: string
  readonly port: number
  /** `passed`, `refused`, or `observed` if a group in observe mode would have denied it. */
  readonly verdict: string
  readonly cause: string
  /** The code of `cause`, if there is one. */
  readonly causeCode?: string | undefined
  /** The lists that deny the connection, or that would deny it outside observe mode. */
  readonly deniedBy?: Direction[] | undefined
  /** Set for a denial that the current lists would no longer make. */
  readonly isFixed?: true | undefined
  /** Set for a denial of an address whose DNS answer had expired. */
  readonly isExpired?: true | undefined
  /** The entry that the ingress list lacks, if the client has used a published port of its own host. */
  readonly ingressEntry?: string | undefined
  /**
   * The names that the client has resolved to `dst`, the most recent first. The packets do not show which of them
   * it has meant, except by `serverName`. With the protocol `dns`, this is the name of a denied lookup.
   */
  readonly dnsNames?: string[] | undefined
  /** The TLS server name that the client has sent. */
  readonly serverName?: string | undefined
  /** The number of connections, if their start was read. */
  readonly connections?: number | undefined
  /** Set for the packets of such connections that cannot be attributed to one of the names of their address. */
  readonly isUnattributed?: true | undefined
  /** The entries of ingress and egress lists that have allowed the connection, in words. */
  readonly allowedBy?: string | undefined
  /** The entries of `allowedBy`. */
  readonly allowingEntries?: { readonly direction: Direction; readonly entry: string }[] | undefined
  /** The estimated number of public addresses for which `internet` stands. That side's address is empty. */
  readonly peers?: number | undefined
  readonly packets: number
  readonly last: string
}

/** A reason for which connections are missing, with the container whose connections they are, if known. */
export interface FlowGap {
  readonly code: string
  readonly container?: string
  /** Set if only denied connections are missing. */
  readonly isOfDenials?: boolean
  /** The start and the end, in ISO 8601 and UTC. Absent if the gap concerns only this response. */
  readonly first?: string
  readonly last?: string
  /** With `all`, the host whose record has the gap. The code `host-missing` also has a reason. */
  readonly host?: string
  readonly reason?: string
}

/** The response to `GET /flows`. With `all`, each flow names the host that has recorded it. */
export interface FlowList {
  readonly flows: readonly (Flow & { readonly first?: string; readonly host?: string })[]
  /** Whether the agent, while it ran, has lost connections in the last five minutes. */
  readonly isCut: boolean
  readonly gaps?: readonly FlowGap[]
  /** A remark for each name in the filter that is a service of several projects or hosts, or a merged address. */
  readonly notes?: readonly string[]
}

/** The client or the server of a connection. `other` is a removed container or an unused address of a network. */
export type Peer =
  | { readonly type: 'container'; readonly name: string; readonly host: string }
  | { readonly type: 'balancer'; readonly name: string; readonly id: string; readonly pool: string }
  | { readonly type: 'host' | 'gateway' | 'outside' | 'other'; readonly name: string }

/** The connections from one client to one port of a server, combined from the flows of all hosts. */
export interface Connection extends Flow {
  readonly client: Peer
  readonly server: Peer
  /** The name of the host that reported the verdict. */
  readonly host: string
}

/** The recent connections of an object, latest first. */
export interface RecentConnections {
  readonly connections: readonly Connection[]
  /** The number of older connections that are not listed. */
  readonly moreConnections: number
  /** The running hosts whose traffic is missing or only partly known. */
  readonly incompleteHosts: readonly string[]
  /** The latest gaps in the records of all hosts. */
  readonly gaps?: readonly FlowGap[]
}

/** A container, as `midonet inspect` and its page in the console show it. */
export interface ContainerDetails extends ContainerSummary, RecentConnections {
  readonly type: 'container'
  readonly endpoints: readonly EndpointDetails[]
  /** The networks that its label leaves open on purpose. Only the agent of its own host knows them. */
  readonly unfiltered?: readonly string[]
  /** The pools of which the container is a member. */
  readonly pools: readonly {
    readonly id: string
    readonly balancer: string | undefined
    readonly name: string
    readonly vips: readonly string[]
    readonly state: string
  }[]
}

/** A network, as `midonet inspect` shows it. */
export interface NetworkDetails extends NetworkSummary, RecentConnections {
  readonly type: 'network'
  /** The containers, each with only its endpoints on this network. */
  readonly containers: readonly ContainerSummary[]
  /** The default limit of each container. */
  readonly bandwidth: Bandwidth
  readonly policy: readonly PolicyRule[]
}

/** The response to `GET /inspect`. `notes` lists the other objects that have the same name. */
export type Inspected = { readonly notes: readonly string[] } & (
  | ContainerDetails
  | NetworkDetails
  | (GroupSummary & RecentConnections & { readonly type: 'group' })
  | (BalancerSummary & RecentConnections & { readonly type: 'balancer' })
)
