/** The rules of the release gate, as sequences of events in a temporary repository. */
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { run } from '../../packaging/command.ts'
import { cleanInstall, Gate, recorderOf } from './gate.ts'

/** The second name continues the first one like a path, and the third has a variant. */
const [a, b, c] = ['default/unit/agent', 'default/unit/agent/file', 'ovs/docker@linux-6.1']
const all = [a, b, c]

class Repository {
  readonly folder = mkdtempSync(join(tmpdir(), 'midonet-gate-'))
  readonly gate = new Gate(this.folder)
  #edits = 0

  constructor(t: ExecutionContext) {
    t.teardown(() => rmSync(this.folder, { recursive: true }))
    this.git('init', '--quiet', '--initial-branch=main')
    this.commit()
  }

  git(...words: string[]): string {
    const identity = ['-c', 'user.name=test', '-c', 'user.email=test@localhost']
    return run('git', [...identity, ...words], { cwd: this.folder }).trim()
  }

  edit(file = 'product'): void {
    writeFileSync(join(this.folder, file), String(this.#edits++))
  }

  commit(file = 'product'): string {
    this.edit(file)
    this.git('add', '--all')
    this.git('commit', '--quiet', '--message=edit')
    return this.git('rev-parse', 'HEAD')
  }

  pass(...ids: string[]): void {
    for (const id of ids) recorderOf(this.gate)(id, true)
  }

  fail(id: string): void {
    recorderOf(this.gate)(id, false)
  }

  /** The test file of the job `c` is `c.test`. */
  missing(): readonly string[] {
    return this.gate.missing(all.map((id) => ({ id, paths: id === c ? ['c.test'] : [] })))
  }
}

test('an interrupted gate continues, and only the failed job is missing after its fix', (t) => {
  const repository = new Repository(t)
  repository.gate.start()
  t.deepEqual(repository.missing(), all)
  repository.pass(a)
  t.deepEqual(repository.missing(), [b, c])
  repository.fail(b)
  repository.pass(c)
  repository.commit()
  t.deepEqual(repository.missing(), [b])
  repository.pass(b)
  t.deepEqual(repository.missing(), [])
})

test('a later failure revokes a pass, at the same commit or at a later one', (t) => {
  const repository = new Repository(t)
  repository.gate.start()
  repository.pass(...all)
  repository.fail(a)
  repository.commit()
  repository.fail(b)
  t.deepEqual(repository.missing(), [a, b])
  repository.commit()
  t.deepEqual(repository.missing(), [a, b])
  repository.pass(a, b)
  t.deepEqual(repository.missing(), [])
})

test('a fix requires the named jobs and those whose test files it changes', (t) => {
  const repository = new Repository(t)
  repository.gate.start()
  repository.pass(...all)
  repository.commit('c.test')
  t.deepEqual(repository.missing(), [c])
  repository.gate.requireAgain([a, b])
  t.deepEqual(repository.missing(), all)
  repository.pass(a)
  // The same command follows an interruption.
  repository.gate.requireAgain([a, b])
  t.deepEqual(repository.missing(), [b, c])
})

test('only the passes between the candidate and HEAD count', (t) => {
  const repository = new Repository(t)
  const before = repository.git('rev-parse', 'HEAD')
  repository.git('switch', '--quiet', '--create', 'older')
  repository.commit('older')
  repository.pass(a)
  repository.git('switch', '--quiet', 'main')
  repository.commit()
  repository.gate.start()
  repository.gate.record(b, before, true)
  repository.git('switch', '--quiet', '--create', 'side')
  repository.commit('side')
  repository.pass(c)
  repository.git('switch', '--quiet', 'main')
  t.deepEqual(repository.missing(), all)
  for (const branch of ['older', 'side']) repository.git('merge', '--quiet', '--no-edit', branch)
  t.deepEqual(repository.missing(), [a, b])
})

test('a failure on another branch counts once it is merged, until a descendant passes', (t) => {
  const repository = new Repository(t)
  repository.gate.start()
  repository.git('switch', '--quiet', '--create', 'side')
  repository.commit('side')
  repository.fail(a)
  repository.git('switch', '--quiet', 'main')
  repository.commit()
  repository.pass(...all)
  t.deepEqual(repository.missing(), [])
  repository.git('merge', '--quiet', '--no-edit', 'side')
  t.deepEqual(repository.missing(), [a])
  repository.pass(a)
  t.deepEqual(repository.missing(), [])
})

test('a release, a rewritten history and a restart each end the candidate', (t) => {
  const endings: readonly ((repository: Repository) => unknown)[] = [
    (repository) => repository.git('tag', '--annotate', '--message=1.0.0', 'v1.0.0'),
    (repository) => repository.git('reset', '--quiet', '--hard', 'HEAD~2'),
    (repository) => repository.gate.start(),
  ]
  for (const end of endings) {
    const repository = new Repository(t)
    const candidate = repository.commit()
    repository.gate.start()
    repository.pass(...all)
    repository.commit()
    t.is(repository.gate.candidate(), candidate)
    end(repository)
    repository.commit()
    t.not(repository.gate.candidate(), candidate)
    t.deepEqual(repository.missing(), all)
  }
})

test('a new candidate keeps the passes at its commit, and deletes the earlier ones', (t) => {
  const repository = new Repository(t)
  repository.pass(a)
  const candidate = repository.commit()
  repository.pass(b)
  repository.gate.start()
  t.deepEqual(repository.missing(), [a, c])
  const targets = repository.git('for-each-ref', '--format=%(objectname)', 'refs/test-gate')
  t.deepEqual(targets.split('\n'), [candidate, candidate])
})

test('a clean installation counts only for its own commit', (t) => {
  const repository = new Repository(t)
  repository.gate.start()
  repository.pass(cleanInstall)
  t.true(repository.gate.hasCleanInstall())
  repository.commit()
  t.false(repository.gate.hasCleanInstall())
  repository.pass(cleanInstall)
  repository.fail(cleanInstall)
  t.false(repository.gate.hasCleanInstall())
})

test('a run records nothing after the working tree or the commit has changed', (t) => {
  const repository = new Repository(t)
  repository.gate.start()
  const [edited, committed] = [recorderOf(repository.gate), recorderOf(repository.gate)]
  edited(a, true)
  repository.edit('untracked')
  repository.pass(b)
  repository.fail(a)
  edited(b, true)
  repository.git('clean', '--quiet', '--force')
  edited(c, true)
  repository.commit()
  committed(c, true)
  t.deepEqual(repository.missing(), [b, c])
})

test('two machines combine their results, and a failure outweighs a pass of its commit', (t) => {
  const [first, second] = [new Repository(t), new Repository(t)]
  const references = '+refs/test-gate/*:refs/test-gate/*'
  first.gate.start()
  second.git('fetch', '--quiet', first.folder, references)
  second.git('reset', '--quiet', '--hard', 'refs/test-gate/candidate')
  first.pass(a, c)
  second.pass(b)
  second.fail(c)
  first.git('fetch', '--quiet', second.folder, references)
  t.deepEqual(first.missing(), [c])
})
