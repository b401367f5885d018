/**
 * Waiting for a restart of etcd. The voters restart it a few seconds after a host has left, which is when an operator
 * types the next command, and a cluster with one voter has no store meanwhile. A long outage fails at once.
 */
import { waitForStore } from '../topology/store/outage.ts'
import type { Store } from '../topology/store/store.ts'
import { hasCode } from '../values/error.ts'

const limits = {
  /** The time since the start of an outage for which a command waits. The CLI waits 30 s for a response. */
  waitMs: 17_000,
  /** etcd can stop between the wait and the command. */
  attempts: 2,
} as const

/** Runs a command, which must be safe to repeat, as soon as etcd responds. */
export async function whenStoreResponds<Result>(
  store: Store,
  command: () => Promise<Result>,
): Promise<Result> {
  for (let attempt = 1; ; attempt++) {
    // The command runs in any case, because it can say better than the store what the operator should do.
    const responds = await waitForStore(store, limits.waitMs)
    try {
      return await command()
    } catch (error) {
      // A host without a vote gets `TIMEOUT` from the voters that it asks.
      const isOutage = hasCode(error, 'UNREACHABLE', 'TIMEOUT')
      if (!isOutage || !responds || attempt === limits.attempts) throw error
    }
  }
}
