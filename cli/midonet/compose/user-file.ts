/** The files of a user's project. A change keeps their mode, their owner and their links. */
import { isUtf8 } from 'node:buffer'
import { randomUUID } from 'node:crypto'
import {
  accessSync,
  closeSync,
  constants,
  existsSync,
  fchmodSync,
  fchownSync,
  fsyncSync,
  openSync,
  readFileSync,
  realpathSync,
  renameSync,
  rmSync,
  type Stats,
  statSync,
  writeFileSync,
} from 'node:fs'
import { basename, dirname, join, relative } from 'node:path'
import { errorMessage, hasCode } from '../../../values/error.ts'
import { CommandError } from '../error.ts'

/** The texts of files by their absolute paths. A file that does not exist has none. */
export type Texts = ReadonlyMap<string, string | undefined>

/** Returns a path as the user would type it. */
export function shown(path: string): string {
  const near = relative('', path)
  return near.startsWith('..') ? path : near || '.'
}

/** Returns the text of a file, or undefined if it does not exist. @throws CommandError */
export function readText(path: string): string | undefined {
  try {
    return readFileSync(path, 'utf8')
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return undefined
    throw new CommandError(`cannot read ${shown(path)}: ${errorMessage(error)}`)
  }
}

/** Rejects a file that `writeText` could not change, or only with a loss. @throws CommandError */
export function checkWritable(path: string): void {
  const exists = existsSync(path)
  if (exists && (!isUtf8(readFileSync(path)) || readText(path)?.includes('\0')))
    throw new CommandError(`${shown(path)} is not in UTF-8; save it as UTF-8`)
  try {
    accessSync(exists ? path : dirname(path), constants.W_OK)
  } catch {
    throw new CommandError(`you may not write ${shown(path)}; run the command as its owner`)
  }
}

/** Returns a new name beside a file, where Compose resolves the same relative paths. */
export function draftOf(path: string): string {
  return join(dirname(path), `.${basename(path)}.${randomUUID().slice(0, 8)}.tmp`)
}

/** Replaces, creates or deletes a file. A new one gets the mode and the owner of `model`. @throws CommandError */
export function writeText(path: string, text: string | undefined, model: string): void {
  try {
    if (text === undefined) rmSync(path, { force: true })
    else if (!existsSync(path)) writeLike(path, text, statSync(model), true)
    else {
      const stats = statSync(path)
      // A new file would not have the other names of this one, or its owner.
      if (stats.nlink > 1 || !writeLike(realpathSync(path), text, stats, false))
        writeFileSync(path, text, { flush: true })
    }
  } catch (error) {
    throw new CommandError(`cannot write ${shown(path)}: ${errorMessage(error)}`)
  }
}

/** Writes a file atomically. Returns false if the user may not replace it, or not with the same owner. */
function writeLike(path: string, text: string, { mode, uid, gid }: Stats, isNew: boolean): boolean {
  const draft = draftOf(path)
  try {
    // Others may write in the directory, so the draft is never opened again by its name.
    const fd = openSync(draft, 'wx', 0o600)
    try {
      writeFileSync(fd, text)
      fchmodSync(fd, isNew ? (mode & 0o666) | 0o200 : mode & 0o777)
      if (!isNew || process.getuid?.() === 0) fchownSync(fd, uid, gid)
      fsyncSync(fd)
    } finally {
      closeSync(fd)
    }
    renameSync(draft, path)
    return true
  } catch (error) {
    if (isNew || !hasCode(error, 'EPERM', 'EACCES', 'EBUSY')) throw error
    return false
  } finally {
    rmSync(draft, { force: true })
  }
}
