/** Tests of the loops of the BGP speakers and the VTEP controllers, without daemons or switches. */
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { type AddressInfo, createServer } from 'node:net'
import { tmpdir } from 'node:os'
import test, { type ExecutionContext } from 'ava'
import { drainBefore, limits } from '../../bgp/drain.ts'
import { BgpSpeakers } from '../../bgp/speakers.ts'
import type { Scope } from '../../runtime/scope.ts'
import { DeletionGuard } from '../../topology/deletion-guard.ts'
import type { Draft, Store } from '../../topology/store/store.ts'
import { VtepControllers } from '../../vtep/controllers.ts'
import { codesOf, scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { eventually } from '../wait.ts'
import { FakeHost } from './fake.ts'
import { change, vtepWorld } from './vtep-world.ts'

/** Starts speakers on a host that lacks FRR. */
async function startSpeakers(t: ExecutionContext, scope: Scope, store: Store): Promise<void> {
  const runDir = mkdtempSync(`${tmpdir()}/midonet-bgp-`)
  t.teardown(() => rmSync(runDir, { recursive: true }))
  const { links, run } = new FakeHost()
  const speakers = new BgpSpeakers(scope, {
    store,
    links,
    run,
    runDir,
    frrDir: runDir,
    hostId: 'h1',
    routesMax: 10,
    deletionGuard: new DeletionGuard(),
    openNamespace: () => t.fail('no daemon can start'),
  })
  await speakers.adopt()
  speakers.start()
}

function putPeer(draft: Draft): void {
  draft.put('router', { id: 'r', adminUp: true, asn: 100 })
  const mac = '02:00:00:00:00:01'
  draft.put('port', {
    id: 'p',
    kind: 'router',
    router: 'r',
    adminUp: true,
    mac,
    addresses: ['10.0.1.1/30'],
  })
  draft.put('binding', { id: 'p', host: 'h1', interface: 'eth1' })
  draft.put('bgpPeer', { id: 'peer', router: 'r', asn: 3, address: '10.0.1.2' })
}

/** Returns whether any timer runs a pass within an hour. */
async function hasTimers(scope: Scope, clock: VirtualClock): Promise<boolean> {
  const passes = () => scope.loops.reduce((sum, loop) => sum + loop.passes, 0)
  await clock.until(() => true)
  const before = passes()
  return clock.until(() => passes() > before, 3_600_000)
}

test('a host without peers and switches sets no timer', async (t) => {
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  const store = await vtepWorld()
  await change(store, 'vtep', 'sw')
  await startSpeakers(t, scope, store)
  t.deepEqual(new VtepControllers(scope, store, 'h1').status(), [])
  t.false(await hasTimers(scope, clock))
  t.deepEqual(await codesOf(scope), [])
})

test('a failing daemon is reported, and delays the deletion of its peer only by the drain', async (t) => {
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  const store = await vtepWorld()
  await startSpeakers(t, scope, store)
  await store.transact(putPeer)
  await clock.advance(5_000)
  t.deepEqual(await codesOf(scope), ['bgp-failed'])
  const apply = (draft: Draft) => draft.delete('bgpPeer', 'peer')
  const startMs = clock.now()
  const deleted = drainBefore(scope, { store, host: 'h2' }, { kinds: ['bgpPeer'], apply }, () =>
    store.transact(apply),
  )
  t.true(await clock.until(() => store.get('bgpPeer', 'peer') === undefined))
  await deleted
  const extraMs = clock.now() - startMs - limits.drainingMs - limits.closedMs
  t.true(extraMs >= 0 && extraMs <= 2 * limits.advanceMs, `${extraMs} ms`)
  await clock.advance(1_000)
  t.deepEqual(store.list('bgpDrain'), [])
  t.deepEqual(await codesOf(scope), [])
  t.false(await hasTimers(scope, clock))
})

test('a controller reconnects to a switch that hangs up, until the switch is deleted', async (t) => {
  let connections = 0
  const server = createServer((socket) => {
    connections++
    socket.destroy()
  }).listen(0, '127.0.0.1')
  t.teardown(() => void server.close())
  await once(server, 'listening')
  const store = await vtepWorld({ managementPort: (server.address() as AddressInfo).port })
  const scope = scopeOf(t)
  const controllers = new VtepControllers(scope, store, 'h1')
  await eventually(t, () => connections >= 2, true)
  t.deepEqual(await codesOf(scope), ['vtep-connection-failed'])
  await change(store, 'vtep', 'sw')
  t.deepEqual(controllers.status(), [])
  t.false(scope.loops.some(({ name }) => name === 'vtep-controller'))
})
