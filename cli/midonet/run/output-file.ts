/**
 * A file that receives a result of a job. It is opened before the job, so that a wrong path costs no run and no earlier
 * result remains. The job may be able to write to its directory, so it must not redirect or forge the result.
 */
import {
  closeSync,
  constants,
  fstatSync,
  ftruncateSync,
  lstatSync,
  openSync,
  writeFileSync,
} from 'node:fs'
import { errorMessage, hasCode } from '../../../text/error.ts'
import { CommandError } from '../error.ts'

const standardStreams: ReadonlyMap<string, number> = new Map([
  ['/dev/stdout', 1],
  ['/dev/stderr', 2],
])

/** An open file. */
export class OutputFile {
  readonly #option: string
  readonly #path: string
  /** Whether the path names an open descriptor, such as /dev/stdout. Opening it again would lose its position. */
  readonly #isStream: boolean
  readonly #fd: number

  /** @throws CommandError */
  constructor(option: string, path: string) {
    const { O_WRONLY, O_CREAT, O_TRUNC, O_NOFOLLOW } = constants
    this.#option = option
    this.#path = path
    const inherited =
      standardStreams.get(path) ?? /^\/(?:dev|proc\/self)\/fd\/(\d+)$/.exec(path)?.[1]
    this.#isStream = inherited !== undefined
    try {
      this.#fd = Number(
        inherited ?? openSync(path, O_WRONLY | O_CREAT | O_TRUNC | O_NOFOLLOW, 0o644),
      )
      fstatSync(this.#fd)
    } catch (error) {
      throw this.#failure(
        hasCode(error, 'ELOOP')
          ? 'it is a symbolic link, which a job may have made; name its target'
          : `${errorMessage(error)}; choose another path`,
      )
    }
  }

  /** Writes the content and closes the file. @throws CommandError */
  write(text: string): void {
    try {
      const own = fstatSync(this.#fd)
      if (own.isFile() && !this.#isStream) ftruncateSync(this.#fd)
      writeFileSync(this.#fd, text)
      const current = this.#isStream ? own : lstatSync(this.#path, { throwIfNoEntry: false })
      if (current?.ino === own.ino && current.dev === own.dev) return
    } catch (error) {
      throw this.#failure(errorMessage(error))
    } finally {
      if (!this.#isStream) closeSync(this.#fd)
    }
    throw this.#failure(
      "it was removed or replaced while the job ran; choose a path outside of the job's mounts",
    )
  }

  #failure(reason: string): CommandError {
    return new CommandError(`${this.#option}: cannot write ${this.#path}: ${reason}`)
  }
}
