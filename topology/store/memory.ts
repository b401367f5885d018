/** The in-memory store engine, for tests and trials. Its content is lost when the process exits. */
import { Objects } from './objects.ts'
import { ReplicaStore } from './replica.ts'
import type { Store } from './store.ts'

/** An empty store in memory. */
export async function openMemoryStore(): Promise<Store> {
  const journal = { write: async () => {}, mend: async () => {}, close: async () => {} }
  return new ReplicaStore(journal, { revision: 0, objects: new Objects() })
}
