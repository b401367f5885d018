/** The reading of the connections that the forwarder has not reported by itself yet. */
import type { WorkerSupervisor } from '../agent/worker/supervisor.ts'
import { hasCode } from '../text/error.ts'

/** The number of times that one query reads the datapath's backlog of new connections. */
const readsMax = 128

/** Returns whether a call has failed for a reason that the status reports as `forwarding-stopped`. */
export function isWorkerDown(error: unknown): boolean {
  return hasCode(error, 'STOPPED', 'TIMEOUT')
}

/** Emits the connections that it reads as the worker's own reports, so that all watchers receive them. */
export class TrafficReader {
  readonly #forwarding: Pick<WorkerSupervisor, 'call' | 'connections'>
  readonly #queues: (() => Promise<void>)[] = []

  constructor(forwarding: Pick<WorkerSupervisor, 'call' | 'connections'>) {
    this.#forwarding = forwarding
  }

  /** Makes each read wait for a watcher whose queue is bounded, so that a long backlog does not overflow it. */
  waitFor(settled: () => Promise<void>): void {
    this.#queues.push(settled)
  }

  /** Reads the backlog. `hasMore` is set if it was too long. @throws ForwardingError */
  async read() {
    for (let reads = 1; ; reads++) {
      const { connections, ...state } = await this.#forwarding.call('traffic')
      this.#forwarding.connections.emit(connections)
      await Promise.all(this.#queues.map((settled) => settled()))
      if (!state.hasMore || reads === readsMax) return state
    }
  }
}
