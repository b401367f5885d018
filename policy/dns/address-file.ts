/**
 * The file that passes resolved addresses to the next agent. Each line is a JSON array that replaces or deletes one
 * address of an endpoint. Lines are appended before the container gets its answer, so a killed agent loses nothing.
 * The file is in the run directory, so it disappears on a reboot, as the containers do.
 *
 *   [endpoint, address, [group…], [[name, expiresMs]…]]      [endpoint, address]      [endpoint]
 */
import { closeSync, openSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { errorMessage } from '../../text/error.ts'

/** A name that has resolved to an address, and the Unix time until which the address is kept for it. */
export type NameExpiry = readonly [name: string, expiresMs: number]

/** A stored address, the deletion of an address, or the deletion of all addresses of an endpoint. */
export type Line =
  | readonly [endpoint: string, address: string, readonly string[], readonly NameExpiry[]]
  | readonly [endpoint: string, address: string]
  | readonly [endpoint: string]

const limits = {
  /** The file is rewritten when it has doubled and has grown by this many lines. */
  growth: 4_096,
  /** The pause between attempts after a failure. */
  retryMs: 5_000,
} as const

/** Returns the valid lines of a file. A missing file has none. */
export function readLines(path: string): readonly Line[] {
  try {
    return readFileSync(path, 'utf8').split('\n').flatMap(parseLine)
  } catch {
    return []
  }
}

function parseLine(text: string): readonly Line[] {
  try {
    const line: unknown = JSON.parse(text)
    return isLine(line) ? [line] : []
  } catch {
    return []
  }
}

function isLine(line: unknown): line is Line {
  const isText = (one: unknown) => typeof one === 'string'
  if (!Array.isArray(line) || line.length === 0 || !line.slice(0, 2).every(isText)) return false
  if (line.length <= 2) return true
  const [, , groups, names]: readonly unknown[] = line
  const isName = (one: unknown) => Array.isArray(one) && isText(one[0]) && Number.isFinite(one[1])
  if (line.length !== 4 || !Array.isArray(groups) || !Array.isArray(names)) return false
  return groups.every(isText) && names.every(isName)
}

/** The writer of the file. No method throws. */
export class AddressFile {
  /** The error of the last write, if it has failed. */
  failure: string | undefined
  readonly #path: string
  readonly #current: () => readonly Line[]
  #fd: number | undefined
  /** The number of lines that may be appended before the next rewrite. */
  #room = 0
  #retryMs = 0

  /** `current` returns one line for each stored address. */
  constructor(path: string, current: () => readonly Line[]) {
    this.#path = path
    this.#current = current
  }

  /** Records changes that `current` already reflects. */
  append(lines: readonly Line[]): void {
    if (lines.length === 0 || performance.now() < this.#retryMs) return
    try {
      this.#room -= lines.length
      if (this.#fd === undefined || this.#room < 0) this.rewrite()
      else writeFileSync(this.#fd, textOf(lines))
    } catch (error) {
      this.#fail(error)
    }
  }

  /** Replaces the file atomically. */
  rewrite(): void {
    this.close()
    try {
      const lines = this.#current()
      this.#fd = openSync(`${this.#path}.new`, 'w', 0o600)
      writeFileSync(this.#fd, textOf(lines))
      renameSync(`${this.#path}.new`, this.#path)
      this.#room = lines.length + limits.growth
      this.failure = undefined
    } catch (error) {
      this.#fail(error)
    }
  }

  close(): void {
    if (this.#fd !== undefined) closeSync(this.#fd)
    this.#fd = undefined
  }

  #fail(error: unknown): void {
    this.close()
    this.failure = errorMessage(error)
    this.#retryMs = performance.now() + limits.retryMs
  }
}

function textOf(lines: readonly Line[]): string {
  return lines.map((line) => `${JSON.stringify(line)}\n`).join('')
}
