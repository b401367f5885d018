/** The supervisor's view of a forwarding worker that fails and restarts. The test plays the worker's part. */
import { EventEmitter } from 'node:events'
import { openSync } from 'node:fs'
import test, { type ExecutionContext } from 'ava'
import { AppliedMark } from '../../core/worker/applied-mark.ts'
import { limits, WorkerSupervisor } from '../../core/worker/supervisor.ts'
import type { WorkerData, WorkerRequest, WorkerSettings } from '../../core/worker/worker.ts'
import { Liveness } from '../../topology/liveness.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { leaseGraceMs } from '../../topology/store/store.ts'
import { scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { withStalls } from '../topology/stall.ts'

const since = '2026-01-01T00:00:00.000Z'

class ScriptedWorker extends EventEmitter {
  /** The changes of all batches, with a minus sign for a deletion. */
  readonly received: string[] = []
  readonly #mark: AppliedMark
  /** The status of each pool member. */
  readonly members: Record<string, string> = {}

  constructor({ mark }: WorkerData) {
    super()
    this.#mark = new AppliedMark(mark)
  }

  openDatapath(): void {
    const wakeFd = openSync('/dev/null', 'w')
    this.emit('message', { kind: 'ready', wakeFd, datapath: 'memory', why: '', features: [] })
  }

  apply(revision: number): void {
    if (this.#mark.reach(revision)) this.emit('message', { kind: 'applied' })
  }

  postMessage(request: WorkerRequest): void {
    for (const { kind, id, value } of 'batch' in request ? request.batch.changes : [])
      if (kind === 'poolMember') this.members[id] = value?.status ?? 'active'
    if (request.kind === 'close') queueMicrotask(() => this.emit('exit'))
    if (request.kind === 'batch')
      for (const { kind, id, value } of request.batch.changes)
        this.received.push(`${value === undefined ? '-' : ''}${kind}/${id}`)
  }

  async terminate(): Promise<number> {
    this.emit('exit')
    return 1
  }
}

test('only a running worker that has applied the store counts as forwarding', async (t) => {
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  const store = await openMemoryStore()
  scope.onClose(() => store.close())
  const workers: ScriptedWorker[] = []
  const supervisor = new WorkerSupervisor(scope, {
    store,
    liveness: new Liveness(scope, store, 'h1', async () => true),
    settings: { hostId: 'h1' } as WorkerSettings,
    startThread(data) {
      const worker = new ScriptedWorker(data)
      workers.push(worker)
      return worker
    },
  })
  t.false(supervisor.isForwarding)
  supervisor.start()
  await clock.advance(limits.startMs + limits.responseMs)
  await supervisor.started()
  t.false(supervisor.isForwarding, 'the worker has used up its start time')
  for (const index of [0, 1]) {
    const worker = workers[index] as ScriptedWorker
    worker.openDatapath()
    t.false(supervisor.isForwarding, 'the worker has no topology yet')
    worker.apply(store.revision)
    t.true(supervisor.isForwarding)
    await clock.advance(0)
    await worker.terminate()
    t.false(supervisor.isForwarding, 'the worker has exited')
    await clock.advance(limits.restartMs)
  }
})

/** Starts a worker that knows the hosts h2 and h3. `afterStall` commits as a stalled etcd does. */
async function startWithPeers(t: ExecutionContext) {
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  const store = await openMemoryStore()
  scope.onClose(() => store.close())
  await store.transact((draft) => {
    for (const id of ['h2', 'h3']) {
      draft.put('host', { id, name: id })
      draft.put('hostAlive', { id, since })
    }
  })
  const afterStall = withStalls(store)
  const workers: ScriptedWorker[] = []
  const startThread = (data: WorkerData) => {
    workers.push(new ScriptedWorker(data))
    return workers[0] as ScriptedWorker
  }
  const settings = { hostId: 'h1' } as WorkerSettings
  const liveness = new Liveness(scope, store, 'h1', async () => true)
  new WorkerSupervisor(scope, { store, liveness, settings, startThread }).start()
  await clock.advance(0)
  const worker = workers[0] as ScriptedWorker
  worker.openDatapath()
  return { clock, store, afterStall, received: () => worker.received.splice(0) }
}

test('after a stall, the worker loses only the hosts that do not return in time', async (t) => {
  const { clock, store, afterStall, received } = await startWithPeers(t)
  for (const id of ['h2', 'h3']) await afterStall((draft) => draft.delete('hostAlive', id))
  await clock.advance(leaseGraceMs - 1)
  await store.transact((draft) => draft.put('hostAlive', { id: 'h2', since }))
  t.deepEqual(received(), ['hostAlive/h2'])
  await clock.advance(1)
  t.deepEqual(received(), ['-hostAlive/h3'])
  await store.transact((draft) => draft.delete('hostAlive', 'h2'))
  t.deepEqual(received(), ['-hostAlive/h2'], 'a failover without a stall is not delayed')
})

test('an expired object does not outlive one that it refers to', async (t) => {
  const { clock, store, afterStall, received } = await startWithPeers(t)
  await afterStall((draft) => draft.delete('hostAlive', 'h2'))
  t.deepEqual(received(), [])
  await store.transact((draft) => draft.delete('host', 'h2'))
  t.deepEqual(received(), ['-hostAlive/h2', '-host/h2'])
  await clock.advance(leaseGraceMs)
  t.deepEqual(received(), [])
})

test('the removal of unreachable devices waits for the end of the grace period', async (t) => {
  const { clock, store, afterStall, received } = await startWithPeers(t)
  await store.transact((draft) => draft.delete('hostAlive', 'h3'))
  await clock.advance(limits.shrinkMs - 1)
  await afterStall((draft) => draft.delete('hostAlive', 'h2'))
  await clock.advance(leaseGraceMs - 1)
  t.deepEqual(received(), ['-hostAlive/h3'])
})

test('only the start and the stop of the agent allow an address without the worker', async (t) => {
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  const store = await openMemoryStore()
  scope.onClose(() => store.close())
  const workers: ScriptedWorker[] = []
  const supervisor = new WorkerSupervisor(scope, {
    store,
    liveness: new Liveness(scope, store, 'h1', async () => true),
    settings: { hostId: 'h1' } as WorkerSettings,
    startThread: (data) => workers[workers.push(new ScriptedWorker(data)) - 1] as ScriptedWorker,
  })
  await supervisor.openResolved([])
  supervisor.start()
  await clock.advance(0)
  await supervisor.openResolved([])
  const worker = workers[0] as ScriptedWorker
  worker.openDatapath()
  worker.apply(store.revision)
  const unconfirmed = t.throwsAsync(supervisor.openResolved([]), { code: 'STOPPED' })
  await worker.terminate()
  await unconfirmed
  await t.throwsAsync(supervisor.openResolved([]), { code: 'STOPPED' })
  await scope.close()
  await t.notThrowsAsync(supervisor.openResolved([]))
})

/** Starts an agent while h2 and h3 have no lease. Each has a member, and `probes` ends the probe of its kernel. */
async function startWithMembers(t: ExecutionContext) {
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  const store = await openMemoryStore()
  scope.onClose(() => store.close())
  await store.transact((draft) => {
    const adminUp = true
    draft.put('tunnelZone', { id: 'zone', encapsulation: 'vxlan' })
    draft.put('router', { id: 'r', adminUp })
    draft.put('loadBalancer', { id: 'lb', router: 'r', adminUp })
    draft.put('balancerPool', { id: 'web', loadBalancer: 'lb', adminUp })
    draft.put('bridge', { id: 'b', adminUp })
    draft.put('port', { id: 'b-r', kind: 'bridge', bridge: 'b', peer: 'r-b', adminUp })
    const link = { mac: '02:00:00:00:00:01', addresses: ['10.1.0.1/24'], peer: 'b-r' }
    draft.put('port', { id: 'r-b', kind: 'router', router: 'r', ...link, adminUp })
    for (const n of [1, 2, 3]) {
      const [host, id, address] = [`h${n}`, `m${n}`, `10.1.0.1${n}`]
      draft.put('host', { id: host, name: host })
      draft.put('zoneMember', { id: `zone_${host}`, zone: 'zone', host, address: `192.0.2.${n}` })
      draft.put('port', { id, kind: 'bridge', bridge: 'b', adminUp })
      draft.put('binding', { id, host, interface: id, tunnelKey: n })
      draft.put('poolMember', {
        id,
        pool: 'web',
        address,
        port: 80,
        weight: 1,
        adminUp,
        endpoint: id,
      })
    }
  })
  const probes = new Map<string, (responds: boolean | Promise<boolean>) => void>()
  const liveness = new Liveness(
    scope,
    store,
    'h1',
    (address, signal) =>
      new Promise((resolve) => {
        probes.set(`h${address.at(-1)}`, resolve)
        signal.addEventListener('abort', () => resolve(false))
      }),
  )
  const workers: ScriptedWorker[] = []
  new WorkerSupervisor(scope, {
    store,
    liveness,
    settings: { hostId: 'h1' } as WorkerSettings,
    startThread: (data) => workers[workers.push(new ScriptedWorker(data)) - 1] as ScriptedWorker,
  }).start()
  await clock.advance(0)
  return { clock, store, probes, workers }
}

test('the first worker waits for the probes, and loses only the members of dead hosts', async (t) => {
  const { clock, store, probes, workers } = await startWithMembers(t)
  const { revision } = store
  probes.get('h2')?.(true)
  await clock.advance(1_000)
  t.is(workers.length, 0)
  probes.get('h3')?.(false)
  await clock.advance(limits.probedMs)
  workers[0]?.openDatapath()
  t.deepEqual(workers[0]?.members, { m1: 'active', m2: 'active', m3: 'inactive' })
  await clock.advance(3_000)
  probes.get('h2')?.(false)
  await clock.advance(0)
  t.deepEqual(workers[0]?.members, { m1: 'active', m2: 'inactive', m3: 'inactive' })
  t.is(store.revision, revision)
  await store.transact((draft) => draft.put('hostAlive', { id: 'h3', since }))
  t.deepEqual(workers[0]?.members, { m1: 'active', m2: 'inactive', m3: 'active' })
  await store.transact((draft) =>
    draft.put('binding', { id: 'm2', host: 'h3', interface: 'm2', tunnelKey: 2 }),
  )
  t.deepEqual(workers[0]?.members, { m1: 'active', m2: 'active', m3: 'active' })
})

test('a probe that cannot be sent takes no member away', async (t) => {
  const { clock, probes, workers } = await startWithMembers(t)
  probes.get('h2')?.(true)
  probes.get('h3')?.(Promise.reject(new RangeError('no socket')))
  await clock.advance(limits.probedMs)
  workers[0]?.openDatapath()
  t.deepEqual(workers[0]?.members, { m1: 'active', m2: 'active', m3: 'active' })
})
