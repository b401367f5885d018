/** The path of a traced connection: its legs through virtual devices and hosts, and its end. */

import type { RoundTrip } from '../forwarder/observe/round-trip.ts'
import type { HostPacket, HostTrace } from '../gateway/host/trace.ts'
import type { DenyReason } from './deny-reason.ts'

/** A place at which a packet enters the virtual topology. */
export interface AtPort {
  readonly kind: 'port'
  readonly port: string
  readonly packet: HostPacket
}

/** A place at which a packet enters a host's network stack. Without `ingress`, the host itself sends it. */
export interface AtHost {
  readonly kind: 'host'
  readonly host: string
  readonly ingress: string | undefined
  readonly packet: HostPacket
}

/** A part of a path. */
export type Leg = (AtPort & { readonly trip: RoundTrip }) | (AtHost & { readonly trace: HostTrace })

/** A part of a path that the trace could not check. The codes appear in the API and must not change. */
export type Unchecked =
  /** The packet leaves through an interface of a host, or through a port that has no container. */
  | { readonly code: 'external'; readonly host: string; readonly interface: string }
  | { readonly code: 'behind-port'; readonly port: string }
  | { readonly code: 'firewall'; readonly reason: string }
  | { readonly code: 'other-host'; readonly host: string }
  | { readonly code: 'other-driver'; readonly network: string }
  | { readonly code: 'container-interface'; readonly port: string; readonly interface: string }
  | { readonly code: 'container-routes' | 'other-receiver'; readonly port: string }
  | { readonly code: 'unresolved'; readonly address: string }
  /** The addresses of a DNS name are unknown, or only another host knows the lookups of the container at `port`. */
  | { readonly code: 'name-unresolved'; readonly name: string; readonly otherwise?: DenyReason }
  | { readonly code: 'remote-lookups'; readonly port: string }

/** The failure of a connection. */
export type PathFailure =
  | { readonly code: 'request-denied' | 'reply-denied'; readonly cause: DenyReason }
  | {
      readonly code: 'tunnel-down'
      readonly host: string
      /** Its kernel does not respond either. */
      readonly isHostDown?: boolean
      readonly remedy?: string
    }

/** One path of a connection. A load balancer gives a connection one path for each member. */
export interface Path {
  readonly legs: readonly Leg[]
  readonly unchecked: readonly Unchecked[]
  readonly failure?: PathFailure | undefined
  /** The port at which the request is delivered. */
  readonly receiver?: string | undefined
}

/** A path that has not started yet. */
export const emptyPath: Path = { legs: [], unchecked: [] }

/** The ephemeral source port of a traced client. */
export const clientPort = 32_768

/** Returns the path with a request that is denied at its end. */
export function denied(path: Path, cause: DenyReason): Path {
  return { ...path, failure: { code: 'request-denied', cause } }
}

/** Returns the path with another part that was not checked. */
export function withUnchecked(path: Path, part: Unchecked): Path {
  return { ...path, unchecked: [...path.unchecked, part] }
}
