/** The order of a shutdown, the registry of problems, and the bounded waits. */
import test from 'ava'
import { Emitter } from '../../runtime/emitter.ts'
import { Progress } from '../../runtime/progress.ts'
import { limits, Scope } from '../../runtime/scope.ts'
import { until } from '../../runtime/wait.ts'
import { codesOf, scopeOf } from './scope.ts'
import { VirtualClock } from './virtual-clock.ts'

test('a scope drains, waits for its passes, and closes in reverse order despite failures', async (t) => {
  const clock = new VirtualClock()
  const scope = new Scope({ clock })
  const steps: string[] = []
  const failing = (name: string) => async () => {
    await clock.sleep(10)
    steps.push(`${name}${scope.signal.aborted ? '' : ' while running'}`)
    throw new Error(name)
  }
  scope.onClose(failing('store'))
  scope.onDrain(failing('bgp'))
  const child = new Scope(scope)
  child.onClose(failing('child'))
  child.onDrain(failing('child drain'))
  child.loop({
    name: 'slow',
    async pass() {
      await clock.sleep(500)
      steps.push('pass')
    },
  })
  scope.onClose(failing('worker'))
  await clock.advance(1)
  const closed = t.throwsAsync(scope.close(), {
    code: 'SHUTDOWN_FAILED',
    message: /bgp;.*; store$/,
  })
  await clock.advance(1_000)
  await closed
  t.deepEqual(steps, [
    'bgp while running',
    'child drain while running',
    'pass',
    'worker',
    'child',
    'store',
  ])
})

test('a pass that hangs does not keep resources open', async (t) => {
  const clock = new VirtualClock()
  const scope = new Scope({ clock })
  let closedMs: number | undefined
  scope.onClose(() => {
    closedMs = clock.now()
  })
  scope.loop({ name: 'hanging', pass: () => new Promise<void>(() => {}) })
  await clock.advance(0)
  void scope.close()
  await clock.advance(10_000)
  t.is(closedMs, limits.passesMs)
})

test('a child that ends early takes its loops and problems along, and closes once', async (t) => {
  const scope = scopeOf(t)
  const child = new Scope(scope)
  let closes = 0
  child.onClose(() => closes++)
  child.loop({ name: 'child', pass() {} })
  child.addProblems('child', () => [{ code: 'agent-starting' }])
  t.is(scope.loops.length, 1)
  t.deepEqual(await codesOf(scope), ['agent-starting'])
  await child.close()
  t.is(scope.loops.length, 0)
  t.deepEqual(await codesOf(scope), [])
  await scope.close()
  t.is(closes, 1)
})

test('a scope that has ended starts no loop, and closes a late resource at once', async (t) => {
  const scope = scopeOf(t)
  await scope.close()
  const calls: string[] = []
  await scope.loop({ name: 'late', pass: () => void calls.push('pass') }).run()
  scope.onClose(() => calls.push('close'))
  t.deepEqual(calls, ['close'])
})

test('problems are ordered by cause, and a source that throws is a problem', async (t) => {
  const scope = scopeOf(t)
  scope.addProblems('docker', () => [{ code: 'docker-not-responding' }, undefined])
  scope.addProblems('bgp', () => Promise.reject(new Error('no status')))
  scope.addProblems('store', () => [{ code: 'store-unreachable', reason: 'down' }])
  t.deepEqual(await codesOf(scope), ['store-unreachable', 'check-failed', 'docker-not-responding'])
  scope.findings().set([{ code: 'host-removed', host: 'a', id: 'a', time: '' }])
  t.deepEqual(await codesOf(scope), ['host-removed'])
})

test('warnings are escaped and bounded, and reaching the bound is logged', async (t) => {
  const clock = new VirtualClock()
  const lines: string[] = []
  const scope = new Scope({ clock, print: (line) => lines.push(line) })
  for (let count = 0; count < 100; count++) scope.warn('one\ntwo')
  t.is(lines.length, limits.warnings + 1)
  t.notRegex(lines.join(''), /\n/)
  t.regex(lines.at(-1) ?? '', /too many warnings/)
  await clock.advance(limits.warningsMs)
  scope.warn('later')
  t.is(lines.at(-1), 'midonet: warning: later')
})

test('until ends with its condition, its time limit or its signal', async (t) => {
  const clock = new VirtualClock()
  const source = new Emitter()
  const abort = new AbortController()
  let value = 0
  const results = Promise.all([
    until(source, () => value === 1, { withinMs: 100, clock }),
    until(source, () => value === 2, { withinMs: 100, clock }),
    until(source, () => value === 2, { withinMs: 1_000, clock, signal: abort.signal }),
  ])
  value = 1
  source.emit()
  await clock.advance(100)
  abort.abort()
  t.deepEqual(await results, [true, false, false])
})

test('each caller that waits for a revision has its own deadline', async (t) => {
  const clock = new VirtualClock()
  const progress = new Progress({ clock, withinMs: 100, timeoutError: () => new Error('late') })
  const ends: string[] = []
  const wait = (revision: number) =>
    void progress.wait(revision).then(
      () => ends.push(`${revision} applied at ${clock.now()}`),
      (error) => ends.push(`${revision} ${error.message} at ${clock.now()}`),
    )
  wait(1)
  await clock.advance(50)
  for (const revision of [2, 3]) wait(revision)
  progress.reach(1)
  progress.fail(2, new Error('failed'))
  t.is(progress.lowest, 3)
  await clock.advance(500)
  t.deepEqual(ends, ['1 applied at 50', '2 failed at 50', '3 late at 150'])
})
