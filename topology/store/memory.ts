/** The in-memory store engine, for tests and trials. Its content is lost when the process exits. */
import { Objects } from './objects.ts'
import { ReplicaStore } from './replica.ts'
import type { Store } from './store.ts'

/** Opens an empty in-memory store. */
export async function openMemoryStore(): Promise<Store> {
  const journal = { write: async () => {}, rewrite: async () => {}, close: async () => {} }
  return new ReplicaStore(journal, { revision: 0, objects: new Objects() })
}
