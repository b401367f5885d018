/**
 * Editing of a container's /etc/hosts, which programs consult before DNS. Docker and users also write the
 * file, so the agent marks its lines:
 *
 *   10.3.0.2	4f5e6a7b8c9d
 *   10.3.0.3 web1 db 0a1b2c3d4e5f # kept by midonet
 *
 * Docker finds the lines that it changes or removes by the text after a tab. The agent's lines therefore
 * contain no tab.
 */
import {
  appendFileSync,
  closeSync,
  fstatSync,
  ftruncateSync,
  openSync,
  readSync,
  writeSync,
} from 'node:fs'
import { valueAt } from '../../values/lookup.ts'

/** Size limits for hosts files. */
export const limits = {
  /** Some C libraries read lines of 512 bytes. */
  lineLength: 400,
  /** A larger file is not modified. */
  size: 1 << 20,
} as const

const mark = ' # kept by midonet'

/** An address and its names. */
export interface HostEntry {
  readonly address: string
  /** Empty while the names are unknown. The file then keeps its existing names for the address. */
  readonly names: readonly string[]
}

/** The desired content of the agent's lines. */
export interface DesiredEntries {
  readonly entries: readonly HostEntry[]
  /** Returns whether another resolver is responsible for a lower-case name of an entry. */
  readonly isTaken: (name: string, address: string) => boolean
  /** Whether to keep the agent's lines for addresses that have no entry. */
  readonly keepsOthers: boolean
}

/** Returns whether a hosts file contains lines that the agent wrote. */
export function hasEntries(text: string): boolean {
  return text.includes(mark)
}

/**
 * Returns the text with the agent's lines updated. Other lines are unchanged, and their names take
 * precedence. New lines are appended.
 */
export function withEntries(
  text: string,
  { entries, isTaken, keepsOthers }: DesiredEntries,
): string {
  const lines = text.split('\n')
  const foreignNames = new Set(lines.filter((line) => !isAgentLine(line)).flatMap(namesIn))
  const isFree = (name: string, address: string) =>
    !foreignNames.has(name) && !isTaken(name, address)
  const missing = new Set(
    entries.flatMap(({ address, names }) =>
      linesOf(
        address,
        names.filter((name) => isFree(name.toLowerCase(), address)),
      ),
    ),
  )
  const isNamed = new Map(entries.map(({ address, names }) => [address, names.length > 0]))
  const kept = lines.filter((line) => {
    if (!isAgentLine(line)) return true
    // Only the first of two identical lines is kept.
    return missing.delete(line) || !(valueAt(isNamed, line.split(' ', 1)[0]) ?? !keepsOthers)
  })
  if (missing.size === 0) return kept.join('\n')
  const endsWithNewline = kept.at(-1) === ''
  return [...(endsWithNewline ? kept.slice(0, -1) : kept), ...missing, ''].join('\n')
}

function isAgentLine(line: string): boolean {
  return line.endsWith(mark)
}

function namesIn(line: string): readonly string[] {
  const [, ...names] = (line.split('#', 1)[0] ?? '').trim().toLowerCase().split(/\s+/)
  return names
}

function linesOf(address: string, names: readonly string[]): readonly string[] {
  const lines: string[] = []
  for (const name of names) {
    const last = lines.at(-1)
    if (last === undefined || last.length + name.length > limits.lineLength)
      lines.push(`${address} ${name}`)
    else lines[lines.length - 1] = `${last} ${name}`
  }
  return lines.map((line) => `${line}${mark}`)
}

/** Blocks other processes from opening a file until it is closed. Returns false if that is not possible. */
export type LockFile = (fd: number) => boolean

/**
 * Updates a file in place, because containers have its inode mounted. Returns false, with the file unchanged,
 * if another process was writing it.
 */
export function updateFile(
  path: string,
  hold: LockFile,
  update: (text: string) => string,
): boolean {
  const fd = openSync(path, 'r+')
  try {
    // The file is usually up to date, so the first read takes no lock and does not block readers.
    const unlocked = readText(fd)
    if (unlocked === undefined || update(unlocked) === unlocked) return true
    const isLocked = hold(fd)
    const before = readText(fd)
    if (before === undefined) return true
    // The process that has truncated the file would write over the start of the new lines, and leave the rest.
    if (!isLocked && before === '') return false
    const after = update(before)
    if (isLocked) replaceText(fd, before, after)
    else if (after.startsWith(before)) appendFileSync(path, bytesOf(after.slice(before.length)))
    else if (readText(fd) === before) replaceText(fd, before, after)
    else return false
    return true
  } finally {
    closeSync(fd)
  }
}

/** Reads a file without altering any byte. Returns undefined if the file is too large. */
function readText(fd: number): string | undefined {
  const { size } = fstatSync(fd)
  if (size > limits.size) return undefined
  const bytes = Buffer.alloc(size)
  return bytes.toString('latin1', 0, readSync(fd, bytes, 0, size, 0))
}

function replaceText(fd: number, before: string, after: string): void {
  try {
    putText(fd, after)
  } catch (error) {
    // The disk is full, but the previous content still fits in the allocated blocks.
    putText(fd, before)
    throw error
  }
}

function putText(fd: number, text: string): void {
  const bytes = bytesOf(text)
  for (let at = 0; at < bytes.length; ) at += writeSync(fd, bytes, at, bytes.length - at, at)
  ftruncateSync(fd, bytes.length)
}

function bytesOf(text: string): Buffer {
  return Buffer.from(text, 'latin1')
}
