/** The gaps of the history: their times, their bound, and the time between two agents. */
import { statSync, utimesSync } from 'node:fs'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { gapTexts } from '../../api/inspect-text.ts'
import { Scope } from '../../runtime/scope.ts'
import { Gaps, limits } from '../../traffic/history/gaps.ts'
import { scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { temporaryFolder } from './observed-host.ts'

function hostOf(t: ExecutionContext) {
  const clock = new VirtualClock()
  const root = scopeOf(t, { clock })
  const folder = temporaryFolder(t)
  t.teardown(() => root.close())
  const start = () => {
    const scope = new Scope(root)
    return { scope, gaps: new Gaps(scope, { stateDir: folder, runDir: folder }) }
  }
  return { clock, folder, start }
}

const overload = { port: 'p', of: 'sent', reason: 'overload' } as const

test('the gaps of an agent survive its kill, which is a gap too', async (t) => {
  const { clock, start } = hostOf(t)
  const { gaps } = start()
  t.deepEqual(gaps.list(), [], 'the first agent of a host has missed nothing')
  for (const of of ['sent', 'denials', 'sent'] as const) gaps.add({ ...overload, of }, 'web')
  await clock.advance(0)
  const next = start()
  t.like(next.gaps.list(), [
    { code: 'overload', container: 'web', isOfDenials: undefined },
    { code: 'overload', container: 'web', isOfDenials: true },
    { code: 'agent-killed' },
  ])
  await next.scope.close()
  t.like(start().gaps.list().slice(2), [{ code: 'agent-killed' }, { code: 'agent-down' }])
})

test('an idle agent shows that it runs without a write to its state', async (t) => {
  const { clock, folder, start } = hostOf(t)
  start()
  const file = join(folder, 'traffic-gaps')
  utimesSync(file, 1, 1)
  await clock.advance(360 * limits.aliveMs)
  t.is(statSync(file).mtimeMs, 1_000)
  t.true(Date.now() - statSync(join(folder, 'traffic-alive')).mtimeMs < 60_000)
})

test('gaps beyond the bound are joined, so that their time stays covered', (t) => {
  const { gaps } = hostOf(t).start()
  const sinceMs = Date.now() - 3_600_000
  gaps.add({ ...overload, reason: 'agent-failed' }, undefined)
  for (let n = 0; n < 3 * limits.kept; n++) gaps.add({ ...overload, sinceMs: sinceMs + n }, `c${n}`)
  const listed = gaps.list()
  t.is(listed.length, limits.kept)
  t.like(listed, [
    { code: 'agent-failed' },
    { code: 'overload', container: undefined, first: new Date(sinceMs).toISOString() },
  ])
})

test('the text names the latest gaps with their times, and counts the others', (t) => {
  const at = (day: number, time: string) => `2026-01-0${day}T${time}.000Z`
  const gaps = [
    { code: 'waiting' },
    { code: 'agent-killed', host: 'h2', first: at(2, '23:59:50'), last: at(3, '00:00:07') },
    { code: 'no-sensor', first: at(1, '08:00:00'), last: at(1, '08:00:00') },
    { code: 'agent-down', first: at(2, '09:14:02'), last: at(2, '09:14:09') },
    {
      ...{ code: 'overload', container: 'web', isOfDenials: true },
      first: at(4, '10:00:00'),
      last: at(4, '10:00:00'),
    },
  ]
  t.deepEqual(gapTexts(gaps), [
    'Earlier gaps: 1. midonet flows --json lists them.',
    'The agent was stopped from 2026-01-02 09:14:02 to 09:14:09 UTC. The denials of that time are missing.',
    'The agent on host h2 was down from 2026-01-02 23:59:50 to 2026-01-03 00:00:07 UTC, after a crash or a kill. ' +
      'Connections of that time may be missing.',
    'Some denials of web at 2026-01-04 10:00:00 UTC may be missing: its packets came too fast.',
    'The latest connections are not recorded yet, because the agent is busy. Try again.',
  ])
})
