/** Tests of the event log: persistent problems, their resolution and repairs are each logged once. */

import test, { type ExecutionContext } from 'ava'
import { EventLog, limits } from '../../diagnostics/status/event-log.ts'
import { scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'

async function world(t: ExecutionContext) {
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  const findings = scope.findings()
  const lines: string[] = []
  const recorded: string[] = []
  new EventLog(scope, {
    ready: async () => 'ready',
    record: ({ type, action, name, message }) =>
      recorded.push(`${type} ${action} ${name}: ${message}`),
    print: (line) => lines.push(line),
  })
  await clock.advance(1)
  t.deepEqual(lines.splice(0), ['ready'])
  const check = async (reasons: readonly string[]) => {
    findings.set(reasons.map((reason) => ({ code: 'store-unavailable', reason })))
    await clock.advance(limits.checkMs)
    return lines.splice(0)
  }
  return { check, health: scope.health, recorded }
}

test('a lasting problem is logged once, and again when it is resolved', async (t) => {
  const { check } = await world(t)
  t.deepEqual(await check(['etcd is unreachable']), [])
  t.deepEqual(await check([]), [], 'a transient problem is not logged')
  await check(['etcd is unreachable (3 lost)'])
  t.deepEqual(await check(['etcd is unreachable (4 lost)']), [
    'problem: etcd is unreachable (4 lost)',
  ])
  t.deepEqual(await check(['etcd is unreachable (5 lost)']), [])
  t.deepEqual(await check([]), ['resolved: etcd is unreachable (4 lost)'])
})

test('repairs are logged once, and a burst is summarized', async (t) => {
  const { check, health } = await world(t)
  health.recordRepair('link mn1 recreated')
  t.deepEqual(await check([]), ['repaired: link mn1 recreated'])
  t.deepEqual(await check([]), [])
  for (let n = 0; n < 50; n++) health.recordRepair(`link mn${n}`)
  const lines = await check([])
  t.is(lines.length, limits.lines + 1)
  t.is(lines.at(-1), 'and 30 more; see midonet status --verbose')
})

test('the problems of similarly named containers begin and end separately in the history', async (t) => {
  const { check, recorded } = await world(t)
  for (const now of [['web-1', 'web-2'], ['web-1', 'web-2'], ['web-2']]) await check(now)
  t.deepEqual(recorded, [
    'problem begin store-unavailable: web-1',
    'problem begin store-unavailable: web-2',
    'problem end store-unavailable: web-1',
  ])
})

test('a repair is logged although the clock has been set back', async (t) => {
  const { check, health } = await world(t)
  health.recordRepair('first')
  Object.assign(health.repairs[0] ?? {}, { time: '2999-01-01T00:00:00.000Z' })
  t.deepEqual(await check([]), ['repaired: first'])
  health.recordRepair('second')
  t.deepEqual(await check([]), ['repaired: second'])
})
