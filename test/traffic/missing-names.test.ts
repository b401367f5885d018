/** The problem of a denied connection without a TLS server name. */
import test from 'ava'
import { formatProblem } from '../../problems/index.ts'
import { Emitter } from '../../runtime/emitter.ts'
import type { Connection, TrafficEvents } from '../../traffic/connection.ts'
import { limits, reportMissingNames } from '../../traffic/missing-names.ts'
import { Site } from '../isolation/site.ts'
import { hostile } from '../isolation/suite.ts'
import { scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'

test('the latest destinations without a name are problems for a while', async (t) => {
  const { store } = await Site.open((plan) => {
    plan.network(1)
    plan.container(hostile, { policy: { egress: ['*.example:443', 'a.test:8443/tls'] } })
  })
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock, print() {} })
  const stream = new Emitter<TrafficEvents>()
  reportMissingNames(scope, { stream, reader: store, names: new Map() })
  const deny = (name: string, more: Partial<Connection> = {}) => {
    const connection: Connection = {
      client: { port: hostile.id, address: hostile.ip },
      server: { port: '', address: '44.1.0.1' },
      ...{ protocol: 6, port: 443, connections: 1, packets: 1, firstMs: 0, lastMs: 0 },
      dnsNames: ['unlisted.test', name],
      hello: { name: '', isSilent: false },
      verdict: 'denied',
      cause: { reason: 'server-name', by: '' },
      ...more,
    }
    stream.emit({ connections: [connection], gaps: [] })
  }
  const remedies = async () =>
    (await scope.health.problems()).flatMap(
      (one) => /or (.*), which/.exec(formatProblem(one))?.[1] ?? [],
    )

  deny('a.example', { verdict: 'observed' })
  deny('a.example', { hello: { name: 'other.test', isSilent: false } })
  deny('a.example', { cause: { reason: 'tls-limit', by: '' } })
  deny('a b.example')
  t.deepEqual(await remedies(), [])
  for (const _ of [1, 2]) deny('a.example')
  deny('a.test', { port: 8443 })
  t.deepEqual((await remedies()).sort(), [
    'add a.example:443/tcp',
    'replace the entry with a.test:8443',
  ])
  for (let at = 0; at < 20; at++) deny(`n${at}.example`)
  t.is((await remedies()).length, limits.destinations)
  await clock.advance(limits.shownMs)
  t.deepEqual(await remedies(), [])
})
