/**
 * The reading and writing of a file whose content a component has in memory. A failure is a problem until a retry
 * succeeds. A file that could not be read is not written, because its content is unknown and not empty.
 */
import { rmSync } from 'node:fs'
import { readIfExists, writeAtomic } from '../files/file.ts'
import { formatProblem, type Problem } from '../problems/index.ts'
import { errorMessage } from '../values/error.ts'
import { idle, type Loop } from './loop.ts'
import type { Scope } from './scope.ts'

const retry = { firstMs: 1_000, mostMs: 5_000 } as const
/** The time after which a write in the background pauses, because the thread also answers lookups. */
const sliceMs = 10

/** The declaration of a file. */
export interface StateFileSettings {
  /** The name of the loop that writes the file. */
  readonly name: string
  /** The content of the file in problems, such as `the event history`. */
  readonly what: string
  readonly file: string
  /** Reads the file. After a failure it is called again, and must then keep what was added meanwhile. */
  readonly load?: () => void
  /** Writes the changes. It may stop when `isLate` returns true, and then returns `unfinished`. */
  readonly save: ((isLate: () => boolean) => 'unfinished' | undefined) | (() => void)
  /** Set for a directory whose `save` skips the files that `load` could not read. */
  readonly savesPartly?: boolean
  /** Returns the problem for a failed write, if the catalog has a better one than `file-write-failed`. */
  readonly writeProblem?: (reason: string) => Problem
}

/** The declaration of a file that is read and replaced as a whole. */
export interface TextFileSettings extends Pick<StateFileSettings, 'name' | 'what' | 'file'> {
  /** Receives the text, or undefined if there is no file. That is late if the file cannot be read at first. */
  readonly load: (text: string | undefined) => void
  /** Returns the text, or undefined to remove the file. */
  readonly content: () => string | undefined
  /** Whether the content must survive a power failure. */
  readonly isDurable?: boolean
}

/** A failed pass. The loop reports the problem from which the message is made. */
class StateFileError extends Error {
  override readonly name = 'StateFileError'
  readonly code = 'STATE_FILE_FAILED'
}

/** One file. No method throws. Pending changes are written when the scope closes. */
export class StateFile {
  readonly #settings: StateFileSettings
  readonly #loop: Loop
  #isLoaded = false
  #isChanged = false
  #isClosed = false
  /** The result of the last attempt. */
  #problem: Problem | undefined

  /** Calls `load` before it returns. */
  constructor(scope: Scope, settings: StateFileSettings) {
    this.#settings = settings
    this.#loop = scope.loop({
      name: settings.name,
      firstMs: idle,
      retry,
      problem: () => this.#problem,
      pass: () => {
        const endMs = scope.clock.now() + sliceMs
        this.#synchronize(() => scope.clock.now() >= endMs)
        if (this.#problem !== undefined) throw new StateFileError(formatProblem(this.#problem))
        return this.#isChanged ? sliceMs : idle
      },
    })
    scope.onClose(() => {
      this.#isClosed = true
      this.#synchronize()
      if (this.#problem !== undefined && this.#isChanged) scope.warn(formatProblem(this.#problem))
    })
    this.#synchronizeNow()
  }

  /** Opens a file that is read and replaced as a whole. */
  static ofText(scope: Scope, settings: TextFileSettings): StateFile {
    const { name, what, file, load, content, isDurable = false } = settings
    const save = () => {
      const text = content()
      if (text === undefined) rmSync(file, { force: true })
      else writeAtomic(file, text, { mode: 0o600, flush: isDurable })
    }
    return new StateFile(scope, { name, what, file, load: () => load(readIfExists(file)), save })
  }

  /** Whether the file has been read. Until then, its content is unknown. */
  get isLoaded(): boolean {
    return this.#isLoaded
  }

  /** Whether the file has all changes. */
  get isSaved(): boolean {
    return !this.#isChanged
  }

  /** Notes a change, which is written within `ms`. */
  saveWithin(ms: number): void {
    this.#isChanged = true
    if (this.#mayWrite()) this.#loop.within(ms)
  }

  /** Writes a change before it returns. After a failure, the change waits for the next retry. */
  saveNow(): void {
    this.#isChanged = true
    if (this.#mayWrite()) this.#synchronizeNow()
  }

  #mayWrite(): boolean {
    return !this.#isClosed && this.#problem === undefined
  }

  #synchronizeNow(): void {
    this.#synchronize()
    // The loop reports the failure, and retries.
    if (this.#problem !== undefined) void this.#loop.run()
  }

  #synchronize(isLate = () => false): void {
    const { what, file, load, save, savesPartly, writeProblem } = this.#settings
    this.#problem = undefined
    try {
      if (!this.#isLoaded) load?.()
      this.#isLoaded = true
    } catch (error) {
      this.#problem = { code: 'file-read-failed', what, file, reason: errorMessage(error) }
    }
    if (!this.#isChanged || !(this.#isLoaded || savesPartly)) return
    try {
      this.#isChanged = save(isLate) === 'unfinished' || !this.#isLoaded
    } catch (error) {
      const reason = errorMessage(error)
      this.#problem = writeProblem?.(reason) ?? { code: 'file-write-failed', what, file, reason }
    }
  }
}
