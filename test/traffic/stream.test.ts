/** The stream of connections reports what it has lost. */
import test from 'ava'
import type { RecentContainers } from '../../policy/recent.ts'
import type { Gap } from '../../traffic/connection.ts'
import { TrafficStream } from '../../traffic/stream.ts'
import { scopeOf } from '../runtime/scope.ts'
import { Reports } from './reports.ts'

test('packets whose route was lost are a gap', (t) => {
  const reports = new Reports()
  const gaps: Gap[] = []
  const stream = new TrafficStream(scopeOf(t), reports, {} as RecentContainers)
  stream.watch((events) => gaps.push(...events.gaps))
  const counts = { packets: 1, connections: 1, firstMs: 0, lastMs: 0 }
  reports.send({ forwarded: [{ id: 7, route: undefined, merged: undefined, ...counts }] })
  t.deepEqual(gaps, [{ port: '', of: 'sent', reason: 'agent-failed' }])
})
