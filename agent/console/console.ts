/** The backend of the web console. */

import { createHash } from 'node:crypto'
import type { ConsoleView, Preview, TopologyView } from '../../api/console-view.ts'
import type { Operation } from '../../api/operation.ts'
import type { Names } from '../../text/names.ts'
import { formatProblem } from '../../text/problem/index.ts'
import { isEphemeral } from '../../topology/schema/host.ts'
import type { HostReport } from '../../topology/schema/report.ts'
import type { Store } from '../../topology/store/store.ts'
import type { DeniedTraffic } from '../flows/denied.ts'
import { type Parts, problemsOf } from '../status/collect.ts'
import { version } from '../version.ts'
import { Reports } from './reports.ts'
import { viewTopology } from './topology-view.ts'

/** The lifetime of the cached view. Docker's names can change without a change in the store. */
const namesMs = 2_000

/** The parts of a started agent. */
export type ConsoleParts = Parts & { readonly store: Store; readonly hostId: string }

/** Serves the console's view and previews. */
export class Console {
  readonly #parts: ConsoleParts
  readonly #reports: Reports
  readonly #stopWatching: () => void
  #shown:
    | { readonly atMs: number; readonly stamp: string; readonly topology: TopologyView }
    | undefined

  constructor(parts: ConsoleParts, denied: Pick<DeniedTraffic, 'list'>) {
    this.#parts = parts
    this.#reports = new Reports(parts.store, parts.hostId, () => collectReport(parts, denied))
    this.#stopWatching = parts.store.watch(({ changes }) => {
      if (changes.some(({ kind }) => !isEphemeral(kind))) this.#shown = undefined
    })
  }

  /** Returns the data of all pages. The topology is omitted if its stamp equals `known`. */
  async view(known: string): Promise<ConsoleView> {
    const { store, vteps } = this.#parts
    const reports = await this.#reports.collect()
    const { stamp, topology } = this.#topology()
    const hosts = store.list('host').map(({ id, name }) => {
      const report = reports.get(id)
      const addresses = store
        .list('zoneMember')
        .flatMap((one) => (one.host === id ? one.address : []))
      const isAlive = report !== undefined || store.get('hostAlive', id) !== undefined
      return { id, name, isAlive, addresses, report: report && { ...report, talks: undefined } }
    })
    return {
      stamp,
      ...(stamp !== known && { topology }),
      now: new Date().toISOString(),
      hosts: hosts.sort((a, b) => a.name.localeCompare(b.name)),
      switches: vteps?.status() ?? [],
    }
  }

  /** Lists the connections that a transaction would block. It throws the errors that the transaction would. */
  async preview(operations: readonly Operation[]): Promise<Preview> {
    const { store } = this.#parts
    // The main thread loads the simulator only for previews.
    const { previewChange } = await import('./preview.js')
    const reports = [...(await this.#reports.collect()).values()]
    const connections = new Map(
      reports
        .flatMap((one) => one.talks)
        .map((connection) => [
          [connection.src, connection.dst, connection.protocol, connection.port].join(),
          connection,
        ]),
    )
    const preview = await previewChange(store, this.#names(), [...connections.values()], operations)
    const isComplete =
      reports.length === store.list('host').length && reports.every((one) => !one.hasMoreTalks)
    return { ...preview, isPartial: preview.isPartial || !isComplete }
  }

  close(): void {
    this.#stopWatching()
    this.#reports.close()
  }

  #names(): Names {
    return this.#parts.driver?.names() ?? new Map()
  }

  #topology(): { readonly stamp: string; readonly topology: TopologyView } {
    const atMs = performance.now()
    if (this.#shown === undefined || atMs - this.#shown.atMs >= namesMs) {
      const topology = viewTopology(this.#parts.store, this.#names())
      const stamp = createHash('sha256').update(JSON.stringify(topology)).digest('base64url')
      this.#shown = { atMs, stamp, topology }
    }
    return this.#shown
  }
}

async function collectReport(
  parts: ConsoleParts,
  denied: Pick<DeniedTraffic, 'list'>,
): Promise<HostReport> {
  const { store, hostId: id, forwarding, speakers, settings, driver } = parts
  // A stopped worker is reported as a problem below.
  const [status, connections] = await Promise.all([
    forwarding?.status(),
    forwarding?.call('connections').catch(() => undefined),
  ])
  const { paths = [] } = status?.forwarder ?? {}
  return {
    id,
    host: id,
    version,
    datapath: status?.datapath?.kind ?? 'none',
    store: `${settings.store.split(':')[0]}${store.problem === undefined ? '' : ' (degraded)'}`,
    problems: [...new Set(problemsOf(parts, status, driver?.reconciler.known).map(formatProblem))],
    tunnels: paths
      .map(({ host, isSilent, mtu }) => ({
        to: store.get('host', host)?.name ?? host,
        isUp: !isSilent,
        mtu,
      }))
      .sort((a, b) => Number(a.isUp) - Number(b.isUp) || b.mtu - a.mtu),
    sessions: (speakers?.sessions() ?? []).map(({ router, peer, state, received, advertised }) => ({
      router,
      peer,
      state,
      received,
      advertised,
    })),
    refused: [...denied.list()],
    ...(connections ?? { talks: [], hasMoreTalks: true }),
  }
}
