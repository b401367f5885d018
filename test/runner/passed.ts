/**
 * Which files of a long run have passed on this very product, so that a run that was cut off, or that had a
 * failure, can go on with `RESUME=1`. A change of the product forgets all that use it; one of a file of tests,
 * that file.
 */
import { createHash } from 'node:crypto'
import { appendFileSync, existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { run } from '../../packaging/command.ts'
import { built, project } from '../../packaging/project.ts'

/** Parts of the product that only some tests reach: their paths, and those of the tests. */
const parts: readonly (readonly [part: RegExp, users: RegExp])[] = [
  [/openstack|neutron|mm-ctl/, /\/(openstack|neutron|fuzz|release\.)/],
  [/^packaging\/(command|dpkg|error|project|tree)\./, /\/openstack/],
  [/^packaging/, /\/(bare|deb|package|plugin|quickstart|release\.|swarm)/],
  [/^quickstart/, /\/(bare|quickstart)/],
]

export class PassedFiles {
  /** Lines of `DIGEST COUNT FILE… VARIANT`. */
  readonly #log = join(built, 'long-passed')
  /** Digests of the product's files as they were when the run began. */
  readonly #product = new Map(productFiles().map((file) => [file, digestOf(file)]))

  /**
   * How many tests the files had when they passed; undefined when they have not, or without `RESUME=1`.
   * `variant` tells runs of the same files apart.
   */
  countOf(files: readonly string[], variant = ''): number | undefined {
    if (process.env.RESUME !== '1' || !existsSync(this.#log)) return undefined
    const lines = readFileSync(this.#log, 'utf8').split('\n')
    const key = this.#keyOf(files, variant)
    const count = Number(lines.findLast((line) => line.startsWith(key))?.split(' ')[1])
    return Number.isNaN(count) ? undefined : count
  }

  note(files: readonly string[], count: number | 'failed', variant = ''): void {
    appendFileSync(
      this.#log,
      `${[this.#keyOf(files, variant), count, ...files, variant].join(' ')}\n`,
    )
  }

  #keyOf(files: readonly string[], variant: string): string {
    const hash = createHash('sha256').update(variant)
    for (const [path, digest] of this.#product) {
      const users = parts.filter(([part]) => part.test(path)).map(([, one]) => one)
      if (users.length === 0 || users.some((one) => one.test(files.join()))) hash.update(digest)
    }
    for (const file of files) hash.update(digestOf(file))
    return hash.digest('hex')
  }
}

function productFiles(): string[] {
  const list = ['ls-files', '-z', '--cached', '--others', '--exclude-standard']
  return run('git', [...list, ':!test', ':!ava.config.js', ':!*.md'], { cwd: project })
    .split('\0')
    .filter((file) => file !== '' && existsSync(join(project, file)))
    .sort()
}

function digestOf(file: string): string {
  return createHash('sha256')
    .update(file)
    .update(readFileSync(join(project, file)))
    .digest('hex')
}
