/**
 * How a console hears of all hosts: it asks by a fact in the store, and each other agent answers with one.
 * Nothing is written while nobody looks, and no host needs a port or a certificate for it.
 */
import { isDeepStrictEqual } from 'node:util'
import createDebug from 'debug'
import { type HostReport, reportLimits } from '../../topology/schema/report.ts'
import type { Store } from '../../topology/store/store.ts'

const log = createDebug('midonet:console')

const limits = {
  lookMs: 500,
  /** A report is made so often at most. */
  freshMs: 2_000,
  /** A request stands so long after the console's last question. */
  requestMs: 30_000,
  /** What all hosts write together, in bytes a second: etcd keeps every version until it is compacted. */
  rate: 5_000,
} as const

export class Reports {
  readonly #store: Store
  readonly #host: string
  readonly #collect: () => Promise<HostReport>
  #own: { readonly atMs: number; readonly report: Promise<HostReport> } | undefined
  #askedMs = Number.NEGATIVE_INFINITY
  #nextWriteMs = 0
  #timer: NodeJS.Timeout | undefined

  constructor(store: Store, host: string, collect: () => Promise<HostReport>) {
    this.#store = store
    this.#host = host
    this.#collect = collect
    this.#timer = setTimeout(() => {
      this.#look()
        .catch((error) => log('no report: %s', error))
        .finally(() => this.#timer?.refresh())
    }, limits.lookMs).unref()
  }

  /** By host, of those that have answered; the others are asked. This host's own is not cut. */
  async ask(): Promise<ReadonlyMap<string, HostReport>> {
    this.#askedMs = performance.now()
    const all = [...this.#store.list('hostReport'), await this.#ownReport()]
    return new Map(all.map((report) => [report.id, report]))
  }

  close(): void {
    clearTimeout(this.#timer)
    this.#timer = undefined
  }

  #ownReport(): Promise<HostReport> {
    const atMs = performance.now()
    if (this.#own === undefined || atMs - this.#own.atMs >= limits.freshMs)
      this.#own = { atMs, report: this.#collect() }
    return this.#own.report
  }

  async #look(): Promise<void> {
    const [store, id, nowMs] = [this.#store, this.#host, performance.now()]
    const hosts = store.list('hostAlive').length
    const isAsking = hosts > 1 && nowMs - this.#askedMs < limits.requestMs
    if (isAsking !== (store.get('reportRequest', id) !== undefined))
      await store.transact((draft) =>
        isAsking ? draft.put('reportRequest', { id, host: id }) : draft.delete('reportRequest', id),
      )
    const standing = store.get('hostReport', id)
    if (store.list('reportRequest').every((request) => request.id === id)) {
      if (standing !== undefined) await store.transact((draft) => draft.delete('hostReport', id))
      return
    }
    if (standing !== undefined && nowMs < this.#nextWriteMs) return
    const report = cut(await this.#ownReport())
    if (isDeepStrictEqual(report, standing)) return
    this.#nextWriteMs = nowMs + (1000 * JSON.stringify(report).length * hosts) / limits.rate
    await store.transact((draft) => draft.put('hostReport', report))
  }
}

function cut(report: HostReport): HostReport {
  return {
    ...report,
    problems: report.problems.slice(0, reportLimits.problems),
    tunnels: report.tunnels.slice(0, reportLimits.tunnels),
    sessions: report.sessions.slice(0, reportLimits.sessions),
    refused: report.refused.slice(0, reportLimits.refused),
  }
}
