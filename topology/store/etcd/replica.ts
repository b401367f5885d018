/**
 * The on-disk replica that lets a host start while etcd is unreachable. It is only a copy: a damaged replica
 * is discarded, and a failing disk blocks nothing. It is rewritten from memory when the disk recovers.
 *
 * A replica on an unwritable disk is read at the start only if it has missed no change. An outdated one could undo a
 * restriction, and would lack running containers. A file beside the temporary copy marks that state.
 */

import { existsSync, rmSync, writeFileSync } from 'node:fs'
import { rename, rm } from 'node:fs/promises'
import { formatProblem, type Problem } from '../../../problems/index.ts'
import { errorMessage, hasCode } from '../../../values/error.ts'
import { StoreError } from '../../error.ts'
import { isEphemeral } from '../../schema/host.ts'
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

/** Timing and bounds of the replica's writes. */
export const limits = {
  /** Changes are batched for this long, which keeps disk writes off the commit path. */
  batchMs: 50,
  /** The same for the containers of other hosts, which are most of the commits in a large cluster. */
  foreignMs: 2_000,
  /** The maximum number of queued changes. Beyond it, they are dropped and the replica is rewritten later. */
  waiting: 1_000_000,
  /** The interval between attempts to rewrite the replica after a failure. */
  recoverMs: 2_000,
} as const

/** The store's revision and the corresponding position in etcd's history. */
interface Position {
  readonly revision: Revision
  readonly origin: Origin | undefined
}

/** Writes the store's changes to the replica in the background. */
export class ReplicaFile {
  readonly #level: LevelReplica | undefined
  /** The store's objects, which include the queued changes. */
  readonly #objects: Objects
  #last: Position | undefined
  /** The changes that have not been written yet. */
  #waiting: Written[] = []
  #isDue = false
  /** Whether the queued changes include one that must not wait for `foreignMs`. */
  #isUrgent = false
  /** A write has failed, so the replica needs a full rewrite. */
  #isBehind = false
  #writing: Promise<void> | undefined
  #timer: NodeJS.Timeout | undefined
  #isClosed = false
  /** Whether the disk may lack a change of an object that is not ephemeral. */
  #isOutdated = false
  readonly #outdatedMark: string | undefined
  /** The reason why the replica cannot be written, if any. */
  problem: Problem | undefined

  constructor(level?: LevelReplica, objects = new Objects(), outdatedMark?: string) {
    this.#outdatedMark = outdatedMark
    this.#level = level
    this.#objects = objects
  }

