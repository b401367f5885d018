/**
 * A container's row in Podman's SQLite database. `podman inspect` would wait for a lock of the calling Podman.
 * SQLite runs on a copy in memory, so the plugin takes no lock, and cannot change or block the database.
 */
import { readFileSync, statSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import initSqlite from 'sql.js'
import { CniCommandError, codes } from '../error.ts'

/** The bounds of a read. */
export const limits = { waitMs: 30_000, retryMs: 10, bytesMax: 512 * 1024 * 1024 } as const

/** The header's field that is 2 if a write-ahead log may have newer pages than the file. Podman does not use one. */
const readVersionOffset = 19

/** A container in the database. */
export interface Row {
  /** The container's configuration, as Podman has serialized it. */
  readonly config: unknown
  /** The directory of the images. */
  readonly images: string
}

/** Reads a container. @throws CniCommandError, and the errors of the file system and of SQLite */
export async function readRow(
  file: string,
  id: string,
  waitMs: number = limits.waitMs,
): Promise<Row> {
  const { Database } = await initSqlite()
  const bytes = await copyBetweenCommits(file, waitMs)
  if (bytes[readVersionOffset] === 2)
    fail(`it has a write-ahead log; run: sqlite3 ${file} 'PRAGMA journal_mode=DELETE'`)
  const database = new Database(bytes)
  try {
    const [found] = database.exec(
      `SELECT CAST(c.JSON AS TEXT), d.GraphRoot || '/' || d.GraphDriver || '-images'
       FROM ContainerConfig c, DBConfig d WHERE c.ID = ?`,
      [id],
    )
    const [config, images] = found?.values[0] ?? fail('it lacks the container')
    return { config: JSON.parse(String(config)), images: String(images) }
  } finally {
    database.close()
  }
}

/**
 * SQLite changes the file only while its journal exists. Two equal copies with no journal between them are therefore
 * a committed state.
 */
async function copyBetweenCommits(file: string, waitMs: number): Promise<Buffer> {
  if (statSync(file).size > limits.bytesMax) fail('it exceeds 512 MiB; run: podman container prune')
  const isWriting = () => Boolean(statSync(`${file}-journal`, { throwIfNoEntry: false })?.size)
  for (const endMs = performance.now() + waitMs; ; await sleep(limits.retryMs)) {
    const copy = isWriting() ? undefined : readFileSync(file)
    if (copy !== undefined && !isWriting() && copy.equals(readFileSync(file))) return copy
    if (performance.now() > endMs) fail('a transaction does not end; start the container again')
  }
}

function fail(reason: string): never {
  throw new CniCommandError(codes.io, reason)
}
