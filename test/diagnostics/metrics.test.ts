/** Tests of the Prometheus metrics. */
import test from 'ava'
import { readSettings } from '../../agent/settings.ts'
import { Metrics } from '../../diagnostics/status/metrics.ts'
import { openDocker } from '../../driver/engine/docker.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'

test('a scrape shows the current state and nothing of the previous scrape', async (t) => {
  const store = await openMemoryStore()
  const settings = readSettings({ MIDONET_DOCKER_SOCKET: '/nonexistent/docker.sock' })
  const parts = { settings, docker: openDocker(settings.dockerSocket), store }
  const metrics = new Metrics(() => parts)
  const addPool = (id: string) =>
    store.transact((draft) => {
      draft.put('loadBalancer', { id: 'front', adminUp: true })
      draft.put('balancerPool', { id, loadBalancer: 'front', adminUp: true })
    })
  const removePool = (id: string) => store.transact((draft) => draft.delete('balancerPool', id))
  await addPool('first')
  const before = await metrics.text()
  t.regex(before, /^midonet_pool_members\{pool="first",state="active"\} 0$/m)
  t.is(await metrics.text(), before)
  await addPool('second')
  await removePool('first')
  t.notRegex(await metrics.text(), /pool="first"/)
  await removePool('second')
  t.notRegex(await metrics.text(), /pool_members/)
  await addPool('third')
  t.regex(await metrics.text(), /pool="third"/)
})
