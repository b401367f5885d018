/** The stream of connections reports what it has lost, and keeps little of what it has reported. */
import { setImmediate } from 'node:timers/promises'
import test from 'ava'
import type { RecentContainers } from '../../policy/recent.ts'
import { collectGarbage } from '../../runtime/garbage.ts'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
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

for (const [server, dst] of [
  ['the DNS proxy', dnsProxyAddress],
  ['another server', '44.1.0.1'],
] as const)
  test(`the trace of a connection to ${server} is not kept`, async (t) => {
    const reports = new Reports()
    const recent = { dnsNames: () => [] } as unknown as RecentContainers
    const gaps: Gap[] = []
    new TrafficStream(scopeOf(t), reports, recent).watch((events) => gaps.push(...events.gaps))
    const counts = { id: 7, packets: 1, connections: 1, firstMs: 0, lastMs: 0 }
    const send = () => {
      const trip = { there: { typedSteps: [] } } as never
      const sent = { protocol: 17, src: '10.1.0.2', dst, srcPort: 9, dstPort: 53 }
      reports.send({ forwarded: [{ ...counts, route: { from: 'app', sent, trip } }] })
      return new WeakRef(trip)
    }
    const trace = send()
    await setImmediate()
    collectGarbage()
    t.is(trace.deref(), undefined)
    reports.send({ forwarded: [counts] })
    t.deepEqual(gaps, [], 'later packets still find their entry')
  })
