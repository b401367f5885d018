/** The state and helpers that the network and IPAM drivers share. */

import type { Links } from '../datapath/link.ts'
import type { DockerName, Network } from '../topology/model.ts'
import type { Revision, Store } from '../topology/store/store.ts'
import { within } from './error.ts'
import type { HostPorts } from './host-ports.ts'
import type { PendingDeletions } from './pending-deletion.ts'

/** The state that every driver call receives. */
export interface DriverContext {
  readonly store: Store
  readonly links: Links
  readonly host: string
  readonly settled: (revision: Revision) => Promise<void>
  readonly recent: Recent
  /** The objects that are pending deletion. A new use takes precedence over them. */
  readonly pending: PendingDeletions
  /** Serializes the calls for each network or endpoint. */
  readonly locks: KeyedMutex
  /** The host ports that are reserved for published container ports. */
  readonly ports: HostPorts
  /** Called before the first process of a container on the network starts. */
  readonly prepareNames?: (network: Network) => void
  /** Returns the container names that the policies around a network need and the store lacks. Never rejects. */
  readonly findNames?: (network: Network) => Promise<readonly DockerName[]>
  /** Returns whether the container of a new endpoint may have the security group label. Never rejects. */
  readonly expectsLabel?: () => Promise<boolean>
  /** Returns whether Docker has yet to answer this agent for the first time, as at boot. */
  readonly isDockerStarting?: () => boolean
  /** Records a repair. */
  readonly report: (what: string) => void
  /** Logs a failure that the current call cannot return to Docker. */
  readonly warn: (what: string) => void
}

/** Timeouts of driver calls. */
export const limits = {
  /** A call is rolled back if the datapath and the gateway have not applied its change within this time. */
  settleMs: 12_000,
  /** How long a write waits for the call that Docker is known to send next, so that both share a commit. */
  nextCallMs: 2_000,
} as const

/** A handler for a driver call. `body` is undefined if the request had no body. */
export type Call = (context: DriverContext, body: unknown) => Promise<object> | object

/**
 * The ids that driver calls have touched recently. Docker may still be in the middle of an operation on these
 * objects, so the reconciler skips them.
 */
export class Recent {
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

/** A mutex for each key. Tasks with the same key run in arrival order. */
export class KeyedMutex {
  readonly #last = new Map<string, Promise<unknown>>()

  async take<T>(key: string, work: () => Promise<T>): Promise<T> {
    const before = this.#last.get(key) ?? Promise.resolve()
    const current = before.then(work, work)
    this.#last.set(key, current)
    try {
      return await current
    } finally {
      if (this.#last.get(key) === current) this.#last.delete(key)
    }
  }
}

/** Waits until the datapath and the host have applied a revision. @throws DriverError code `TIMEOUT` */
export function settle(
  { settled }: DriverContext,
  revision: Revision,
  ms: number = limits.settleMs,
): Promise<void> {
  const timeoutMessage =
    'midonet: the forwarder did not apply the change in time; see midonet status'
  return within(ms, timeoutMessage, settled(revision))
}
