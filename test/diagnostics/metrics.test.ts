/** Tests of the Prometheus metrics. */
import test from 'ava'
import { Metrics } from '../../diagnostics/status/metrics.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { coreOf } from './core.ts'

test('a scrape shows the current state and nothing of the previous scrape', async (t) => {
  const store = await openMemoryStore()
  const scope = scopeOf(t, { clock: new VirtualClock() })
  const metrics = new Metrics(scope, { ...coreOf(scope, store), sections: () => ({}) })
  const addPool = (id: string) =>
    store.transact((draft) => {
      draft.put('loadBalancer', { id: 'front', adminUp: true })
      draft.put('balancerPool', { id, loadBalancer: 'front', adminUp: true })
    })
  const removePool = (id: string) => store.transact((draft) => draft.delete('balancerPool', id))
  await addPool('first')
  const before = await metrics.text()
  t.regex(before, /^midonet_pool_members\{pool="first",state="active"\} 0$/m)
  const withoutMemory = (text: string) => text.replace(/(?<=^midonet_agent_memory_bytes )\d+$/m, '')
  t.is(withoutMemory(await metrics.text()), withoutMemory(before))
  await addPool('second')
  await removePool('first')
  t.notRegex(await metrics.text(), /pool="first"/)
  await removePool('second')
  t.notRegex(await metrics.text(), /pool_members/)
  await addPool('third')
  t.regex(await metrics.text(), /pool="third"/)
})

test('the metrics count the passes of each task, repairs, and distinct problems', async (t) => {
  const scope = scopeOf(t, { clock: new VirtualClock() })
  const metrics = new Metrics(scope, {
    ...coreOf(scope, await openMemoryStore()),
    sections: () => ({}),
  })
  const problem = (reason: string) => ({ code: 'forwarding-stopped', reason }) as const
  await scope
    .loop({ name: 'probe', problem, pass: () => Promise.reject<void>(new Error('gone')) })
    .run()
  scope.addProblems('forwarding', () => [problem('gone')])
  scope.health.recordRepair('a link')
  const lines = (await metrics.text()).split('\n')
  for (const line of [
    'task_passes_total{task="probe"} 1',
    'task_failures_total{task="probe"} 1',
    'task_duration_seconds_total{task="probe"} 0',
    'repairs_total 1',
    'problems 1',
  ])
    t.true(lines.includes(`midonet_${line}`), line)
})
