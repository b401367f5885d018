/** Tests of the event log: persistent problems, their resolution and repairs are each logged once. */
import test from 'ava'
import { EventLog, limits } from '../../diagnostics/status/event-log.ts'

function world() {
  const lines: string[] = []
  let problems: readonly string[] = []
  const repairs: { time: string; what: string }[] = []
  const recorded: string[] = []
  const log = new EventLog({
    record: ({ type, action, name, message }) =>
      recorded.push(`${type} ${action} ${name}: ${message}`),
    problems: async () => problems.map((reason) => ({ code: 'store-unavailable', reason })),
    repairs: () => repairs,
    print: (line) => lines.push(line),
  })
  const check = async (now: readonly string[]) => {
    problems = now
    await log.check()
    return lines.splice(0)
  }
  return { check, repairs, recorded }
}

test('a lasting problem is logged once, and again when it is resolved', async (t) => {
  const { check } = world()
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
  const { check, repairs } = world()
  repairs.push({ time: '2026-01-01T00:00:00.000Z', what: 'link mn1 recreated' })
  t.deepEqual(await check([]), ['repaired: link mn1 recreated'])
  t.deepEqual(await check([]), [])
  for (let n = 0; n < 50; n++)
    repairs.push({ time: `2026-01-01T00:01:${n + 10}.000Z`, what: `link mn${n}` })
  const lines = await check([])
  t.is(lines.length, limits.lines + 1)
  t.is(lines.at(-1), 'and 30 more; see midonet status --verbose')
})

test('the problems of similarly named containers begin and end separately in the history', async (t) => {
  const { check, recorded } = world()
  for (const now of [['web-1', 'web-2'], ['web-1', 'web-2'], ['web-2']]) await check(now)
  t.deepEqual(recorded, [
    'problem begin store-unavailable: web-1',
    'problem begin store-unavailable: web-2',
    'problem end store-unavailable: web-1',
  ])
})
