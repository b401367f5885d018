/** The reading of the connections that the forwarder has not reported by itself yet. */
import type { WorkerSupervisor } from '../core/worker/supervisor.ts'
import { limits as trafficLimits } from '../forwarder/observe/traffic.ts'

/** The number of times that one query reads the datapath's backlog of new connections. */
const readsMax = 128

type Forwarding = Pick<WorkerSupervisor, 'call' | 'traffic'>

/** Has the worker send its reports, which precede the result of each call. */
export class TrafficReader {
  readonly #forwarding: Forwarding
  readonly #queues: (() => Promise<void>)[] = []

  constructor(forwarding: Forwarding) {
    this.#forwarding = forwarding
  }

  /** Makes each read wait for a watcher whose queue is bounded, so that a long backlog does not overflow it. */
  waitFor(settled: () => Promise<void>): void {
    this.#queues.push(settled)
  }

  /** Reads the backlog, and returns whether that has ended. @throws ForwardingError */
  async read(): Promise<boolean> {
    for (let reads = 1; reads <= readsMax; reads++) {
      const hasMore = await this.#forwarding.call('traffic', undefined)
      await Promise.all(this.#queues.map((settled) => settled()))
      if (!hasMore) return true
    }
    return false
  }

  /** Reads the traffic of some ports, without waiting for the backlog of others. @throws ForwardingError */
  async readPorts(ports: readonly string[]): Promise<void> {
    const incomplete = new Set<string>()
    const stop = this.#forwarding.traffic.watch(({ losses }) => {
      for (const { port } of losses) incomplete.add(port)
    })
    try {
      let remaining = ports
      for (let reads = 1; reads <= readsMax && remaining.length > 0; reads++) {
        if (!(await this.#forwarding.call('traffic', remaining))) return
        // The backlog of a flooding port never ends, and its report already says that it is incomplete.
        if (reads >= trafficLimits.finalSteps)
          remaining = remaining.filter((port) => !incomplete.has(port))
      }
    } finally {
      stop()
    }
  }
}
