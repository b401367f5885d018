/**
 * The exchange of host reports for the console. An agent whose console is open writes a request to the store,
 * and every other agent responds with a report. Nothing is written while no console is open, and no host
 * needs a listening port or a certificate.
 */
import { isDeepStrictEqual } from 'node:util'
import { idle, type Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onStore } from '../../runtime/trigger.ts'
import { until } from '../../runtime/wait.ts'
import { type HostReport, reportLimits } from '../../topology/schema/report.ts'
import type { Change, Store } from '../../topology/store/store.ts'
import { firstLines } from '../../traffic/history/server-names.ts'

const limits = {
  checkMs: 500,
  /** The minimum interval between two local reports. */
  freshMs: 2_000,
  /** The time that a request remains after the console's last poll. */
  requestMs: 30_000,
  /** The time that a command waits for the reports of other hosts. */
  waitMs: 3_000,
  /** The total write rate of all hosts in bytes per second. etcd retains every version until compaction. */
  rate: 5_000,
} as const

/** Requests the reports of other hosts, and responds to their requests. */
export class Reports {
  readonly #store: Store
  readonly #host: string
  readonly #collect: () => Promise<HostReport>
  #own: { readonly atMs: number; readonly report: Promise<HostReport> } | undefined
  #requestedMs = Number.NEGATIVE_INFINITY
  #nextWriteMs = 0
  readonly #scope: Scope
  readonly #loop: Loop

  constructor(scope: Scope, store: Store, host: string, collect: () => Promise<HostReport>) {
    this.#scope = scope
    this.#store = store
    this.#host = host
    this.#collect = collect
    const isRelevant = ({ kind }: Change) => kind === 'reportRequest' || kind === 'hostAlive'
    this.#loop = scope.loop({
      name: 'console-reports',
      triggers: [onStore(store, isRelevant)],
      retry: { firstMs: limits.checkMs, mostMs: limits.checkMs },
      pass: async () => {
        await this.#exchange()
        return store.list('reportRequest').length > 0 ? limits.checkMs : idle
      },
    })
  }

  /** Returns the available reports by host id, and renews the request. The local report is not truncated. */
  async collect(): Promise<ReadonlyMap<string, HostReport>> {
    this.#request()
    const all = [...this.#store.list('hostReport'), await this.#ownReport()]
    return new Map(all.map((report) => [report.id, report]))
  }

  /** Like `collect`, for a single query. It waits briefly for the other hosts, and renews the local report. */
  async collectAll(): Promise<ReadonlyMap<string, HostReport>> {
    const store = this.#store
    const isMissing = (id: string) => id !== this.#host && store.get('hostReport', id) === undefined
    this.#request()
    const { clock, signal } = this.#scope
    const isComplete = () => !store.list('hostAlive').some(({ id }) => isMissing(id))
    await until(store, isComplete, { withinMs: limits.waitMs, clock, signal })
    this.#own = undefined
    return this.collect()
  }

  #request(): void {
    this.#requestedMs = this.#scope.clock.now()
    if (this.#store.get('reportRequest', this.#host) === undefined) this.#loop.within(0)
  }

  #ownReport(): Promise<HostReport> {
    const atMs = this.#scope.clock.now()
    if (this.#own === undefined || atMs - this.#own.atMs >= limits.freshMs)
      this.#own = { atMs, report: this.#collect() }
    return this.#own.report
  }

  async #exchange(): Promise<void> {
    const store = this.#store
    const id = this.#host
    const nowMs = this.#scope.clock.now()
    const hosts = store.list('hostAlive').length
    const isRequesting = hosts > 1 && nowMs - this.#requestedMs < limits.requestMs
    if (isRequesting !== (store.get('reportRequest', id) !== undefined))
      await store.transact((draft) =>
        isRequesting
          ? draft.put('reportRequest', { id, host: id })
          : draft.delete('reportRequest', id),
      )
    const stored = store.get('hostReport', id)
    if (store.list('reportRequest').every((request) => request.id === id)) {
      if (stored !== undefined) await store.transact((draft) => draft.delete('hostReport', id))
      return
    }
    if (stored !== undefined && nowMs < this.#nextWriteMs) return
    const report = truncate(await this.#ownReport())
    if (isDeepStrictEqual(report, stored)) return
    this.#nextWriteMs = nowMs + (1000 * JSON.stringify(report).length * hosts) / limits.rate
    await store.transact((draft) => draft.put('hostReport', report))
  }
}

function truncate(report: HostReport): HostReport {
  const { allowed, isComplete, ...others } = report.traffic
  const fits =
    allowed.length <= reportLimits.allowed && report.refused.length <= reportLimits.refused
  return {
    ...report,
    traffic: {
      ...others,
      allowed: firstLines(allowed, reportLimits.allowed),
      isComplete: isComplete && fits,
    },
    problems: report.problems.slice(0, reportLimits.problems),
    tunnels: report.tunnels.slice(0, reportLimits.tunnels),
    sessions: report.sessions.slice(0, reportLimits.sessions),
    refused: firstLines(report.refused, reportLimits.refused),
  }
}