  /** Queues changes, which are written in order shortly afterwards. Callers do not wait. */
  write(
    revision: Revision,
    changes: readonly Written[],
    origin: Origin | undefined,
    isForeign = false,
  ): void {
    if (this.#level === undefined) return
    this.#last = { revision: Math.max(revision, 1), origin }
    this.#isDue = true
    if (!this.#isOutdated && changes.some(({ kind }) => !isEphemeral(kind))) {
      this.#isOutdated = true
      if (this.problem !== undefined) this.#updateMark()
    }
    if (!this.#isBehind) for (const change of changes) this.#waiting.push(change)
    if (this.#waiting.length > limits.waiting) this.fail('the disk is too slow')
    if (!isForeign && !this.#isUrgent && !this.#isBehind) {
      this.#isUrgent = true
      clearTimeout(this.#timer)
      this.#timer = undefined
    }
    this.#scheduleFlush()
  }

  /** Reports a write failure, and schedules a full rewrite for when the disk recovers. */
  fail(why: string): void {
    const isNew = this.problem === undefined
    this.problem = { code: 'replica-write-failed', reason: why }
    if (isNew) console.error(`midonet: ${formatProblem(this.problem)}`)
    this.#isBehind = true
    this.#isDue = true
    this.#waiting = []
    if (this.#isOutdated) this.#updateMark()
    this.#scheduleFlush()
  }

  async close(): Promise<void> {
    this.#isClosed = true
    await this.#writing
    await this.#flush()
    await this.#level
      ?.close()
      .catch((error) => console.error(`midonet: cannot close the replica: ${errorMessage(error)}`))
  }

  #scheduleFlush(): void {
    if (this.#isClosed || this.#writing !== undefined || this.#timer !== undefined) return
    const ms = this.#isBehind
      ? limits.recoverMs
      : this.#isUrgent
        ? limits.batchMs
        : limits.foreignMs
    this.#timer = setTimeout(() => {
      this.#writing = this.#flush().then(() => {
        this.#writing = undefined
        if (this.#isDue) this.#scheduleFlush()
      })
    }, ms)
  }

  async #flush(): Promise<void> {
    clearTimeout(this.#timer)
    this.#timer = undefined
    const level = this.#level
    const last = this.#last
    if (!this.#isDue || level === undefined || last === undefined) return
    this.#isDue = false
    this.#isUrgent = false
    try {
      if (this.#isBehind) await level.rewrite(() => this.#fullState(last))
      else await level.write(last.revision, this.#take(), JSON.stringify(last.origin))
      if (this.problem !== undefined && !this.#isBehind) {
        this.problem = undefined
        console.error('midonet: the replica on disk is writable again')
      }
      if (!this.#isDue) this.#isOutdated = false
      if (!this.#isOutdated) this.#updateMark()
    } catch (error) {
      this.fail(errorMessage(error))
    }
  }

  #updateMark(): void {
    const mark = this.#outdatedMark
    if (mark === undefined || existsSync(mark) === this.#isOutdated) return
    try {
      if (this.#isOutdated) writeFileSync(mark, '')
      else rmSync(mark)
    } catch (error) {
      console.error(`midonet: cannot record the state of the replica: ${errorMessage(error)}`)
    }
  }

  #take(): readonly Written[] {
    const changes = this.#waiting
    this.#waiting = []
    return changes
  }

  /** Returns the current state for a full rewrite. Later changes are queued behind it. */
  #fullState(failed: Position): State {
    const { revision, origin } = this.#last ?? failed
    this.#isBehind = false
    this.#isDue = false
    this.#waiting = []
    return { revision, objects: this.#objects, origin: JSON.stringify(origin) }
  }
}

/** An opened replica and its content. */
export interface OpenedReplica {
  readonly file: ReplicaFile
  readonly snapshot: Snapshot
  readonly origin: Origin | undefined
}

/** Returns whether an error of LevelDB or the system indicates an unwritable disk rather than a damaged replica. */
function isUnwritable(error: unknown): boolean {
  const texts = /no space|quota|read-only|permission denied|ENOSPC|EDQUOT|EROFS|EACCES/i
  return texts.test(errorMessage(error))
}

/** Opens the replica in `dir`. A damaged replica is renamed and replaced with an empty one. */
export async function openReplicaFile(dir?: string, copyDir?: string): Promise<OpenedReplica> {
  if (dir === undefined) return opened(undefined)
  const outdatedMark = copyDir && `${copyDir}.outdated`
  const isOutdated = outdatedMark !== undefined && existsSync(outdatedMark)
  const level = await openOrReplace(dir, isOutdated ? undefined : copyDir).catch((error) => {
    if (!isUnwritable(error)) throw error
    return unopenedReplica(dir, error)
  })
  return opened(level, outdatedMark)
}

async function openOrReplace(dir: string, copyDir: string | undefined): Promise<LevelReplica> {
  try {
    const level = await openLevelReplica(dir, copyDir)
    if (parseOrigin(level.origin) !== undefined || level.snapshot.objects.count === 0) return level
    await level.close()
    throw new StoreError('CORRUPT', `${dir} is not a valid etcd replica`)
  } catch (error) {
    if (hasCode(error, 'LOCKED') || isUnwritable(error)) throw error
    const backup = `${dir}.damaged`
    await rm(backup, { recursive: true, force: true })
    await rename(dir, backup)
    console.error(
      `midonet: ${errorMessage(error)}; moved to ${backup}, and the replica will be rebuilt from etcd`,
    )
    return openLevelReplica(dir)
  }
}

function opened(level: LevelReplica | undefined, outdatedMark?: string): OpenedReplica {
  const origin = parseOrigin(level?.origin)
  const snapshot = level?.snapshot ?? { revision: 0, objects: new Objects() }
  const file = new ReplicaFile(level, snapshot.objects, outdatedMark)
  if (level?.failure !== undefined) file.fail(errorMessage(level.failure))
  // The rewrite must not wait for a change in etcd.
  if (level?.failure !== undefined && origin !== undefined)
    file.write(snapshot.revision, [], origin)
  return { file, snapshot, origin }
}

function parseOrigin(text = ''): Origin | undefined {
  const pattern = /^\{"cluster":"([0-9a-f]*)","revision":(\d+)(?:,"guards":"([0-9a-f]+)")?\}$/
  const [, cluster = '', revision, guards] = text.match(pattern) ?? []
  if (revision === undefined) return undefined
  return { cluster, revision: Number(revision), ...(guards !== undefined && { guards }) }
}
