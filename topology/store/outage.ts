/** Waiting for the end of a short outage of the store, such as a restart of the only voter's etcd. */
import { StoreError } from '../error.ts'
import type { Store } from './store.ts'

/** Returns whether the store responds. `waitMs` counts from the start of the outage, so a long one causes no wait. */
export async function waitForStore(store: Pick<Store, 'check'>, waitMs: number): Promise<boolean> {
  try {
    await store.check(() => {}, { waitMs })
    return true
  } catch (error) {
    if (error instanceof StoreError) return false
    throw error
  }
}
