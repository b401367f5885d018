/** The state and helpers that the network and IPAM drivers share. */

import type { Links } from '../datapath/link.ts'
import type { KeyedMutex } from '../runtime/mutex.ts'
import type { Endpoint, PortMapping, Vip } from '../topology/model.ts'
import type { Revision, Store } from '../topology/store/store.ts'
import { within } from './error.ts'
import type { HostPorts } from './host-ports.ts'
import type { PendingDeletions } from './pending-deletion.ts'

/** The state that the driver's calls and its background work share. */
export interface DriverState {
  readonly store: Store
  readonly links: Links
  readonly host: string
  /** The host's default egress list, as written. */
  readonly defaultEgress?: readonly string[] | undefined
  readonly settled: (revision: Revision) => Promise<void>
  readonly recent: RecentCalls
  /** The ids of the addresses whose release another host may not have applied yet. */
  readonly released: RecentCalls
  /** The objects that are pending deletion. A new use takes precedence over them. */
  readonly pending: PendingDeletions
  /** Serializes the calls for each network or endpoint. */
  readonly locks: KeyedMutex
  /** The host ports that are reserved for published container ports. */
  readonly ports: HostPorts
  /** The host ports of VIPs (vip-ports.ts). */
  readonly vipPorts: {
    holderOf(mapping: PortMapping): string | undefined
    ownerOf(protocol: Vip['protocol'], hostPort: number): Promise<string | undefined>
  }
  /** The exposed ports by endpoint id (plugin/port-info.ts). */
  readonly exposedPorts: Map<string, readonly object[]>
  /** Records a repair. */
  readonly report: (what: string) => void
  /** Logs a failure that the current call cannot return to Docker. */
  readonly warn: (what: string) => void
}

/** The state that the calls of Docker and CNI receive. */
export interface DriverContext extends DriverState {
  /** Returns whether Docker has yet to respond after its own start or that of this agent. */
  readonly isDockerStarting: () => boolean
  /** Returns whether an endpoint's link is still attached, although Docker has removed its container's sandbox. */
  readonly hasRemovedSandbox: (endpoint: Endpoint) => boolean
}

/** Timeouts of driver calls. */
export const limits = {
  /** A call is rolled back if the datapath and the gateway have not applied its change within this time. */
  settleMs: 12_000,
  /** How long a write waits for the call that Docker is known to send next, so that both share a commit. */
  nextCallMs: 2_000,
} as const

/**
 * The ids that driver calls have touched recently. Docker may still be in the middle of an operation on these
 * objects, so the reconciler skips them.
 */
export class RecentCalls {
  readonly #touched = new Map<string, number>()
  readonly #now: () => number
  readonly #graceMs: number

  constructor(now: () => number, graceMs = 20_000) {
    this.#now = now
    this.#graceMs = graceMs
  }

  touch(id: string): void {
    const now = this.#now()
    this.#touched.delete(id)
    this.#touched.set(id, now)
    // The map is ordered oldest first. Dropping expired entries limits it to a few seconds of calls.
    for (const [old, at] of this.#touched) {
      if (now - at < this.#graceMs) break
      this.#touched.delete(old)
    }
  }

  has(id: string): boolean {
    const at = this.#touched.get(id)
    return at !== undefined && this.#now() - at < this.#graceMs
  }
}

/** The message for a revision that was not applied in time. */
export const unsettledMessage =
  "the datapath or the host's firewall did not apply the change in time; see midonet status"

/** Waits until the datapath and the host have applied a revision. @throws DriverError code `TIMEOUT` */
export function settle(
  { settled }: DriverContext,
  revision: Revision,
  ms: number = limits.settleMs,
): Promise<void> {
  return within(ms, `midonet: ${unsettledMessage}`, settled(revision))
}
