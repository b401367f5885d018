/** The start of an agent beside agents of other versions. */
import test, { type ExecutionContext } from 'ava'
import { rejectOlderAgents } from '../../core/host/older-agents.ts'
import { announceAgent, oldestPeer } from '../../topology/host-format.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Draft } from '../../topology/store/store.ts'
import { codesOf, scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'

const since = '2026-01-01T00:00:00Z'

const run = (id: string, format: number) => (draft: Draft) => {
  draft.put('host', { id, name: `${id}-name` })
  announceAgent(draft, id, since)
  draft.put('hostFormat', { id, since, format })
}

async function begin(t: ExecutionContext, ...agents: ((draft: Draft) => void)[]) {
  const store = await openMemoryStore()
  for (const agent of agents) await store.transact(agent)
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  const start = (isManaged = false) =>
    rejectOlderAgents(scope, { store, hostId: 'own', isManaged }).then(
      () => 'started',
      (error: Error) => error.message,
    )
  return { store, clock, scope, start }
}

test('an agent starts beside the latest release, a later version and its own predecessor', async (t) => {
  const { start } = await begin(t, run('a', oldestPeer.format), run('b', 99), run('own', 6))
  t.is(await start(), 'started')
})

test('an agent does not start beside an older one, also if that announces no format', async (t) => {
  const silent = (draft: Draft) =>
    draft.put('hostAlive', { id: 'b', since: '2026-01-02T00:00:00Z' })
  const { start, clock } = await begin(t, run('a', 8), run('b', 9), silent, run('c', 9))
  const outcome = start()
  await clock.advance(60_000)
  t.regex(
    await outcome,
    /^the agent on a-name, b-name is older than 0.3.0 .*upgrade all hosts to 0.3.0/,
  )
})

test('an agent waits for the lease of a stopped older agent, and reports its return', async (t) => {
  const { start, clock, store, scope } = await begin(t, run('a', 8))
  const outcome = start()
  await clock.advance(10_000)
  await store.transact((draft) => draft.delete('hostAlive', 'a'))
  t.is(await outcome, 'started')
  t.deepEqual(await codesOf(scope), [])
  await store.transact(run('a', 8))
  t.deepEqual(await codesOf(scope), ['agent-unsupported'])
})

test('without etcd, only the member of a managed cluster ignores the older agents in its replica', async (t) => {
  const { start, clock, store } = await begin(t, run('a', 8))
  Object.defineProperty(store, 'problem', { value: { code: 'store-unreachable' } })
  t.is(await start(true), 'started')
  const outcome = start(false)
  await clock.advance(60_000)
  t.regex(await outcome, /^etcd is unreachable.*the agent on a-name/)
})
