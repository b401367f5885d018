/**
 * The on-disk replica that lets a host start while etcd is unreachable. It is only a copy: a damaged replica
 * is discarded, and a failing disk blocks nothing. It is rewritten from memory when the disk recovers.
 */

import { rename, rm } from 'node:fs/promises'
import debug from 'debug'
import { errorMessage } from '../../../text/error.ts'
import { formatProblem, type Problem } from '../../../text/problem/index.ts'
import { StoreError } from '../../error.ts'
import {
  type LevelReplica,
  openLevelReplica,
  type State,
  unopenedReplica,
  type Written,
} from '../leveldb.ts'
import { Objects } from '../objects.ts'
import type { Snapshot } from '../replica.ts'
import type { Revision } from '../store.ts'
import type { Origin } from './history.ts'

const log = debug('midonet:etcd')

export const limits = {
  /** What comes in this time goes to the disk in one write, out of the way of who waits for a change. */
  gatherMs: 50,
  /** Changes that may wait for the disk; beyond it they are dropped, and all is written later. */
  waiting: 1_000_000,
  /** Between attempts to write all, after a failure. */
  recoverMs: 2_000,
} as const

/** Where the objects are: whole revisions of etcd, of which `origin` is the last. */
interface Place {
  readonly revision: Revision
  readonly origin: Origin | undefined
}

export class ReplicaFile {
  readonly #level: LevelReplica | undefined
  /** The store's own, which are ahead of the disk by what waits. */
  readonly #objects: Objects
  #last: Place | undefined
  /** What is not yet handed to the disk. */
  #waiting: Written[] = []
  #isDue = false
  /** The disk has failed: it is to get all, whatever has changed. */
  #isBehind = false
  #writing: Promise<void> | undefined
  #timer: NodeJS.Timeout | undefined
  #isClosed = false
  /** Why nothing is kept on disk; undefined while it is. */
  problem: Problem | undefined

  constructor(level?: LevelReplica, objects = new Objects()) {
    this.#level = level
    this.#objects = objects
  }

  /** Queues changes, which are written in order shortly afterwards. Callers do not wait. */
  write(revision: Revision, changes: readonly Written[], origin: Origin | undefined): void {
    if (this.#level === undefined) return
    this.#last = { revision: Math.max(revision, 1), origin }
    this.#isDue = true
    if (!this.#isBehind) for (const change of changes) this.#waiting.push(change)
    if (this.#waiting.length > limits.waiting) this.fail('the disk is too slow')
    this.#gather()
  }

  /** Reports a write failure, and schedules a full rewrite for when the disk recovers. */
  fail(why: string): void {
    const isNew = this.problem === undefined
    this.problem = { code: 'replica-write-failed', reason: why }
    if (isNew) console.error(`midonet: ${formatProblem(this.problem)}`)
    this.#isBehind = true
    this.#isDue = true
    this.#waiting = []
    this.#gather()
  }

  async close(): Promise<void> {
    this.#isClosed = true
    await this.#writing
    await this.#flush()
    await this.#level?.close().catch((error) => log('closing the replica: %O', error))
  }

  #gather(): void {
    if (this.#isClosed || this.#writing !== undefined || this.#timer !== undefined) return
    const ms = this.#isBehind ? limits.recoverMs : limits.gatherMs
    this.#timer = setTimeout(() => {
      this.#writing = this.#flush().then(() => {
        this.#writing = undefined
        if (this.#isDue) this.#gather()
      })
    }, ms)
  }

  async #flush(): Promise<void> {
    clearTimeout(this.#timer)
    this.#timer = undefined
    const [level, last] = [this.#level, this.#last]
    if (!this.#isDue || level === undefined || last === undefined) return
    this.#isDue = false
    try {
      if (this.#isBehind) await level.mend(() => this.#all(last))
      else await level.write(last.revision, this.#take(), JSON.stringify(last.origin))
      if (this.problem !== undefined && !this.#isBehind) {
        this.problem = undefined
        console.error('midonet: the replica on disk is writable again')
      }
    } catch (error) {
      this.fail(errorMessage(error))
    }
  }

  #take(): readonly Written[] {
    const changes = this.#waiting
    this.#waiting = []
    return changes
  }

  /** All there is now; what changes from here on is written after it. */
  #all(failed: Place): State {
    const { revision, origin } = this.#last ?? failed
    this.#isBehind = false
    this.#isDue = false
    this.#waiting = []
    return { revision, objects: this.#objects, origin: JSON.stringify(origin) }
  }
}

/** What was found on disk. */
export interface Found {
  readonly file: ReplicaFile
  readonly snapshot: Snapshot
  readonly origin: Origin | undefined
}

/** Why a disk takes nothing, in the words of LevelDB and the system: the replica may be well. */
const unwritable = /no space|quota|read-only|permission denied|ENOSPC|EDQUOT|EROFS|EACCES/i

/** Opens the replica in `dir`, or begins an empty one when it is damaged. */
export async function openReplicaFile(dir: string | undefined): Promise<Found> {
  if (dir === undefined) return found(undefined)
  try {
    const level = await openLevelReplica(dir)
    const origin = parseOrigin(level.origin)
    if (origin !== undefined || level.snapshot.objects.count === 0) return found(level, origin)
    await level.close()
    throw new StoreError('CORRUPT', `${dir} is not a valid etcd replica`)
  } catch (error) {
    if (error instanceof StoreError && error.code === 'LOCKED') throw error
    const reason = errorMessage(error)
    if (unwritable.test(reason)) return unopened(dir, reason)
    const backup = `${dir}.damaged`
    console.error(
      `midonet: ${reason}; moved to ${backup}, and the replica will be rebuilt from etcd`,
    )
    await rm(backup, { recursive: true, force: true })
    await rename(dir, backup)
    return found(await openLevelReplica(dir))
  }
}

function found(level: LevelReplica | undefined, origin?: Origin): Found {
  const snapshot = level?.snapshot ?? { revision: 0, objects: new Objects() }
  return { file: new ReplicaFile(level, snapshot.objects), snapshot, origin }
}

function unopened(dir: string, reason: string): Found {
  const one = found(unopenedReplica(dir))
  one.file.fail(reason)
  return one
}

function parseOrigin(text = ''): Origin | undefined {
  const pattern = /^\{"cluster":"([0-9a-f]*)","revision":(\d+)(?:,"guards":"([0-9a-f]+)")?\}$/
  const [, cluster = '', revision, guards] = text.match(pattern) ?? []
  if (revision === undefined) return undefined
  return { cluster, revision: Number(revision), ...(guards !== undefined && { guards }) }
}
