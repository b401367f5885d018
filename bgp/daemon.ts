/** The interface to the routing daemon that runs BGP for a router on this host. */

/**
 * A step towards the planned end of a session. `draining`: the peer is asked to prefer other paths (RFC 8326).
 * `closed`: the session is shut down, which withdraws the routes in both directions.
 */
export type DrainStage = 'draining' | 'closed'

/** The settings of one BGP peer. Times are in seconds. */
export interface PeerConfig {
  readonly address: string
  readonly asn: number
  readonly holdTime: number
  readonly keepAlive: number
  readonly connectRetry: number
  readonly password: string | undefined
  readonly bfd: boolean
  readonly drain?: DrainStage | undefined
}

/** The configuration of a BGP speaker. */
export interface SpeakerConfig {
  readonly asn: number
  readonly routerId: string
  readonly peers: readonly PeerConfig[]
  /** The networks advertised to every peer of their family. Learned routes are never re-advertised. */
  readonly networks: readonly string[]
  /** The maximum number of prefixes from one peer. The session is closed if the peer exceeds it. */
  readonly prefixesMax: number
}

/** The state of one BGP session. */
export interface BgpSession {
  readonly peer: string
  readonly asn: number
  /** A state from RFC 4271, section 8.2.2, such as `Established`. */
  readonly state: string
  /** How long the session has been up or down. */
  readonly forMs: number
  readonly received: number
  readonly advertised: number
  /** The BFD state of the peer, or undefined without BFD. */
  readonly bfd: string | undefined
  /** Why the session last ended or failed to start. */
  readonly lastReset: string | undefined
}

/** A routing daemon in a network namespace. It outlives the agent. */
export interface RoutingDaemon {
  /** The pid of one of the daemon's running processes, or undefined if none is running. */
  readonly process: number | undefined
  /** The BGP identifier of the last applied configuration, which may be that of a previous agent. */
  readonly routerId: string | undefined
  /** Starts or reconfigures the daemon, without waiting for sessions. @throws RoutingDaemonError */
  apply(config: SpeakerConfig): Promise<void>
  /** Restarts processes that have exited, and returns a note for each restart. @throws RoutingDaemonError */
  supervise(): Promise<readonly string[]>
  /** Returns the current sessions. @throws RoutingDaemonError */
  sessions(): Promise<readonly BgpSession[]>
  /** Restarts all processes. @throws RoutingDaemonError */
  restart(): Promise<void>
  /** Notifies the peers, stops the daemon and removes its files. */
  stop(): Promise<void>
}

/** The routing daemon is unavailable or rejected a command. The message includes the remedy. */
export class RoutingDaemonError extends Error {
  override readonly name = 'RoutingDaemonError'
  readonly code: 'NOT_INSTALLED' | 'NOT_STARTED' | 'NO_ANSWER' | 'REFUSED'

  constructor(code: RoutingDaemonError['code'], message: string, options?: ErrorOptions) {
    super(message, options)
    this.code = code
  }
}
