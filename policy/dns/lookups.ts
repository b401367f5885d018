/** The DNS proxy as the diagnostics see it. */
import type { Source } from '../../runtime/trigger.ts'

/** A name that a container has resolved, and one address of the answer. */
export interface ResolvedName {
  /** The name that the container asked for, in lower case and without a trailing dot. */
  readonly name: string
  readonly address: string
  /** Unix time in milliseconds. An address with an open connection is kept beyond it. */
  readonly expiresMs: number
}

/** A query that the proxy has judged. */
export interface JudgedQuery {
  readonly endpoint: string
  readonly name: string
  /** `observed` means that the egress list lacks the name, but is in observe mode. */
  readonly verdict: 'allowed' | 'denied' | 'observed'
  /** Set for a lookup that needs no DNS entry: a reverse lookup, its confirmation, or the lookup of a `sibling`. */
  readonly isIncidental?: boolean
  /** The name of the container that the query means, and that Docker has not resolved. See siblings.ts. */
  readonly sibling?: string
}

/** Read access to the lookups of this host's containers. */
export interface Lookups {
  /** Returns the names that an endpoint has resolved to an address, the most recent first. */
  namesOf(endpoint: string, address: string): readonly string[]
  /** Returns the names of an address that was allowed for an endpoint until it expired. */
  expiredNamesOf(endpoint: string, address: string): readonly string[]
  /** Returns the addresses that are stored for an endpoint. */
  resolvedBy(endpoint: string): readonly ResolvedName[]
  readonly queries: Source<JudgedQuery>
}
