/** The data that the agent sends to the console. Both have the same version, so these types are not a stable API. */

import type { Kind } from '../topology/model.ts'
import type { Direction } from '../topology/policy/entry.ts'
import type { HostReport } from '../topology/schema/report.ts'
import type {
  BalancerSummary,
  ContainerRef,
  ContainerSummary,
  Flow,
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
  /** Whether the token of the request allows no changes. */
  readonly isReadOnly: boolean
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
  /** The rules of groups that the form can express, by id. */
  readonly ruleFields: Readonly<Record<string, RuleFields>>
  /** The health monitor that a pool owns, by the pool's id. Such a monitor has no name and no other pool. */
  readonly ownMonitors: Readonly<Record<string, string>>
}

/** A rule as the texts of its form. */
export interface RuleFields {
  readonly action: 'accept' | 'drop' | 'reject'
  readonly protocol: string
  readonly ports: string
  readonly peer: string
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
export interface ChangedConnection extends Pick<Flow, 'from' | 'to' | 'protocol' | 'port'> {
  /** The reason for which it is denied, either after the change or before it. */
  readonly cause: string
}

/** The response to `POST /console/preview`: the effect of a transaction on recent connections. */
export interface Preview {
  /** The new groups and the new or changed rules. `isOpen` marks a rule that accepts all ports for all addresses. */
  readonly additions: readonly { readonly text: string; readonly isOpen: boolean }[]
  /** Everything that the transaction deletes, in words. */
  readonly deletions: readonly string[]
  /** The number of connections that pass before the change. */
  readonly checked: number
  /** What could not be checked, in words. */
  readonly unchecked: readonly string[]
  readonly lost: readonly ChangedConnection[]
  /** The recently denied connections that pass after the change. */
  readonly gained: readonly ChangedConnection[]
  readonly promised: Promised
}

/** The assumptions of a preview, which `POST /console/apply` takes beside the operations. */
export interface Promised {
  /** The objects that the user edits. Each stands for its parts too. */
  readonly edited: readonly { readonly kind: Kind; readonly id: string }[]
  /** Their hashes before and after the change. */
  readonly before: string
  readonly after: string
  /** The keys of the connections that the change blocks. */
  readonly lost: readonly string[]
}

/** The response to `POST /console/apply`. A repeated request is `applied` too, and changes nothing. */
export interface Outcome {
  readonly result: 'applied' | 'objects-changed' | 'blocks-more'
}

/** The part of the response to `POST /path` that the console draws. */
export interface PathView {
  /** The verdict as one sentence. */
  readonly verdict: string
  readonly result: PathResult
  /** Sentences about a request that passes: the entries that allow it, and whether observe mode does. */
  readonly notes: readonly string[]
  /** Present if the request reaches a TCP, UDP or SCTP port. Only the sockets of local containers are checked. */
  readonly listener?: 'found' | 'missing' | 'unchecked' | undefined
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
