/** Answers what the console's page asks. */

import { createHash } from 'node:crypto'
import type { ConsoleView, Preview, TopologyView } from '../../api/console-view.ts'
import type { Operation } from '../../api/operation.ts'
import type { Names } from '../../text/names.ts'
import { formatProblem } from '../../text/problem/index.ts'
import { isEphemeral } from '../../topology/schema/host.ts'
import type { HostReport } from '../../topology/schema/report.ts'
import type { Store } from '../../topology/store/store.ts'
import type { RefusedTraffic } from '../flows/denied.ts'
import { type Parts, problemsOf } from '../status/collect.ts'
import { version } from '../version.ts'
import { Reports } from './reports.ts'
import { viewTopology } from './topology-view.ts'

/** Docker's names change without the store: they are looked at so often. */
const namesMs = 2_000

export type ConsoleParts = Parts & { readonly store: Store; readonly hostId: string }

export class Console {
  readonly #parts: ConsoleParts
  readonly #reports: Reports
  readonly #stopWatching: () => void
  #shown:
    | { readonly atMs: number; readonly stamp: string; readonly topology: TopologyView }
    | undefined

  constructor(parts: ConsoleParts, refused: Pick<RefusedTraffic, 'list'>) {
    this.#parts = parts
    this.#reports = new Reports(parts.store, parts.hostId, () => collectReport(parts, refused))
    this.#stopWatching = parts.store.watch(({ changes }) => {
      if (changes.some(({ kind }) => !isEphemeral(kind))) this.#shown = undefined
    })
  }

  /** All that the pages show; the topology only if its stamp is not `known`. */
  async view(known: string): Promise<ConsoleView> {
    const { store, vteps } = this.#parts
    const reports = await this.#reports.ask()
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

  /** @throws what the transaction itself would be refused with */
  async preview(operations: readonly Operation[]): Promise<Preview> {
    const { store } = this.#parts
    // The simulator is the worker's: this thread loads it only for this.
    const { previewChange } = await import('./preview.js')
    const reports = [...(await this.#reports.ask()).values()]
    const talks = new Map(
      reports
        .flatMap((one) => one.talks)
        .map((talk) => [[talk.src, talk.dst, talk.protocol, talk.port].join(), talk]),
    )
    const preview = await previewChange(store, this.#names(), [...talks.values()], operations)
    const isWhole =
      reports.length === store.list('host').length && reports.every((one) => !one.hasMoreTalks)
    return { ...preview, isPartial: preview.isPartial || !isWhole }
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
  refused: Pick<RefusedTraffic, 'list'>,
): Promise<HostReport> {
  const { store, hostId: id, forwarding, speakers, settings, driver } = parts
  // Forwarding that does not run is among the problems.
  const [status, talks] = await Promise.all([
    forwarding?.status(),
    forwarding?.talks().catch(() => undefined),
  ])
  const { paths = [], tunnels = [] } = status?.forwarder ?? {}
  return {
    id,
    host: id,
    version,
    datapath: status?.datapath?.kind ?? 'none',
    store: `${settings.store.split(':')[0]}${store.problem === undefined ? '' : ', with a problem'}`,
    problems: [
      ...new Set(problemsOf(parts, status, driver?.reconciler.known).map(formatProblem)),
      ...tunnels.flatMap((one) =>
        one.problem === undefined ? [] : `tunnel ${one.interface}: ${one.problem}`,
      ),
    ],
    tunnels: paths
      .map(({ host, isSilent, mtu }) => ({
        to: store.get('host', host)?.name ?? host,
        isUp: !isSilent,
        mtu,
      }))
      .sort((a, b) => Number(a.isUp) - Number(b.isUp) || b.mtu - a.mtu),
    sessions: (speakers?.sessions() ?? []).map(({ router, peer, state, received, advertised }) => ({
      ...{ router, peer, state, received, advertised },
    })),
    refused: [...refused.list()],
    ...(talks ?? { talks: [], hasMoreTalks: true }),
  }
}
