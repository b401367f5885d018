/** The supervisor's view of a forwarding worker that fails and restarts. The test plays the worker's part. */
import { EventEmitter } from 'node:events'
import { openSync } from 'node:fs'
import test from 'ava'
import { AppliedMark } from '../../core/worker/applied-mark.ts'
import { limits, WorkerSupervisor } from '../../core/worker/supervisor.ts'
import type { WorkerData, WorkerRequest, WorkerSettings } from '../../core/worker/worker.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'

class ScriptedWorker extends EventEmitter {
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

  postMessage({ kind }: WorkerRequest): void {
    if (kind === 'close') queueMicrotask(() => this.emit('exit'))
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
