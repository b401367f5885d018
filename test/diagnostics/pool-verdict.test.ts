/** The verdict of a trace to a pool whose members fail in different ways. */
import test from 'ava'
import type { Path } from '../../trace/path.ts'
import { verdictOf } from '../../trace/verdict.ts'

function failing(code: 'request-denied' | 'reply-denied'): Path {
  const cause = { code: 'policy', direction: 'ingress' } as const
  return { legs: [], unchecked: [], failure: { code, cause } }
}

test('a request to a pool counts as denied only if no member receives it', (t) => {
  const [denied, delivered] = [failing('request-denied'), failing('reply-denied')]
  t.is(verdictOf([denied, delivered]).code, 'reply-denied')
  t.is(verdictOf([delivered, denied]).code, 'reply-denied')
  t.is(verdictOf([denied, denied]).code, 'request-denied')
})

test('the verdict of a failing pool names a member whose kernel drops the request', (t) => {
  const denied = failing('request-denied')
  const cause = { code: 'container-drops', port: 'web', src: '10.0.1.2' } as const
  const dropped = { ...denied, failure: { code: 'request-denied', cause } } as const
  t.deepEqual(verdictOf([denied, dropped]), dropped.failure)
  t.deepEqual(verdictOf([dropped, denied]), dropped.failure)
})
