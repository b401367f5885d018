/** Selection of the store engine from the `store` setting. */
import { StoreError } from '../error.ts'
import type { EtcdSettings } from './etcd/open.ts'
import { openLevelDbStore } from './leveldb.ts'
import { openMemoryStore } from './memory.ts'
import type { Store } from './store.ts'

/** Opens the store that `url` names: `leveldb:<folder>`, `etcd://…` or `memory:`. */
export async function openStore(url: string, options: EtcdSettings = {}): Promise<Store> {
  const scheme = url.match(/^[a-z]+:/)?.[0]
  switch (scheme) {
    case 'leveldb:': {
      const dir = url.slice(scheme.length)
      if (dir !== '') return openLevelDbStore(dir, options.copyDir)
      throw new StoreError('UNSUPPORTED', `${url}: specify the folder, as in leveldb:<folder>`)
    }
    case 'memory:':
      return openMemoryStore()
    case 'etcd:': {
      // gRPC and protobufjs are slow to load, and a single-host agent does not need them.
      const { openEtcdStore } = await import('./etcd/open.js')
      return openEtcdStore(url, options)
    }
    default:
      throw new StoreError(
        'UNSUPPORTED',
        `${url}: the store must be leveldb:<folder>, etcd://<host>:<port>,… or memory:`,
      )
  }
}
