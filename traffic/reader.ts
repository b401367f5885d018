/** The reading of the connections that the forwarder has not reported by itself yet. */
import type { WorkerSupervisor } from '../agent/worker/supervisor.ts'
import { type Coverage, limits as trafficLimits } from '../forwarder/observe/traffic.ts'
import { Emitter } from '../runtime/emitter.ts'

/** The number of times that one query reads the datapath's backlog of new connections. */
const readsMax = 128

type Forwarding = Pick<WorkerSupervisor, 'call' | 'connections' | 'denials'>

/** Emits the traffic that it reads as the worker's own reports, so that all watchers receive them. */
export class TrafficReader {
  /** Emits after each read. */
  readonly coverage = new Emitter<Coverage>()
  readonly #forwarding: Forwarding
  readonly #queues: (() => Promise<void>)[] = []

  constructor(forwarding: Forwarding) {
    this.#forwarding = forwarding
  }

  /** Makes each read wait for a watcher whose queue is bounded, so that a long backlog does not overflow it. */
  waitFor(settled: () => Promise<void>): void {
    this.#queues.push(settled)
  }

  /** Reads the backlog. `hasMore` is set if it was too long. @throws ForwardingError */
  async read() {
    for (let reads = 1; ; reads++) {
      const { state } = await this.#readOnce(undefined)
      await Promise.all(this.#queues.map((settled) => settled()))
      if (!state.hasMore || reads === readsMax) return state
    }
  }

  /** Reads the traffic of some ports, without waiting for the backlog of others. @throws ForwardingError */
  async readPorts(ports: readonly string[]): Promise<void> {
    const incomplete = new Set<string>()
    let remaining = ports
    for (let reads = 1; reads <= readsMax; reads++) {
      const { state, losses } = await this.#readOnce(remaining)
      for (const port of losses) incomplete.add(port)
      // The backlog of a flooding port never ends, and its report already says that it is incomplete.
      if (reads >= trafficLimits.finalSteps)
        remaining = remaining.filter((port) => !incomplete.has(port))
      if (!state.hasMore || remaining.length === 0) return
    }
  }

  async #readOnce(ports: readonly string[] | undefined) {
    const { connections, denials, coverage, ...state } = await this.#forwarding.call(
      'traffic',
      ports,
    )
    this.#forwarding.connections.emit(connections)
    if (denials.length > 0) this.#forwarding.denials.emit(denials)
    this.coverage.emit(coverage)
    return { state, losses: coverage.losses }
  }
}
