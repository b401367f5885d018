/**
 * The reading and writing of a file whose content a component has in memory. A failure is a problem until a retry
 * succeeds. A file that could not be read is not written, because its content is unknown and not empty.
 */
import { idle, type Loop } from '../runtime/loop.ts'
import type { Scope } from '../runtime/scope.ts'
import { errorMessage } from '../text/error.ts'
import { formatProblem, type Problem } from '../text/problem/index.ts'

const retry = { firstMs: 1_000, mostMs: 5_000 } as const

/** The declaration of a file. */
export interface StateFileSettings {
  /** The name of the loop that writes the file. */
  readonly name: string
  /** The content of the file in problems, such as `the event history`. */
  readonly what: string
  readonly file: string
  /** Reads the file. After a failure it is called again, and must then keep what was added meanwhile. */
  readonly load?: () => void
  readonly save: () => void
  /** Set for a directory whose `save` skips the files that `load` could not read. */
  readonly savesPartly?: boolean
  /** Returns the problem for a failed write, if the catalog has a better one than `file-write-failed`. */
  readonly writeProblem?: (reason: string) => Problem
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
        this.#synchronize()
        if (this.#problem !== undefined) throw new StateFileError(formatProblem(this.#problem))
      },
    })
    scope.onClose(() => {
      this.#isClosed = true
      this.#synchronize()
      if (this.#problem !== undefined && this.#isChanged) scope.warn(formatProblem(this.#problem))
    })
    this.#synchronizeNow()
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

  #synchronize(): void {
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
      save()
      this.#isChanged = !this.#isLoaded
    } catch (error) {
      const reason = errorMessage(error)
      this.#problem = writeProblem?.(reason) ?? { code: 'file-write-failed', what, file, reason }
    }
  }
}
