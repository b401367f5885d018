/** Reading and writing of state files. The commands and the forwarding worker use these functions too. */

import { randomUUID } from 'node:crypto'
import {
  appendFileSync,
  existsSync,
  readFileSync,
  realpathSync,
  renameSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { hasCode } from '../values/error.ts'

/** The options of `writeAtomic`. */
export interface WriteSettings {
  readonly mode: number
  /** Whether the content must survive a power failure. */
  readonly flush?: boolean
  /** The temporary file. The default has a fixed name, so that crashes leave at most one. */
  readonly draft?: string
}

/** Creates or replaces a file. A failure leaves an existing file unchanged. */
export function writeAtomic(
  path: string,
  content: string | Uint8Array,
  { mode, flush = false, draft = `${path}.new` }: WriteSettings,
): void {
  // A draft that is left over may have another mode.
  rmSync(draft, { force: true })
  try {
    writeFileSync(draft, content, { mode, flag: 'wx', flush })
    renameSync(draft, path)
  } catch (error) {
    removeDraft(draft)
    throw error
  }
}

function removeDraft(draft: string): void {
  try {
    rmSync(draft, { force: true })
  } catch {
    // The caller receives the failure of the write, which has the same cause.
  }
}

/** Creates or replaces a file that only its owner can read. A failure leaves an existing file unchanged. */
export function writeSecretFile(path: string, text: string): void {
  const existing = statSync(path, { throwIfNoEntry: false })
  // A pipe, a device or a name such as /dev/stdout must not be replaced.
  if (existing !== undefined && (!existing.isFile() || /^\/(dev\/(std|fd\/)|proc\/)/.test(path))) {
    writeFileSync(path, text)
    return
  }
  const target = existing === undefined ? path : realpathSync(path)
  // The directory may be the user's, where any fixed name can be in use.
  const draft = `${target}.${randomUUID().slice(0, 8)}.tmp`
  writeAtomic(target, text, { mode: 0o600, flush: true, draft })
}

/** Returns a file's text, or undefined if it does not exist. Any other failure is thrown. */
export function readIfExists(path: string): string | undefined {
  try {
    return readFileSync(path, 'utf8')
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return undefined
    throw error
  }
}

/** A file of JSON lines to which changes are appended. It is rewritten when it has doubled, and after a failure. */
export class LineFile {
  readonly #path: string
  readonly #growth: number
  /** The number of lines that may be appended. The first write replaces the file, whose last line may be torn. */
  #room = -1

  /** `growth` is the number of lines by which even a short file may grow. */
  constructor(path: string, growth: number) {
    this.#path = path
    this.#growth = growth
  }

  /** Appends `changes`, or replaces the file with `all`, which must contain them. */
  write(changes: readonly unknown[], all: () => readonly unknown[]): void {
    const room = this.#room - changes.length
    this.#room = -1
    if (room >= 0 && existsSync(this.#path)) {
      appendFileSync(this.#path, toJsonLines(changes))
      this.#room = room
      return
    }
    const lines = all()
    writeAtomic(this.#path, toJsonLines(lines), { mode: 0o600 })
    this.#room = lines.length + this.#growth
  }
}

/** Encodes values as JSON lines. */
export function toJsonLines(values: Iterable<unknown>): string {
  return Array.from(values, (value) => `${JSON.stringify(value)}\n`).join('')
}

/** Decodes JSON lines. `damaged` counts the lines that are not JSON or that `isValid` rejects. */
export function fromJsonLines<Value>(
  text: string,
  isValid: (value: unknown) => value is Value,
): { readonly values: Value[]; readonly damaged: number } {
  const lines = text.split('\n').filter((line) => line !== '')
  const values = lines
    .map(parseLine)
    .filter((value): value is Value => value !== undefined && isValid(value))
  return { values, damaged: lines.length - values.length }
}

function parseLine(line: string): unknown {
  try {
    return JSON.parse(line)
  } catch {
    return undefined
  }
}
