/** The data that the agent sends to the console. Both have the same version, so these types are not a stable API. */
import type { ConnectionSummary, HostReport } from '../topology/schema/report.ts'

/** The response to `GET /console/view?known=STAMP`. */
export interface ConsoleView {
  /** The version of `topology`. The topology is omitted if the page already has this version. */
  readonly stamp: string
  readonly topology?: TopologyView
  /** The agent's clock, ISO 8601. */
  readonly now: string
  readonly hosts: readonly HostView[]
  readonly switches: readonly SwitchView[]
}

/** The topology objects that the console shows. */
export interface TopologyView {
  readonly networks: readonly NetworkView[]
  readonly containers: readonly ContainerView[]
  readonly groups: readonly GroupView[]
  readonly pools: readonly PoolView[]
  readonly routers: readonly {
    readonly id: string
    readonly name: string
    readonly balancer: string | undefined
  }[]
  readonly addressGroups: readonly { readonly id: string; readonly name: string }[]
}

/** A host and its latest report. */
export interface HostView {
  readonly id: string
  readonly name: string
  readonly isAlive: boolean
  readonly addresses: readonly string[]
  /** Undefined until the host has responded. */
  readonly report: Omit<HostReport, 'talks'> | undefined
}

/** A hardware VTEP. */
export interface SwitchView {
  readonly name: string
  readonly controller: string | undefined
  readonly bindings: number
  readonly localMacs: number
  readonly remoteMacs: number
  readonly problems: readonly string[]
}

/** A bridge, under the name of its Docker network. */
export interface NetworkView {
  readonly id: string
  readonly name: string
  readonly subnets: readonly string[]
  /** The ids of the attached routers. */
  readonly routers: readonly string[]
  readonly hasWayOut: boolean
  /** The names of the attached hardware switches. */
  readonly switches: readonly string[]
}

/** A container on one network, or a host interface that is bound to the network. */
export interface ContainerView {
  readonly name: string
  /** An index into `networks`. */
  readonly network: number
  readonly host: string
  readonly addresses: readonly string[]
  readonly published: readonly string[]
  readonly groups: readonly string[]
}

/** A security group and its rules. */
export interface GroupView {
  readonly id: string
  readonly name: string
  readonly observes: boolean
  readonly members: number
  readonly rules: readonly {
    readonly id: string
    readonly position: number
    readonly text: string
  }[]
}

/** A load balancer pool with its members and VIPs. */
export interface PoolView {
  readonly id: string
  readonly name: string
  /** Whether Swarm manages the pool and would revert any change. */
  readonly isOfSwarm: boolean
  readonly members: readonly {
    readonly id: string
    readonly text: string
    readonly state: string
  }[]
  readonly vips: readonly {
    readonly id: string
    readonly etag: string
    readonly text: string
    readonly port: number
    readonly published: readonly { readonly hostPort: number; readonly port: number }[]
  }[]
}

/** The response to `POST /console/preview`: the effect of a transaction on the current connections. */
export interface Preview {
  readonly checked: number
  /** Whether a host has more connections than were checked, or has not responded. */
  readonly isPartial: boolean
  readonly lost: readonly (ConnectionSummary & {
    readonly from: string
    readonly to: string
    readonly cause: string
  })[]
}

/** The part of the response to `POST /path` that the console draws. */
export interface PathView {
  readonly verdict: string
  /** The request's path, followed by the reply's path if the request arrives. */
  readonly ways: readonly PathDirection[]
}

/** One direction of a traced round trip. */
export interface PathDirection {
  readonly from: string
  readonly to: string
  readonly steps: readonly string[]
  /** The devices and remote hosts that the packet crosses, in order. */
  readonly hops: readonly PathHop[]
  /** The reason for which the packet is dropped, or undefined if it arrives. */
  readonly refusal: string | undefined
}

/** A device or remote host on a path. */
export interface PathHop {
  readonly kind: 'bridge' | 'router' | 'host'
  readonly id: string
  readonly name: string
}
