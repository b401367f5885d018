/** The reading of the connections that the forwarder has not reported by itself yet. */
import type { WorkerSupervisor } from '../core/worker/supervisor.ts'
import type { Clock } from '../runtime/clock.ts'
import { orAfter } from '../runtime/wait.ts'

/** The limits of one query. A flood makes each read slow, so their number alone does not bound the time. */
export const limits = {
  /** The number of times that it reads the datapath's backlog of new connections. */
  reads: 128,
  /** The time after which `midonet flows` responds with what is recorded. The API must respond within 14 s. */
  backlogMs: 10_000,
  /** The time for the backlog of a port whose record is already incomplete. */
  incompleteMs: 1_000,
} as const

/** How much of the backlog a query has read. Its first read includes all denials. */
export type Progress = 'all' | 'part' | 'nothing'

type Forwarding = Pick<WorkerSupervisor, 'call' | 'traffic'>

/** Has the worker send its reports, which precede the result of each call. */
export class TrafficReader {
  readonly #forwarding: Forwarding
  readonly #clock: Clock
  readonly #queues: (() => Promise<void>)[] = []

  constructor(forwarding: Forwarding, clock: Clock) {
    this.#clock = clock
    this.#forwarding = forwarding
  }

  /** Makes each read wait for a watcher whose queue is bounded, so that a long backlog does not overflow it. */
  waitFor(settled: () => Promise<void>): void {
    this.#queues.push(settled)
  }

  /**
   * Reads the backlog for at most `withinMs`. On a starved host, a single read can take longer. Its report then
   * arrives later, and the supervisor reports a worker that has failed meanwhile.
   * @throws ForwardingError
   */
  async read(withinMs: number): Promise<Progress> {
    const endMs = this.#clock.now() + withinMs
    let progress: Progress = 'nothing'
    for (let reads = 1; reads <= limits.reads && this.#clock.now() < endMs; reads++) {
      const remainingMs = endMs - this.#clock.now()
      const result = await orAfter(remainingMs, this.#readOnce(), undefined, this.#clock)
      if (result === undefined) break
      progress = result
      if (progress === 'all') break
    }
    return progress
  }

  async #readOnce(): Promise<Progress> {
    const hasMore = await this.#forwarding.call('traffic', undefined)
    await Promise.all(this.#queues.map((settled) => settled()))
    return hasMore ? 'part' : 'all'
  }

  /**
   * Reads the traffic of some ports, without waiting for the backlog of others. It has no time limit, because a report
   * without a loss must be complete.
   * @throws ForwardingError
   */
  async readPorts(ports: readonly string[]): Promise<void> {
    const endMs = this.#clock.now() + limits.incompleteMs
    const incomplete = new Set<string>()
    const stop = this.#forwarding.traffic.watch(({ losses }) => {
      for (const { port } of losses) incomplete.add(port)
    })
    try {
      let remaining = ports
      for (let reads = 1; reads <= limits.reads && remaining.length > 0; reads++) {
        if (!(await this.#forwarding.call('traffic', remaining))) return
        // The backlog of a flooding port never ends, and its report already says that it is incomplete.
        if (this.#clock.now() >= endMs)
          remaining = remaining.filter((port) => !incomplete.has(port))
      }
    } finally {
      stop()
    }
  }
}
