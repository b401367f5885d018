/**
 * A host's position in etcd's history, and detection of a changed history.
 *
 * After a restore from a snapshot, etcd keeps its cluster id and reuses revisions for different changes. Each
 * transaction writes a random id to a guard key (the head or a per-host key), so the guard values at a
 * revision identify the history up to it.
 */

import { hash } from 'node:crypto'
import { StoreError } from '../../error.ts'
import { formatRead } from '../../host-format.ts'
import { kinds } from '../../model.ts'
import { Digest } from '../digest.ts'
import type { EtcdCalls } from './client.ts'

/** The guard key that every transaction on durable objects writes. */
export const headKey = '/midonet/head'
/** The range of the per-host guard keys, which transactions on ephemeral objects write. */
const writersStart = '/midonet/writer/'
const writersEnd = '/midonet/writer0'

/**
 * The end of each digest, which identifies the objects that this version can read. The replica of another version may
 * lack objects that its agent has ignored, so a watch must not resume from it.
 */
const modelMark = hash('sha256', `${formatRead} ${kinds.join()}`).slice(0, 8)

/** Whether etcd's history still contains a revision. It is unknown if etcd has compacted that revision. */
export type History = 'same' | 'changed' | 'unknown'

/** A revision in a specific history of a cluster. */
export interface Origin {
  readonly cluster: string
  readonly revision: number
  /** The digest of the guard keys at that revision. Without it, a watch does not resume. */
  readonly guards?: string | undefined
}

/** Returns the guard key for a host's ephemeral objects. It is the same after an agent restart. */
export function writerKey(host: string): string {
  return `${writersStart}${host}`
}

interface Pair {
  readonly key: string
  /** Undefined when the key was deleted. */
  readonly value: string | undefined
}

/** The digest of the guard keys at the last applied revision. */
export class Guards {
  #digest = new Digest()
  readonly #values = new Map<string, string>()

  /** Resets the guards from a snapshot. */
  replace(entries: readonly Pair[]): string {
    this.#digest = new Digest()
    this.#values.clear()
    return this.follow(entries)
  }

  /** Applies the changes of a revision, and returns the new digest. */
  follow(changes: readonly Pair[]): string {
    for (const { key, value } of changes) {
      if (key !== headKey && !key.startsWith(writersStart)) continue
      this.#digest.change(key, this.#values.get(key), value)
      if (value === undefined) this.#values.delete(key)
      else this.#values.set(key, value)
    }
    return `${this.#digest.text}${modelMark}`
  }

  /** Compares etcd's history with `origin`. If it is the same, the guards resume from there. */
  async compare(client: Pick<EtcdCalls, 'range'>, origin: Origin): Promise<History> {
    if (origin.guards === undefined) return 'unknown'
    const { revision } = origin
    try {
      const [head, writers] = await Promise.all([
        client.range({ key: headKey, revision }),
        client.range({ key: writersStart, end: writersEnd, revision }),
      ])
      if (this.replace([...head.entries, ...writers.entries]) === origin.guards) return 'same'
      return origin.guards.startsWith(this.#digest.text) ? 'unknown' : 'changed'
    } catch (error) {
      if (error instanceof StoreError && error.code === 'COMPACTED') return 'unknown'
      throw error
    }
  }
}
