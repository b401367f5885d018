/** Tests of the parser of MIDONET_TEST_TIMERS. */
import test from 'ava'
import { doubtfulVariables } from '../../core/settings.ts'
import { readTimers } from '../../core/timers.ts'
import { timers } from '../lab/timers.ts'

test('without the variable every period keeps its default', (t) => {
  t.deepEqual(readTimers({}), {})
  t.deepEqual(readTimers({ MIDONET_TEST_TIMERS: '' }), {})
})

test('the agent reads the periods that the lab sets', (t) => {
  const periods = { reconcile: 2000, grace: 1000, lease: 3000 }
  t.deepEqual(timers(periods), { MIDONET_TEST_TIMERS: 'reconcile=2000,grace=1000,lease=3000' })
  t.deepEqual(readTimers(timers(periods)), periods)
  t.deepEqual(doubtfulVariables(timers(periods)), [])
})

for (const [text, message] of [
  ['grace', /"grace" is not of the form NAME=MILLISECONDS/],
  ['grace=1s', /"grace=1s" is not of the form/],
  ['grace=-1', /is not of the form/],
  ['grace=100,', /"" is not of the form/],
  ['pass=100', /"pass=100" names no timer; use reconcile, confirm/],
  ['grace=100,grace=200', /"grace=200" repeats a timer/],
  ['grace=0', /out of range; use 50 to 3600000 milliseconds/],
  ['grace=3600001', /out of range/],
  ['lease=2500', /not a whole number of seconds/],
] as const)
  test(`MIDONET_TEST_TIMERS=${text} is rejected`, (t) => {
    t.throws(() => readTimers({ MIDONET_TEST_TIMERS: text }), { code: 'INVALID_SETTING', message })
  })
