/** The scheduling of passes, and the reports of their failures, on a virtual clock. */
import { setImmediate } from 'node:timers/promises'
import test from 'ava'
import { Emitter } from '../../runtime/emitter.ts'
import { idle, type LoopSettings, limits } from '../../runtime/loop.ts'
import { Scope } from '../../runtime/scope.ts'
import { onEvent } from '../../runtime/trigger.ts'
import { codesOf, repairsOf } from './scope.ts'
import { VirtualClock } from './virtual-clock.ts'

function start(settings: Partial<LoopSettings> = {}) {
  const clock = new VirtualClock()
  const scope = new Scope({ clock })
  const events = new Emitter()
  const state = {
    starts: [] as number[],
    takesMs: 0,
    failure: '',
    next: undefined as number | undefined,
  }
  const loop = scope.loop({
    name: 'test',
    triggers: [onEvent(events)],
    async pass() {
      state.starts.push(clock.now())
      if (state.takesMs > 0) await clock.sleep(state.takesMs)
      if (state.failure !== '') throw new Error(state.failure)
      return state.next
    },
    ...settings,
  })
  return { clock, scope, events, state, loop }
}

test('a loop runs at its interval, or after the delay that a pass returns', async (t) => {
  const { clock, state } = start({ firstMs: 10, everyMs: 100 })
  await clock.advance(150)
  state.next = 5
  await clock.advance(60)
  state.next = idle
  await clock.advance(10_000)
  t.deepEqual(state.starts, [10, 110, 210, 215])
})

test('triggers during a pass cause one more pass, after the cooldown', async (t) => {
  const { clock, state, events } = start()
  state.takesMs = 20
  await clock.advance(10)
  for (let count = 0; count < 5; count++) events.emit()
  await clock.advance(10_000)
  t.deepEqual(state.starts, [0, 20 + 20 * limits.cooldownFactor])
})

test('a loop without a cooldown needs no timer to follow a trigger', async (t) => {
  const { state, events } = start({ hasCooldown: false, firstMs: idle })
  events.emit()
  events.emit()
  await setImmediate()
  t.deepEqual(state.starts, [0])
})

test('run waits for a pass that began after the call, and callers share it', async (t) => {
  const { clock, state, loop } = start()
  state.takesMs = 20
  await clock.advance(10)
  const ends: number[] = []
  for (const _ of [1, 2]) void loop.run().then(() => ends.push(clock.now()))
  await clock.advance(1_000)
  t.deepEqual(state.starts, [0, 20])
  t.deepEqual(ends, [40, 40])
})

test('failures back off, show once they persist, and clear with the next success', async (t) => {
  const { clock, state, scope } = start({ retry: { firstMs: 1_000, mostMs: 4_000 } })
  state.failure = 'disk full'
  await clock.advance(900)
  t.deepEqual(await codesOf(scope), [])
  await clock.advance(11_000)
  t.deepEqual(state.starts, [0, 1_000, 3_000, 7_000, 11_000])
  t.deepEqual(await scope.health.problems(), [
    { code: 'task-failed', task: 'test', reason: 'disk full' },
  ])
  state.failure = ''
  await scope.health.check()
  t.deepEqual(await codesOf(scope), [])
  t.like(scope.counters.get('test'), { passes: 6, failures: 5 })
})

test("a loop's own problem shows at once", async (t) => {
  const { clock, state, scope } = start({
    problem: (reason) => ({ code: 'gateway-failed', reason }),
  })
  state.failure = 'no nft'
  await clock.advance(1)
  t.deepEqual(await codesOf(scope), ['gateway-failed'])
})

test('a failure that an outage of the store has caused stays hidden after the outage', async (t) => {
  const { clock, state, scope } = start()
  const store = scope.findings()
  store.set([{ code: 'store-unreachable', reason: 'down' }])
  state.failure = 'the store is down'
  await clock.advance(5_000)
  t.deepEqual(await codesOf(scope), ['store-unreachable'])
  store.set([])
  t.deepEqual(await codesOf(scope), [])
  await clock.advance(5_000)
  t.deepEqual(await codesOf(scope), ['task-failed'])
})

test('a pass that does not end is a problem', async (t) => {
  const { clock, state, scope } = start()
  state.takesMs = 2 * limits.stalledMs
  await clock.advance(limits.stalledMs)
  t.deepEqual(await codesOf(scope), ['task-stalled'])
  await clock.advance(limits.stalledMs)
  t.deepEqual(await codesOf(scope), [])
})

test('a watcher that has thrown is a problem until it has caught up', async (t) => {
  const clock = new VirtualClock()
  const scope = new Scope({ clock })
  const source = new Emitter<number>()
  const handled: number[] = []
  let isBroken = true
  const work = (value: number) => {
    if (isBroken) throw new Error('broken')
    handled.push(value)
  }
  scope.watch({ name: 'test', source, handle: work, resync: () => work(0) })
  source.emit(1)
  await clock.advance(2_000)
  t.deepEqual(await codesOf(scope), ['task-failed'])
  isBroken = false
  await clock.advance(60_000)
  source.emit(2)
  t.deepEqual(handled, [0, 2])
  t.deepEqual(await codesOf(scope), [])
  t.deepEqual(repairsOf(scope), [
    'task test caught up with a change that it had failed to handle: broken',
  ])
})
