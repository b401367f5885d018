/**
 * The record of the release gate: its candidate, and the result of each job at each commit. All of it consists of Git
 * references, which several machines can push and fetch. docs/development/testing.md states the rules.
 */
import { run } from '../../packaging/command.ts'
import { PackagingError } from '../../packaging/error.ts'
import { project } from '../../packaging/project.ts'

const root = 'refs/test-gate'
const candidateReference = `${root}/candidate`

/** The id under which a complete `npm cit` is recorded. */
export const cleanInstall = 'npm cit'

/** A job that needs a pass. */
export interface Requirement {
  /** `SHARD/JOB`. */
  readonly id: string
  /** Its test files, relative to the repository. */
  readonly paths: readonly string[]
}

interface Result {
  readonly reference: string
  readonly id: string
  readonly commit: string
  readonly isPass: boolean
}

/** All methods throw a PackagingError if Git fails. */
export class Gate {
  readonly #repository: string
  readonly #answers = new Map<string, readonly string[]>()

  constructor(repository = project) {
    this.#repository = repository
  }

  /** The commit of the working tree; undefined if the tree has changes or is no repository. */
  cleanCommit(): string | undefined {
    try {
      const changes = this.#git('status', '--porcelain', '--untracked-files=normal')
      return changes.length === 0 ? this.#head() : undefined
    } catch (error) {
      if (error instanceof PackagingError) return undefined
      throw error
    }
  }

  /** The candidate; undefined if there is none, if HEAD does not descend from it, or if it has been released. */
  candidate(): string | undefined {
    const [commit] = this.#git(
      'for-each-ref',
      '--merged=HEAD',
      '--format=%(objectname)',
      candidateReference,
    )
    if (commit === undefined) return undefined
    return this.#git('tag', '--list', `--contains=${commit}`, 'v*').length > 0 ? undefined : commit
  }

  /** Makes HEAD the candidate, and deletes the results of its ancestors, which can no longer count. */
  start(): string {
    const head = this.#head()
    this.#git('update-ref', candidateReference, head)
    for (const { reference, commit } of this.#results('--merged=HEAD'))
      if (commit !== head) this.#git('update-ref', '-d', reference)
    return head
  }

  /** Records the result of a job, in place of an earlier one at the same commit. */
  record(id: string, commit: string, isPass: boolean): void {
    // The name of one job can be a prefix of another, as in a path, which Git forbids for references.
    const referenceOf = (passed: boolean) =>
      `${root}/${passed ? 'passed' : 'failed'}/${commit}/${encodeURIComponent(id)}`
    this.#git('update-ref', referenceOf(isPass), commit)
    this.#git('update-ref', '-d', referenceOf(!isPass))
  }

  /** Deletes the passes that these jobs have at ancestors of HEAD. Passes at HEAD stay, so a repeated call is harmless. */
  requireAgain(ids: readonly string[]): void {
    const head = this.#head()
    for (const { reference, id, commit, isPass } of this.#results('--merged=HEAD'))
      if (isPass && commit !== head && ids.includes(id)) this.#git('update-ref', '-d', reference)
  }

  /** The ids of the jobs that lack a valid pass. Without a candidate, only the results at HEAD count. */
  missing(requirements: readonly Requirement[]): readonly string[] {
    const head = this.#head()
    const results = this.#results('--merged=HEAD', `--contains=${this.candidate() ?? head}`)
    const hasPass = ({ id, paths }: Requirement) => {
      const own = results.filter((result) => result.id === id)
      const failures = own.filter(({ isPass }) => !isPass)
      return own.some(
        ({ commit, isPass }) =>
          isPass &&
          failures.every((failure) => this.#precedes(failure.commit, commit)) &&
          !this.#changedFiles(commit, head).some((path) => paths.includes(path)),
      )
    }
    return requirements.filter((requirement) => !hasPass(requirement)).map(({ id }) => id)
  }

  hasCleanInstall(): boolean {
    const own = this.#results('--points-at=HEAD').filter(({ id }) => id === cleanInstall)
    return own.length > 0 && own.every(({ isPass }) => isPass)
  }

  #precedes(earlier: string, later: string): boolean {
    return earlier !== later && this.#ask('rev-list', '-1', earlier, `^${later}`).length === 0
  }

  #changedFiles(from: string, to: string): readonly string[] {
    return this.#ask('diff', '--name-only', '--no-renames', from, to)
  }

  #results(...filters: readonly string[]): readonly Result[] {
    const folders = [`${root}/passed`, `${root}/failed`]
    const references = this.#git('for-each-ref', '--format=%(refname)', ...filters, ...folders)
    return references.map((reference) => {
      const [kind, commit = '', id = ''] = reference.split('/').slice(-3)
      return { reference, commit, id: decodeURIComponent(id), isPass: kind === 'passed' }
    })
  }

  #head(): string {
    return this.#git('rev-parse', 'HEAD').join()
  }

  /** Runs a query about fixed commits once, because hundreds of jobs repeat it. */
  #ask(...words: readonly string[]): readonly string[] {
    const lines = this.#answers.get(words.join()) ?? this.#git(...words)
    this.#answers.set(words.join(), lines)
    return lines
  }

  #git(...words: readonly string[]): readonly string[] {
    return run('git', words, { cwd: this.#repository }).split('\n').filter(Boolean)
  }
}

/**
 * Returns the function with which a run records its results at the present commit. It records nothing once it has seen
 * another working tree, because the build may have changed too.
 */
export function recorderOf(gate: Gate): (id: string, isPass: boolean) => void {
  const commit = gate.cleanCommit()
  let isStopped = false
  return (id, isPass) => {
    if (isStopped) return
    if (commit !== undefined && commit === gate.cleanCommit())
      return gate.record(id, commit, isPass)
    isStopped = true
    console.log('Results are not recorded from here on, because the working tree has changes.')
  }
}
