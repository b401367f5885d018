/**
 * A host's position in etcd's history, and detection of a changed history.
 *
 * After a restore from a snapshot, etcd keeps its cluster id and reuses revisions for different changes. Each
 * transaction writes a random id to a guard key (the head or a per-host key), so the guard values at a
 * revision identify the history up to it.
 */

import { StoreError } from '../../error.ts'
import { Digest } from '../digest.ts'
import type { EtcdCalls } from './client.ts'

/** Changed by every transaction on what is durable. */
export const headKey = '/midonet/head'
/** Hosts' own keys lie from here up to `writersEnd`; each changes with the host's facts. */
const writersStart = '/midonet/writer/'
const writersEnd = '/midonet/writer0'

/** A revision of one history of one cluster. */
export interface Origin {
  readonly cluster: string
  readonly revision: number
  /** A digest of the guards at that revision; earlier versions wrote none. */
  readonly guards?: string | undefined
}

/** The key that guards the facts of a host, whichever agent of it writes. */
export function writerKey(host: string): string {
  return `${writersStart}${host}`
}

interface Pair {
  readonly key: string
  /** Undefined when the key was deleted. */
  readonly value: string | undefined
}

/** The guards as of the last revision that was seen. */
export class Guards {
  #digest = new Digest()

  /** Resets the guards from a snapshot. */
  replace(entries: readonly Pair[]): string {
    this.#digest = new Digest()
    return this.follow(entries)
  }

  /** Takes a revision's changes, and returns the digest after it. */
  follow(changes: readonly Pair[]): string {
    for (const { key, value } of changes)
      if (key === headKey || key.startsWith(writersStart)) this.#digest.set(key, value)
    return this.#digest.text
  }

  /**
   * Returns whether etcd's history still contains `origin`, and resumes from it if so. A compacted revision
   * cannot be verified.
   */
  async isOf(client: Pick<EtcdCalls, 'range'>, origin: Origin): Promise<boolean> {
    if (origin.guards === undefined) return false
    const { revision } = origin
    try {
      const [head, writers] = await Promise.all([
        client.range({ key: headKey, revision }),
        client.range({ key: writersStart, end: writersEnd, revision }),
      ])
      return this.replace([...head.entries, ...writers.entries]) === origin.guards
    } catch (error) {
      if (error instanceof StoreError && error.code === 'COMPACTED') return false
      throw error
    }
  }
}
