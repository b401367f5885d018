/** The record of the TLS server names that containers have sent. */

/** The connections of one container to one server with one name, since the last report. */
export interface SeenServerName {
  /** The id of the container's port. */
  readonly from: string
  /** Empty in an aggregated record, which replaces the records beyond the port's limit. */
  readonly dst: string
  readonly port: number
  /** In lower case. Empty if the connection has not started with a hello that names a valid server. */
  readonly name: string
  /** `observed` means that only observe mode has let the connections pass. */
  readonly verdict: 'allowed' | 'denied' | 'observed'
  readonly connections: number
  /** The times on the forwarder's clock. */
  readonly firstMs: number
  readonly lastMs: number
}
