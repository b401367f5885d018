/**
 * A file that receives a result of a job. It is opened before the job, so that a wrong path costs no run and no earlier
 * result remains. The job may be able to write to its directory, so it must not redirect or forge the result.
 */
import {
  closeSync,
  constants,
  fchownSync,
  fstatSync,
  ftruncateSync,
  lstatSync,
  openSync,
  writeFileSync,
} from 'node:fs'
import { errorMessage, hasCode } from '../../../values/error.ts'
import { CommandError } from '../error.ts'
import { warn } from './options.ts'

const standardStreams: ReadonlyMap<string, number> = new Map([
  ['/dev/stdout', 1],
  ['/dev/stderr', 2],
])

/** Under sudo, a new file belongs to the user, and an existing one keeps its owner. */
function openEmpty(path: string): number {
  const { O_WRONLY, O_CREAT, O_EXCL, O_TRUNC, O_NOFOLLOW } = constants
  if (lstatSync(path, { throwIfNoEntry: false }) !== undefined)
    return openSync(path, O_WRONLY | O_TRUNC | O_NOFOLLOW)
  const fd = openSync(path, O_WRONLY | O_CREAT | O_EXCL, 0o644)
  const { SUDO_UID, SUDO_GID } = process.env
  // A network file system may have given the file to another user than root.
  if (SUDO_UID && SUDO_GID && fstatSync(fd).uid === 0)
    try {
      fchownSync(fd, Number(SUDO_UID), Number(SUDO_GID))
    } catch (error) {
      warn(`warning: ${path} belongs to root: ${errorMessage(error)}`)
    }
  return fd
}

/** An open file. */
export class OutputFile {
  readonly #option: string
  readonly #path: string
  /** Whether the path names an open descriptor, such as /dev/stdout. Opening it again would lose its position. */
  readonly #isStream: boolean
  readonly #fd: number

  /** @throws CommandError */
  constructor(option: string, path: string) {
    this.#option = option
    this.#path = path
    const inherited =
      standardStreams.get(path) ?? /^\/(?:dev|proc\/self)\/fd\/(\d+)$/.exec(path)?.[1]
    this.#isStream = inherited !== undefined
    try {
      this.#fd = Number(inherited ?? openEmpty(path))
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
