/** `midonet flows --all` with hosts that answer, fail, stay silent, are down or are outdated. */
import test from 'ava'
import type { Flow } from '../../api/inspect-view.ts'
import { announceAgent } from '../../topology/host-format.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { acrossHosts, linesMax } from '../../traffic/history/all-hosts.ts'
import { coreOf } from '../diagnostics/core.ts'
import { scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'

const since = new Date(0).toISOString()
const ends = { from: 'web', to: 'db', src: '10.1.0.2', dst: '10.1.0.3', protocol: 'tcp' }
const flow = (port: number, verdict = 'passed'): Flow => ({
  ...ends,
  port,
  verdict,
  cause: '',
  packets: 1,
  last: since,
})

test('each connection has one line, and each incomplete record is named', async (t) => {
  const store = await openMemoryStore()
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  await store.transact((draft) => {
    for (const id of ['asker', 'busy', 'down', 'failing', 'silent']) {
      draft.put('host', { id, name: id })
      if (id !== 'down') announceAgent(draft, id, since)
    }
  })
  const many = Array.from({ length: 2 * linesMax }, (_, at) => flow(1_000 + at))
  acrossHosts(coreOf(scope, store, 'busy'), async () => ({
    flows: [...many, flow(80, 'refused')],
    isCut: false,
  }))
  acrossHosts(coreOf(scope, store, 'failing'), () =>
    Promise.reject(new Error('its worker has ended')),
  )
  const list = acrossHosts(coreOf(scope, store, 'asker'), async () => ({
    flows: [flow(80)],
    isCut: false,
  }))
  const listing = list({ all: true })
  await clock.advance(10_000)
  const { flows, gaps } = await listing
  t.is(flows.length, linesMax + 1)
  t.like(
    flows.find(({ port }) => port === 80),
    { verdict: 'refused', host: 'busy' },
  )
  t.deepEqual(
    gaps?.map(({ host, code, reason = code }) => `${host}: ${reason}`),
    [
      'busy: truncated',
      'down: its agent is down',
      'failing: its worker has ended',
      'silent: its agent has not answered in time',
    ],
  )
  t.deepEqual([...store.list('hostQuery'), ...store.list('hostAnswer')], [])
})
