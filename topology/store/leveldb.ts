/**
 * The embedded store engine: LevelDB in a directory on one host.
 *
 *   /midonet/v1/<kind>/<id>   one object as JSON
 *   /midonet/meta/format      the format of the objects (format.ts)
 *   /midonet/meta/revision    the last commit
 *   /midonet/meta/digest      a digest of all objects, because LevelDB silently skips damaged log records
 *   file midonet.data         marks a used store, because LevelDB treats a damaged log as empty
 *
 * Each write is one synchronous batch that includes the metadata, so a crash leaves only complete
 * transactions. After a failed write the disk's content is unknown, so it is rewritten from memory as soon as
 * possible.
 *
 * LevelDB writes when it opens. On a full or read-only disk, the objects are therefore read from a temporary copy,
 * and the store starts as it would continue after a failed write.
 */

import { existsSync } from 'node:fs'
import { cp, mkdir, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { ClassicLevel } from 'classic-level'
import { storeMigration } from '../../migrations/store.ts'
import { errorMessage, hasCode } from '../../values/error.ts'
import { fieldsOf } from '../../values/fields.ts'
import { StoreError } from '../error.ts'
import { type Kind, kinds } from '../model.ts'
import { parseObject } from '../parse.ts'
import { isEphemeral } from '../schema/host.ts'
import { Digest } from './digest.ts'
import { rejectNewer, storeFormat } from './format.ts'
import { Objects } from './objects.ts'
import { type Journal, ReplicaStore, type Snapshot } from './replica.ts'
import type { Change, Revision, Store } from './store.ts'

/** The prefix of all object keys, in LevelDB and in etcd. */
export const objectPrefix = '/midonet/v1/'
const formatKey = '/midonet/meta/format'
const revisionKey = '/midonet/meta/revision'
const digestKey = '/midonet/meta/digest'
/** In a replica, the position in etcd's history. */
const originKey = '/midonet/meta/origin'
/** The marker file in LevelDB's directory. */
const markName = 'midonet.data'
const metaKeys: readonly string[] = [formatKey, revisionKey, digestKey, originKey]

/** All objects are in memory, so LevelDB needs little. Its defaults take up to 16 MB. */
const buffers = { cacheSize: 1 << 18, writeBufferSize: 1 << 20 } as const

type Level = ClassicLevel<string, string>
type Batch = ReturnType<Level['batch']>

interface Meta {
  readonly revision: Revision
  readonly origin: string | undefined
  readonly digest: Digest
}

/** A change, optionally with its value already serialized. */
export type Written = Change & { readonly text?: string | undefined }

/** Opens or creates the store in `dir`. Only one process can have it open. `copyDir` is the place for the copy. */
export async function openLevelDbStore(dir: string, copyDir?: string): Promise<Store> {
  const { journal, snapshot, failure } = await openJournal(dir, copyDir)
  return new ReplicaStore(journal, snapshot, failure)
}

/** The local copy of etcd's content, which lets a host start without etcd. */
export interface LevelReplica {
  readonly snapshot: Snapshot
  /** The origin of the last write, or undefined for a new replica. */
  readonly origin: string | undefined
  /** The reason why the disk needs a `rewrite` before the first `write`. */
  readonly failure?: unknown
  write(revision: Revision, changes: readonly Written[], origin: string): Promise<void>
  /** Rewrites the disk from memory. `now` is called once the disk is writable. */
  rewrite(now: () => State): Promise<void>
  close(): Promise<void>
}

/** Opens or creates the replica in `dir`. @throws StoreError */
export async function openLevelReplica(dir: string, copyDir?: string): Promise<LevelReplica> {
  return replicaOf(await openJournal(dir, copyDir))
}

/** Returns an empty replica for a directory that cannot be opened yet. `rewrite` tries to open it again. */
export function unopenedReplica(dir: string, failure: unknown): LevelReplica {
  const snapshot = { revision: 0, objects: new Objects() }
  return replicaOf({ journal: new LevelJournal(dir), snapshot, origin: undefined, failure })
}

function replicaOf({ journal, ...content }: OpenedJournal): LevelReplica {
  return {
    ...content,
    write: (revision, changes, at) => journal.write(revision, changes, at),
    rewrite: (now) => journal.rewrite(now),
    close: () => journal.close(),
  }
}

type Content = Pick<LevelReplica, 'snapshot' | 'origin'>

interface OpenedJournal extends Content, Pick<LevelReplica, 'failure'> {
  readonly journal: LevelJournal
}

async function openJournal(dir: string, copyDir: string | undefined): Promise<OpenedJournal> {
  let level: Level
  try {
    level = await openLevel(dir)
  } catch (error) {
    const hasContent = hasCode(error, 'OPEN_FAILED') && existsSync(join(dir, 'CURRENT'))
    if (copyDir === undefined || !hasContent) throw error
    const { snapshot, origin } = await loadCopy(dir, copyDir).catch((ofCopy: unknown) => {
      throw hasCode(ofCopy, 'CORRUPT', 'FORMAT') ? ofCopy : error
    })
    return { journal: new LevelJournal(dir), snapshot, origin, failure: diskErrorOf(error) }
  }
  const { snapshot, origin, digest, isMigrated } = await load(level, dir).catch(async (error) => {
    await level.close()
    throw error
  })
  const journal = new LevelJournal(dir, { level, digest })
  try {
    if (isMigrated) await journal.overwrite(() => ({ ...snapshot, origin }))
    return { journal, snapshot, origin }
  } catch (failure) {
    return { journal, snapshot, origin, failure }
  }
}

async function loadCopy(dir: string, copyDir: string): Promise<Loaded> {
  const remove = () => rm(copyDir, { recursive: true, force: true })
  await remove()
  try {
    await mkdir(copyDir, { mode: 0o700 })
    await cp(dir, copyDir, { recursive: true, dereference: true })
    const level = await openLevel(dir, copyDir)
    return await load(level, dir).finally(() => level.close())
  } finally {
    await remove()
  }
}

/** The state in memory. Only a replica has an `origin`. */
export interface State extends Snapshot {
  readonly origin?: string | undefined
}

interface Opened {
  readonly level: Level
  readonly digest: Digest
}

class LevelJournal implements Journal {
  readonly #dir: string
  /** Undefined while the directory cannot be opened. */
  #opened: Opened | undefined
  #isMarked = false

  constructor(dir: string, opened?: Opened) {
    this.#dir = dir
    this.#opened = opened
  }

  /** A replica (with `origin`) also stores ephemeral objects, and does not sync, so a crash may lose writes. */
  async write(revision: Revision, changes: readonly Written[], origin?: string): Promise<void> {
    const { level, digest } = this.#requireOpen()
    const batch = level.batch()
    // Only the last change of a key counts, because the digest needs the value on the disk.
    const seen = new Set<string>()
    for (const { kind, id, value, text: known } of changes.toReversed()) {
      if (isEphemeral(kind) && origin === undefined) continue
      const key = objectKey(kind, id)
      if (seen.has(key)) continue
      seen.add(key)
      const text = value === undefined ? undefined : (known ?? JSON.stringify(value))
      digest.change(key, level.getSync(key), text)
      if (text === undefined) batch.del(key)
      else batch.put(key, text)
    }
    await this.#commit(batch, { revision, origin, digest })
  }

  async rewrite(now: () => State): Promise<void> {
    await this.close()
    const level = await openLevel(this.#dir).catch((error: unknown) => {
      throw diskErrorOf(error)
    })
    this.#opened = { level, digest: new Digest() }
    this.#isMarked = false
    await this.overwrite(now)
  }

  /** Replaces the content with the state that `now` returns, in one batch. */
  async overwrite(now: () => State): Promise<void> {
    const { level } = this.#requireOpen()
    const onDisk = new Map<string, string>()
    for await (const [key, value] of level.iterator({ gte: objectPrefix })) onDisk.set(key, value)
    const { objects, revision, origin } = now()
    const digest = new Digest()
    const batch = level.batch()
    for (const kind of kinds.filter((kind) => !isEphemeral(kind) || origin !== undefined))
      for (const value of objects.list(kind)) {
        const key = objectKey(kind, value.id)
        const text = JSON.stringify(value)
        digest.change(key, undefined, text)
        if (onDisk.get(key) !== text) batch.put(key, text)
        onDisk.delete(key)
      }
    for (const key of onDisk.keys()) batch.del(key)
    this.#opened = { level, digest }
    await this.#commit(batch, { revision: Math.max(revision, 1), origin, digest })
  }

  async close(): Promise<void> {
    await this.#opened?.level.close()
    this.#opened = undefined
  }

  #requireOpen(): Opened {
    if (this.#opened !== undefined) return this.#opened
    throw new StoreError('OPEN_FAILED', `the store ${this.#dir} is not open`)
  }

  async #commit(batch: Batch, { revision, origin, digest }: Meta): Promise<void> {
    batch.put(formatKey, String(storeFormat))
    batch.put(revisionKey, String(revision))
    batch.put(digestKey, digest.text)
    if (origin !== undefined) batch.put(originKey, origin)
    await batch.write({ sync: origin === undefined })
    if (this.#isMarked) return
    const mark = join(this.#dir, markName)
    if (!existsSync(mark)) await writeFile(mark, 'this folder holds a store\n')
    this.#isMarked = true
  }
}

/** Returns an object's key, which is the same in all engines. */
export function objectKey(kind: Kind, id: string): string {
  return `${objectPrefix}${kind}/${id}`
}

/** Opens the files of the store `dir`, which are in `path`. */
async function openLevel(dir: string, path = dir): Promise<Level> {
  try {
    // On a read-only disk, a recursive mkdir fails with ENOENT. A plain mkdir reports the real cause.
    await mkdir(path, { recursive: true, mode: 0o700 }).catch(() => mkdir(path, { mode: 0o700 }))
    const level: Level = new ClassicLevel(path, buffers)
    await level.open()
    return level
  } catch (error) {
    throw openError(dir, error)
  }
}

/** Returns the innermost cause, which has the system's message. */
function diskErrorOf(error: unknown): unknown {
  return error instanceof Error && error.cause instanceof Error ? diskErrorOf(error.cause) : error
}

/** Converts a failure to open LevelDB. */
function openError(dir: string, error: unknown): StoreError {
  const cause = diskErrorOf(error)
  const code = cause instanceof Error && 'code' in cause ? cause.code : undefined
  const reason = errorMessage(cause)
  // The folder exists, so a missing file is one that the store's other files refer to.
  if (code === 'LEVEL_IO_ERROR' && reason.includes('No such file'))
    return corrupt(dir, reason, error)
  switch (code) {
    case 'LEVEL_LOCKED':
      return new StoreError(
        'LOCKED',
        `the store ${dir} is open in another process; stop the agent that uses it`,
        { cause: error },
      )
    case 'LEVEL_CORRUPTION':
      return corrupt(dir, reason, error)
    default:
      return new StoreError(
        'OPEN_FAILED',
        `the store ${dir} cannot be opened: ${reason}; make its disk writable, or choose another ` +
          'folder (MIDONET_STATE_DIR)',
        { cause: error },
      )
  }
}

function corrupt(dir: string, what: string, cause?: unknown): StoreError {
  const message =
    `the store ${dir} is damaged: ${what}; ` +
    'run midonet restore FILE, or move the folder away to start empty'
  return new StoreError('CORRUPT', message, { cause })
}

interface Loaded extends Content {
  readonly digest: Digest
  readonly isMigrated: boolean
}

async function load(level: Level, dir: string): Promise<Loaded> {
  const objects = new Objects()
  const digest = new Digest()
  const meta = new Map(await level.iterator({ lt: objectPrefix }).all())
  checkFormat(dir, meta)
  const stored: Stored[] = []
  for await (const [key, text] of level.iterator({ gte: objectPrefix })) {
    stored.push(readStored(dir, key, text))
    digest.change(key, undefined, text)
  }
  if (meta.size === 0 && stored.length === 0) {
    if (existsSync(join(dir, markName))) throw corrupt(dir, 'none of its contents can be read')
    return { snapshot: { revision: 0, objects }, origin: undefined, digest, isMigrated: false }
  }
  const migrate = storeMigration(() =>
    stored.flatMap(({ kind, value }) => (kind === 'rule' ? [value] : [])),
  )
  let isMigrated = false
  for (const { key, kind, value } of stored) {
    const current = migrate(kind, value)
    isMigrated ||= current !== value
    try {
      if (current !== undefined) objects.set(kind, parseObject(kind, current))
    } catch (error) {
      throw corrupt(dir, `${key}: ${errorMessage(error)}`, error)
    }
  }

  const revision = Number(meta.get(revisionKey))
  if (!Number.isSafeInteger(revision) || revision < 1) {
    throw corrupt(dir, `${revisionKey} is not a valid revision`)
  }
  if (meta.get(digestKey) !== digest.text) {
    throw corrupt(dir, `its objects do not match revision ${revision}`)
  }
  return { snapshot: { revision, objects }, origin: meta.get(originKey), digest, isMigrated }
}

/** @throws StoreError */
function checkFormat(dir: string, meta: ReadonlyMap<string, string>): void {
  if (meta.size === 0) return
  const format = Number(meta.get(formatKey))
  if (!Number.isSafeInteger(format) || format < 1)
    throw corrupt(dir, `${formatKey} is not a valid format`)
  rejectNewer(`the store ${dir}`, format)
  for (const key of meta.keys()) {
    if (!metaKeys.includes(key)) throw corrupt(dir, `${key} is not a known metadata key`)
  }
}

/** An object as it is on the disk, before its migration and validation. */
interface Stored {
  readonly key: string
  readonly kind: Kind
  readonly value: unknown
}

/** @throws StoreError */
function readStored(dir: string, key: string, text: string): Stored {
  const [, name, id] = key.match(/^\/midonet\/v1\/([A-Za-z]+)\/(.+)$/) ?? []
  let value: unknown
  try {
    value = JSON.parse(text)
  } catch (error) {
    throw corrupt(dir, `${key}: ${errorMessage(error)}`, error)
  }
  if (name === undefined || fieldsOf(value).id !== id)
    throw corrupt(dir, `${key} has the id ${fieldsOf(value).id}`)
  const kind = kinds.find((kind) => kind === name)
  if (kind === undefined) throw corrupt(dir, `${key} has an unknown object type`)
  return { key, kind, value }
}
