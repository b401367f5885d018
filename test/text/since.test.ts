import test from 'ava'
import { parseSince } from '../../text/since.ts'

const now = Date.parse('2026-03-10T12:00:00Z')
const since = (text: string) => new Date(parseSince(text, now)).toISOString()

test('--since accepts durations, ISO times and Unix times', (t) => {
  t.is(since('90s'), '2026-03-10T11:58:30.000Z')
  t.is(since('1h30m'), '2026-03-10T10:30:00.000Z')
  t.is(since(' 2D '), '2026-03-08T12:00:00.000Z')
  t.is(since('2026-03-09'), '2026-03-09T00:00:00.000Z')
  t.is(since('2026-03-09 08:15'), '2026-03-09T08:15:00.000Z')
  t.is(since('2026-03-09T08:15:30.5+02:00'), '2026-03-09T06:15:30.500Z')
  t.is(since('1773144000'), '2026-03-10T12:00:00.000Z')
})

test('--since rejects other text and shows the accepted forms', (t) => {
  for (const text of [
    '',
    '10',
    'yesterday',
    '10 minutes',
    '5ms',
    '-5m',
    '2026-02-31',
    '2026-13-01',
  ])
    t.throws(() => parseSince(text, now), { message: /^invalid time .*such as 10m/ }, text)
})
