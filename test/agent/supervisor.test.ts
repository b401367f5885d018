/** The supervisor's view of a forwarding worker that fails and restarts. The test plays the worker's part. */
import { EventEmitter } from 'node:events'
import { openSync } from 'node:fs'
import test, { type ExecutionContext } from 'ava'
import { AppliedMark } from '../../core/worker/applied-mark.ts'
import { limits, WorkerSupervisor } from '../../core/worker/supervisor.ts'
import type { WorkerData, WorkerRequest, WorkerSettings } from '../../core/worker/worker.ts'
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
  new WorkerSupervisor(scope, { store, settings, startThread }).start()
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
