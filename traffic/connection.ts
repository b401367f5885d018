/** The events of the stream of traffic. The history, the observations and the reports are views of them. */
import type { ConnectionRoute, Forwarded, Loss } from '../forwarder/observe/report.ts'
import type { Reason } from '../simulator/explain/reason.ts'
import type { ProxyVerdict } from '../topology/port-proxy.ts'

/** One end of a connection. Unknown fields are empty, and so are both addresses of an aggregated record. */
export interface End {
  /** The id of its port. For the outside, that is an uplink. */
  readonly port: string
  readonly address: string
}

/** The cause of a denial, or of the denial that observe mode has prevented. */
export interface Cause {
  readonly reason: Reason
  /** The id of the responsible rule, route or VIP, or empty. */
  readonly by: string
  /** Whether the server's replies were denied, and whether the first was a TCP SYN-ACK. */
  readonly isReply?: boolean | undefined
  readonly isSynAck?: boolean | undefined
}

/** The start of some connections. See `SeenServerName`. */
export interface Hello {
  readonly name: string
  readonly isSilent: boolean
  readonly isExcess?: boolean | undefined
}

/**
 * The new traffic from one client to one port of a server that had the same verdict. A connection whose server name is
 * read is in two events, in any order: one has its `hello`, and the other is `unattributed`.
 */
export interface Connection {
  readonly client: End
  /** Has the address that the client has dialed. */
  readonly server: End
  /** The IP protocol, or the EtherType for ARP. */
  readonly protocol: number
  /** The dialed port, or 0 if there is none. */
  readonly port: number
  /** The source address and the port that the server's list sees, after any NAT. Absent if it was not forwarded. */
  readonly arrival?: { readonly source: string; readonly port: number } | undefined
  /** Present if one side stands for many public addresses. Its `address` is one of them. */
  readonly merged?: Forwarded['merged']
  /** The names by which the client knows the server, the most recent first. */
  readonly dnsNames: readonly string[]
  /** Present if the start of the connections was read. Each then counts as one packet. */
  readonly hello?: Hello | undefined
  /**
   * Present for the sensor's counts of such connections, which do not distinguish the names of one address.
   * `earlierHello` is the last one that has passed, if the packets continue connections of earlier events.
   */
  readonly unattributed?: { readonly earlierHello: Hello | undefined }
  readonly verdict: 'allowed' | 'observed' | 'denied'
  readonly cause?: Cause | undefined
  /** Present for a client of the port proxy, which has no `cause` and no `path`. */
  readonly proxyVerdict?: ProxyVerdict
  /**
   * The path of forwarded packets, with the entries that have allowed them. A route is large, so only the first event
   * of an id has it, and the first one after a change.
   */
  readonly path?: { readonly id: number; readonly route: ConnectionRoute | undefined } | undefined
  /** Set for forwarded TCP connections until the server has accepted one. A later event then lacks it. */
  readonly isUnaccepted?: true
  /** The number of new TCP connections, and of the client's packets. */
  readonly connections: number
  readonly packets: number
  /** Unix times in milliseconds. */
  readonly firstMs: number
  readonly lastMs: number
}

/** The UDP datagrams that a container with a policy has just sent to a multicast or broadcast address. */
export interface Multicast {
  readonly sender: End
  readonly group: string
  readonly port: number
  /** The endpoints of this host on the sender's bridge that have a policy, including the sender. */
  readonly neighbors: readonly string[]
  /** The observed ones among them that have a socket on the port. */
  readonly listeners: readonly string[]
}

/** Traffic that is missing from the stream. */
export interface Gap extends Loss {
  readonly reason: 'overload' | 'no-sensor' | 'agent-down' | 'agent-failed'
  /** The Unix time at which it has begun, if that was before the last second. */
  readonly sinceMs?: number
}

/** The events of one report of the forwarder. */
export interface TrafficEvents {
  readonly connections: readonly Connection[]
  readonly gaps: readonly Gap[]
  readonly multicasts?: readonly Multicast[]
}
