/** The complete lists of address groups, which agents of an earlier version need (topology/address-group.ts). */
import { idle } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent } from '../../runtime/trigger.ts'
import { completeFirstList, mustCompleteLists } from '../../topology/address-group.ts'
import { isStoreOutage } from '../../topology/error.ts'
import type { ChangeBatch, Store } from '../../topology/store/store.ts'

const limits = { retryMs: 1_000 } as const

const relevantKinds: ReadonlySet<string> = new Set(['hostAlive', 'hostFormat', 'groupedAddress'])

/** Keeps the lists complete while an agent is running that reads only lists. */
export function serveEarlierAgents(scope: Scope, store: Store, hostId: string): void {
  const isNeeded = () => !scope.signal.aborted && mustCompleteLists(store, hostId)
  const isRelevant = ({ changes }: ChangeBatch) =>
    changes.some(({ kind }) => relevantKinds.has(kind)) && isNeeded()
  scope.loop({
    name: 'address-group-lists',
    triggers: [onEvent(store, isRelevant)],
    // The earlier agent filters by an outdated list until the pass has ended.
    hasCooldown: false,
    retry: { firstMs: limits.retryMs, mostMs: limits.retryMs },
    async pass() {
      try {
        while (isNeeded()) await store.transact(completeFirstList)
        return idle
      } catch (error) {
        if (isStoreOutage(store, error)) return limits.retryMs
        throw error
      }
    },
  })
}
