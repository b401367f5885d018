/** What a forwarder reports about itself. */
import type { Datapath } from '../datapath/datapath.ts'
import type { FlowStateCause } from '../problems/balancer.ts'
import type { Problem } from '../problems/index.ts'
import type { FlowCounters } from './flow/installer.ts'
import type { PortUse } from './offload/migration.ts'
import type { DeliveryCounters } from './packet-context.ts'
import type { PathStatus } from './path-probe.ts'
import type { SyncCounters } from './sync/sync.ts'
import type { TunnelStatus } from './tunnels.ts'
import type { PortStatus } from './vports.ts'

/** The state of a trace request on this host. */
export interface TraceRequestStatus {
  readonly id: string
  /** The number of packets that remain to be traced. */
  readonly left: number
}

/** The forwarding section of `midonet status`. */
export interface ForwarderStatus extends DeliveryCounters, FlowCounters {
  readonly datapath: Datapath['kind']
  readonly flows: number
  /** The number of those flows that were installed before their first packet. */
  readonly preparedFlows: number
  /** Whether the agent is still preparing flows after a change. Flows beyond a bound are a problem instead. */
  readonly isPreparing: boolean
  readonly flowLimit: number
  readonly masks: number
  /** The kernel's memory for the eBPF maps. */
  readonly mapBytes: number | undefined
  readonly upcalls: number
  /** The upcalls that were lost between the kernel and the agent. */
  readonly lost: number
  /** The number of overflows of the kernel module's upcall sockets. */
  readonly overruns: number | undefined
  readonly misses: number
  /** The bindings of this host. */
  readonly ports: readonly PortStatus[]
  /** The number of bindings whose interface does not exist. */
  readonly pendingPorts: number
  readonly tunnels: readonly TunnelStatus[]
  /** The results of probing the tunnels to other hosts. */
  readonly paths: readonly PathStatus[]
  /** The number of learned MAC addresses and neighbors. */
  readonly learned: number
  /** The number of connections in flow state and in the datapath. */
  readonly connections: number
  /** The datapath connections of each port. */
  readonly portConnections: readonly PortUse[]
  /** The ids of the routers whose load balancer uses flow state, each with the reason. */
  readonly balancedByAgents: Readonly<Record<string, FlowStateCause>>
  /** The counters of flow state replication. */
  readonly stateMessages: SyncCounters
  /** The number of meters for bandwidth limits. */
  readonly meters: number
  /** The error that prevents meters from being created. */
  readonly meterProblem: string | undefined
  /** The reason for which new connections are dropped, with a remedy. */
  readonly connectionProblem: string | undefined
  /** `connectionProblem`, `meterProblem` and the problems of `tunnels` as typed values. */
  readonly problems: readonly Problem[]
}
