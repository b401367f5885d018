/** Tests of the collection and formatting of the status. */
import test, { type ExecutionContext } from 'ava'
import { collectStatus, startingStatus } from '../../diagnostics/status/collect.ts'
import { addDerivedProblems } from '../../diagnostics/status/problems.ts'
import { formatStatus } from '../../diagnostics/status/status.ts'
import { DockerMirror, limits as mirrorLimits } from '../../driver/engine/mirror.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Store } from '../../topology/store/store.ts'
import { FakeDocker } from '../driver/fake-docker.ts'
import { scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { coreOf } from './core.ts'

function start(t: ExecutionContext, store: Store, sections = {}) {
  const scope = scopeOf(t)
  const core = coreOf(scope, store)
  addDerivedProblems(scope, core, true)
  const dependencies = {
    ...core,
    sections: () => sections,
    projectNotes: () => [],
    storeUrl: () => undefined,
  }
  return { scope, core, status: (check = false) => collectStatus(scope, dependencies, { check }) }
}

test('the status has the problems and repairs of the registry, and the sections of the features', async (t) => {
  const { scope, core, status } = start(t, await openMemoryStore(), { future: 7 })
  const findings = scope.findings()
  scope.onCheck(async () => findings.set([{ code: 'store-unavailable', reason: 'down' }]))
  scope.health.recordRepair('a link')
  t.like((await status()).problemDetails, [{ code: 'forwarding-stopped' }])
  const checked = await status(true)
  t.like(checked, {
    ready: false,
    future: 7,
    problemDetails: [{ code: 'store-unavailable' }, { code: 'forwarding-stopped' }],
  })
  t.regex(formatStatus(checked), /^PROBLEM down$/m)
  t.deepEqual(Object.keys(checked.repairs[0] ?? {}), ['time', 'what'])
  t.like(startingStatus(core.settings), {
    ready: false,
    problemDetails: [{ code: 'agent-starting' }],
  })
})

test('a network on several engines is one row with all its names', async (t) => {
  const store = await openMemoryStore()
  await store.transact((draft) => {
    draft.put('bridge', { id: 'b', adminUp: true })
    for (const [id, name] of Object.entries({ n1: 'shop', n2: 'shop', n3: 'store' })) {
      const subnets = [{ subnet: '10.3.0.0/24' }]
      draft.put('network', {
        id,
        host: id,
        bridge: 'b',
        ownsBridge: true,
        subnets,
        subnets6: [],
        options: {},
        internal: false,
        gatewayMode: 'virtual',
        mtu: 1450,
      })
      draft.put('dockerName', { id, host: id, names: [name] })
    }
  })
  const text = formatStatus(await start(t, store).status())
  t.deepEqual(text.match(/^.*10\.3\.0\.0.*$/gm), [
    'shop, store  10.3.0.0/24  -       1450  none    0',
  ])
})

test('a slow listing of networks does not make a responsive Docker a problem', async (t) => {
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  const core = coreOf(scope, await openMemoryStore())
  const engine = new FakeDocker()
  const docker = new DockerMirror(scope, {
    client: engine.client,
    store: core.store,
    host: core.hostId,
    driver: 'midonet',
  })
  const codes = async () => {
    const status = collectStatus(scope, {
      ...core,
      docker,
      sections: () => ({}),
      projectNotes: () => [],
      storeUrl: () => undefined,
    })
    await clock.advance(mirrorLimits.commandMs)
    return (await status).problemDetails?.map(({ code }) => code)
  }
  const release = new AbortController()
  t.teardown(() => release.abort())
  engine.client.networks = () => clock.sleep(60_000, release.signal).then(() => [])
  t.deepEqual(await codes(), [])
  engine.client.ping = () => clock.sleep(60_000, release.signal)
  engine.client.containers = () => clock.sleep(60_000, release.signal).then(() => [])
  t.deepEqual(await codes(), ['docker-not-responding'])
})
