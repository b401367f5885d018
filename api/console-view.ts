/** The data that the agent sends to the console. Both have the same version, so these types are not a stable API. */

import type { Direction } from '../topology/policy/entry.ts'
import type { HostReport } from '../topology/schema/report.ts'
import type {
  BalancerSummary,
  ContainerRef,
  ContainerSummary,
  GroupSummary,
  NetworkSummary,
  RecentConnections,
} from './inspect-view.ts'
import type { Denial } from './plan.ts'

/** The response to `GET /console/view?known=STAMP,STAMP`. A part is omitted if the page has its version. */
export interface ConsoleView {
  /** The version of `topology`. */
  readonly stamp: string
  readonly topology?: TopologyView
  /** The version of `traffic`. */
  readonly trafficStamp: string
  readonly traffic?: RecentConnections
  /** The agent's clock, ISO 8601. */
  readonly now: string
  readonly hosts: readonly HostView[]
  readonly switches: readonly SwitchView[]
  /** The WireGuard peers of the host that serves the console, unless its encryption is off. */
  readonly encryption: EncryptionView | undefined
}

/** The topology objects that the console shows. */
export interface TopologyView {
  readonly networks: readonly NetworkSummary[]
  readonly containers: readonly ContainerSummary[]
  readonly groups: readonly GroupSummary[]
  readonly balancers: readonly BalancerSummary[]
  readonly routers: readonly { readonly id: string; readonly name: string }[]
  readonly addressGroups: readonly { readonly id: string; readonly name: string }[]
}

/** The body of `POST /console/policies`. `without` has the ids of the denials that the user does not want to allow. */
export interface PolicyPageRequest {
  readonly minutes: number
  readonly without: readonly string[]
}

/** Its response: the planner's view of all projects. */
export interface PolicyPage {
  readonly decisions: readonly Decision[]
  readonly services: readonly ServicePolicy[]
  readonly unused: readonly UnusedEntries[]
  /** The number of services whose record has a gap within the period. None of their entries is called unused. */
  readonly incomplete: number
}

/** The denials by the lists of a project, or of a container without one. No list is in two decisions. */
export interface Decision {
  /** The name of the project or the container. */
  readonly name: string
  readonly isProject: boolean
  readonly denials: readonly DenialRow[]
  /** The lists that change, if all denials but those in `without` are allowed. */
  readonly lists: readonly {
    readonly service: string
    readonly direction: Direction
    readonly kept: readonly string[]
    readonly added: readonly string[]
  }[]
  readonly notes: readonly string[]
}

/** A denial of a decision. */
export interface DenialRow extends Denial {
  readonly id: string
  /** The client, and the server with its port, as a user would name them. */
  readonly from: string
  readonly to: string
  /** Set if only observe mode has let the traffic pass. Its entry belongs to the suggestion. */
  readonly isObserved: boolean
  readonly isByBothLists: boolean
  /** The name of the other decision whose lists are needed too. */
  readonly alsoIn?: string | undefined
  /** Present for a project of Compose. */
  readonly command?: string | undefined
}

/** The running containers of a service that has a policy. */
export interface ServicePolicy {
  readonly name: string
  /** Empty for a container without a project. */
  readonly project: string
  readonly networks: readonly string[]
  readonly containers: readonly ContainerRef[]
  readonly observes: boolean
  /** The first entries of each list, with its stored lists expanded. */
  readonly lists: readonly {
    readonly direction: Direction
    readonly count: number
    readonly entries: readonly {
      readonly entry: string
      readonly storedList?: string | undefined
      /** ISO 8601. */
      readonly lastUse?: string | undefined
    }[]
  }[]
}

/** The first unused entries of a service's list, or of a stored list that is named with its `@`. */
export interface UnusedEntries {
  readonly project: string
  readonly name: string
  readonly direction: Direction | undefined
  readonly count: number
  readonly entries: readonly string[]
}

/** A host and its latest report. */
export interface HostView {
  readonly id: string
  readonly name: string
  readonly isAlive: boolean
  readonly encrypt: 'off' | 'migrate' | 'on'
  readonly addresses: readonly string[]
  /** Undefined until the host has responded. */
  readonly report:
    | Pick<HostReport, 'version' | 'datapath' | 'store' | 'problems' | 'tunnels' | 'sessions'>
    | undefined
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

/** A connection whose verdict a transaction changes. */
export interface ChangedConnection extends ConnectionSummary {
  readonly from: string
  readonly to: string
  /** The reason for which it is denied, either after the change or before it. */
  readonly cause: string
}

/** The response to `POST /console/preview`: the effect of a transaction on recent connections. */
export interface Preview {
  /** The new rules in words. `isOpen` marks a rule that accepts all ports from or to all addresses. */
  readonly rules: readonly { readonly text: string; readonly isOpen: boolean }[]
  /** The number of connections that pass before the change. */
  readonly checked: number
  /** Whether there are recent connections that were not checked. */
  readonly isPartial: boolean
  readonly lost: readonly ChangedConnection[]
  /** The recently denied connections that pass after the change. */
  readonly gained: readonly ChangedConnection[]
}

/** The part of the response to `POST /path` that the console draws. */
export interface PathView {
  /** The verdict as one sentence. */
  readonly verdict: string
  readonly result: PathResult
  /** Sentences about a request that passes: the entries that allow it, and whether observe mode does. */
  readonly notes: readonly string[]
  /** The request's path, followed by the reply's path if the request arrives. */
  readonly ways: readonly PathDirection[]
}

/** The class of a verdict. `intermittent` applies if only some members of a pool are reachable. */
export type PathResult = 'reachable' | 'unreachable' | 'intermittent' | 'unknown'

/** One direction of a traced round trip. */
export interface PathDirection {
  readonly from: string
  readonly to: string
  readonly steps: readonly string[]
  /** The devices and remote hosts that the packet crosses, in order. */
  readonly hops: readonly PathHop[]
  /** The reason for which the packet is dropped, or undefined if it arrives. */
  readonly refusal: string | undefined
  /** The part of the path that was not checked, if there is one. */
  readonly unchecked?: string | undefined
}

/** A device or remote host on a path. */
export interface PathHop {
  readonly kind: 'bridge' | 'router' | 'host'
  readonly id: string
  readonly name: string
}

/** The encryption between one host and the others. */
export interface EncryptionView {
  readonly warnings: readonly string[]
  readonly peers: readonly {
    readonly host: string
    readonly state: 'encrypted' | 'connecting' | 'clear' | 'no-key'
    readonly endpoint: string | undefined
    readonly handshakeAgeS: number | undefined
  }[]
}

/** The connections from one source to one destination port. */
export type ConnectionSummary = Pick<
  HostReport['refused'][number],
  'src' | 'dst' | 'protocol' | 'port'
>
