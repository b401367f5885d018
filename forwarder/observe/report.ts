/** The forwarder's report of its traffic, from which traffic/stream.ts makes connections. */
import type { SeenServerName } from '../tls/seen-names.ts'
import type { Denial } from './denials.ts'
import type { Tuple } from './one-way.ts'
import type { RoundTrip } from './round-trip.ts'

/** The packets that a client has sent to one port of a server since the last report, and that were forwarded. */
export interface Forwarded {
  /** Identifies the client, the server and the port in later reports. */
  readonly id: number
  /** Present in the first report, and after a change of the topology. */
  readonly route?: ConnectionRoute | undefined
  /** Present if one side stands for many public addresses. The route has one of them. */
  readonly merged?: { readonly side: 'client' | 'server'; readonly peers: number } | undefined
  readonly packets: number
  /** The number of new TCP connections. */
  readonly connections: number
  /** Set until the server has accepted one of the TCP connections so far. */
  readonly isUnaccepted?: true
  /** The times on the forwarder's clock. */
  readonly firstMs: number
  readonly lastMs: number
}

/** The simulated path of a connection. */
export interface ConnectionRoute {
  /** The id of the ingress port, or empty for a packet from another host. */
  readonly from: string
  readonly sent: Tuple
  readonly trip: RoundTrip
  /** The id of the rule that would deny the packets outside observe mode. */
  readonly observedBy?: string
  /** Set if the agent reads the server name of each connection, and reports it as a `SeenServerName`. */
  readonly isInspected?: true
}

/** The UDP multicasts or broadcasts that a container with a policy has sent. They have no single route or verdict. */
export interface SentMulticast {
  /** The id of the sender's port. */
  readonly from: string
  readonly sent: Tuple
}

/** Traffic that was not recorded. */
export interface Loss {
  /** The id of a port, or empty if any port may be affected. */
  readonly port: string
  /** `sent` and `received` are about the connections that the port has opened or accepted. */
  readonly of: 'sent' | 'received' | 'denials'
  /** Set if the port has no sensor. Otherwise the cause is an overload. */
  readonly isUnsensed?: true
}

/** Everything that has happened since the last report. */
export interface TrafficReport {
  readonly forwarded: readonly Forwarded[]
  readonly denials: readonly Denial[]
  readonly serverNames: readonly SeenServerName[]
  readonly multicasts?: readonly SentMulticast[]
  readonly losses: readonly Loss[]
  readonly hasSensor: boolean
  /** Identifies the run of the forwarder. */
  readonly epoch: number
}
