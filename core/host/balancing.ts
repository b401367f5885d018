/** The field `balances` of this host's record, by which other hosts know its datapath while the agent is down. */
import { idle } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onStore } from '../../runtime/trigger.ts'
import { isStoreOutage } from '../../topology/error.ts'
import type { Host } from '../../topology/model.ts'
import type { Reader, Store } from '../../topology/store/store.ts'

const limits = { retryMs: 1_000 } as const

/** Returns this host's record if it must change. */
function changedRecord(reader: Reader, id: string, balances: boolean): Host | undefined {
  const record = reader.get('host', id)
  return record === undefined || record.balances === balances ? undefined : { ...record, balances }
}

/** Keeps the field up to date. `balances` returns undefined until the datapath is open. */
export function announceBalancing(
  scope: Scope,
  store: Store,
  hostId: string,
  balances: () => boolean | undefined,
): void {
  scope.loop({
    name: 'host-balancing',
    triggers: [onStore(store, ({ kind, id }) => kind === 'host' && id === hostId)],
    retry: { firstMs: limits.retryMs, mostMs: limits.retryMs },
    async pass() {
      const value = balances()
      if (value === undefined) return limits.retryMs
      if (changedRecord(store, hostId, value) === undefined) return idle
      try {
        await store.transact((draft) => {
          const record = changedRecord(draft, hostId, value)
          if (record !== undefined) draft.put('host', record)
        })
        return idle
      } catch (error) {
        if (isStoreOutage(store, error)) return limits.retryMs
        throw error
      }
    },
  })
}
