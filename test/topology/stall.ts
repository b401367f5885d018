/** The expiry of leases after a stall of etcd, for stores that have no leases. */
import type { Draft, Store } from '../../topology/store/store.ts'

/** Returns a function that commits as a stalled etcd does. Only later watches see the difference. */
export function withStalls(store: Store): (work: (draft: Draft) => void) => Promise<void> {
  let isExpiryAfterStall: true | undefined
  const watch = store.watch.bind(store)
  store.watch = (listener) =>
    watch((batch) => listener(isExpiryAfterStall ? { ...batch, isExpiryAfterStall } : batch))
  return async (work) => {
    isExpiryAfterStall = true
    await store.transact(work)
    isExpiryAfterStall = undefined
  }
}
