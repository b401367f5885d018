/** What the console's page is told. Page and agent are of one version, so this is no promise to others. */
import type { HostReport, Talk } from '../topology/schema/report.ts'

/** `GET /console/view?known=STAMP`. */
export interface ConsoleView {
  /** Changes with `topology`, which is left out when the page has it. */
  readonly stamp: string
  readonly topology?: TopologyView
  /** The agent's clock, ISO 8601. */
  readonly now: string
  readonly hosts: readonly HostView[]
  readonly switches: readonly SwitchView[]
}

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

export interface HostView {
  readonly id: string
  readonly name: string
  readonly isAlive: boolean
  readonly addresses: readonly string[]
  /** Undefined until the host has answered. */
  readonly report: Omit<HostReport, 'talks'> | undefined
}

export interface SwitchView {
  readonly name: string
  readonly controller: string | undefined
  readonly bindings: number
  readonly localMacs: number
  readonly remoteMacs: number
  readonly problems: readonly string[]
}

/** A bridge, under the name that Docker has for it. */
export interface NetworkView {
  readonly id: string
  readonly name: string
  readonly subnets: readonly string[]
  /** Ids. */
  readonly routers: readonly string[]
  readonly hasWayOut: boolean
  /** Names of hardware switches. */
  readonly switches: readonly string[]
}

/** A container on one network, or an interface of a host that is bound to it. */
export interface ContainerView {
  readonly name: string
  /** Its place in `networks`. */
  readonly network: number
  readonly host: string
  readonly addresses: readonly string[]
  readonly published: readonly string[]
  readonly groups: readonly string[]
}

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

/** A load balancer's pool, with the addresses that lead to it. */
export interface PoolView {
  readonly id: string
  readonly name: string
  /** Swarm would undo any change. */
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

/** `POST /console/preview` with the body of a transaction: what it would do to today's connections. */
export interface Preview {
  readonly checked: number
  /** Some host has more conversations than were looked at, or has not answered. */
  readonly isPartial: boolean
  readonly lost: readonly (Talk & {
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
