/**
 * The OpenStack integration. It serves the Neutron plugin and `mm-ctl`, and maintains physical networks and
 * metadata.
 */

import { createHash } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import createDebug from 'debug'
import type { Settings } from '../../agent/settings.ts'
import { ApiError } from '../../api/error.ts'
import { readRequest } from '../../api/request.ts'
import type { Links } from '../../datapath/link.ts'
import { errorMessage } from '../../text/error.ts'
import { formatProblem, type Problem } from '../../text/problem/index.ts'
import type { DeletionGuard } from '../../topology/deletion-guard.ts'
import type { Store } from '../../topology/store/store.ts'
import type { Nova } from '../neutron/metadata-proxy.ts'
import { requests } from '../neutron/objects/resource.ts'
import { bindPhysicalNetworks, findUnboundNetworks } from '../neutron/physical.ts'
import { Plugging, type PluggingHost } from '../neutron/plugging.ts'
import { collectStatusReport, type StatusReport } from '../neutron/status-report.ts'
import { NeutronSync } from '../neutron/sync.ts'
import { WorkerLease } from '../neutron/worker-lease.ts'
import { openMetadataProxy, reconcileMetadataPort } from './metadata.ts'

const log = createDebug('midonet:neutron')

const limits = {
  reconcileMs: 1_000,
  /** The duration of the plugin's long poll for status changes, and the interval between checks. */
  longPollMs: 10_000,
  checkMs: 25,
  /** The largest share of time to spend on these checks. */
  checkShare: 1 / 20,
} as const

interface Host {
  readonly store: Store
  readonly hostId: string
  readonly links: Links
  readonly held: DeletionGuard
  readonly forwarding: PluggingHost['forwarding']
}

/** The integration. It is idle unless OpenStack uses this agent. */
export class OpenStack {
  readonly #host: Host
  readonly #sync: NeutronSync
  readonly #plugging: Plugging
  readonly #lease: WorkerLease
  #closeProxy: (() => void) | undefined
  #problem: Problem | undefined
  #metadataProblem: Problem | undefined
  #isClosed = false

  constructor(settings: Settings, host: Host) {
    this.#host = host
    this.#sync = new NeutronSync(host.store, host.held)
    this.#plugging = new Plugging({ ...host, received: countReceived })
    this.#lease = new WorkerLease(host.store, host.hostId)
    void this.#reconcile(settings)
  }

  get problems(): readonly Problem[] {
    const own = [this.#problem, this.#metadataProblem].filter((one) => one !== undefined)
    return [...own, ...this.#sync.problems, ...findUnboundNetworks(this.#host.store)]
  }

  get repairs(): NeutronSync['repairs'] {
    return this.#sync.repairs
  }

  /** Handles `POST /neutron/CALL`. @throws ApiError, TopologyError, StoreError */
  async handle(call: string, body: unknown): Promise<object> {
    switch (call) {
      case 'changes': {
        const { changes, repair } = readRequest(call, requests.changes, body)
        return { refused: await this.#sync.apply(changes, repair) }
      }
      case 'compare': {
        const { revisions } = readRequest(call, requests.compare, body)
        this.#requireStore()
        this.#sync.verify().catch((error) => log('cannot verify the Neutron objects: %s', error))
        return { differences: this.#sync.compare(revisions) }
      }
      case 'lease':
        return { term: await this.#lease.acquire(readRequest(call, requests.lease, body).holder) }
      case 'news':
        return this.#awaitStatusReport(readRequest(call, requests.news, body).known)
      case 'plug': {
        const request = readRequest(call, requests.plug, body)
        await this.#plugging.plug(request.port, request.interface)
        return {}
      }
      case 'unplug':
        await this.#plugging.unplug(readRequest(call, requests.unplug, body).port)
        return {}
      default:
        throw new ApiError(
          'NOT_FOUND',
          `unknown call; use one of ${Object.keys(requests).join(', ')}`,
        )
    }
  }

  close(): void {
    this.#isClosed = true
    this.#sync.close()
    this.#plugging.close()
    this.#closeProxy?.()
  }

  /** Fails while the store is unreachable, because the replica may be stale. The plugin then tries another agent. */
  #requireStore(): void {
    const { problem } = this.#host.store
    if (problem !== undefined) throw new ApiError('BUSY', formatProblem(problem))
  }

  /** Returns the status report when its digest differs from `known`, or when the long poll ends. */
  async #awaitStatusReport(
    known: string | undefined,
  ): Promise<StatusReport & { readonly digest: string }> {
    const { store } = this.#host
    const deadline = performance.now() + limits.longPollMs
    const isOver = () => this.#isClosed || performance.now() > deadline
    for (;;) {
      this.#requireStore()
      const revision = store.revision
      const begunMs = performance.now()
      const news = collectStatusReport(store)
      const digest = createHash('sha256').update(JSON.stringify(news)).digest('hex')
      if (digest !== known || isOver()) return { ...news, digest }
      await sleep(Math.min((performance.now() - begunMs) / limits.checkShare, limits.reconcileMs))
      while (store.revision === revision && !isOver()) await sleep(limits.checkMs)
    }
  }

  #novaOf(url: string, { metadataSecret: secret = '', metadataCa }: Settings): Nova {
    const report = (reason: string | undefined) => {
      this.#metadataProblem =
        reason === undefined ? undefined : { code: 'openstack-metadata-failed', url, reason }
    }
    return {
      url,
      secret,
      report,
      ...(metadataCa !== undefined && { ca: readFileSync(metadataCa) }),
    }
  }

  async #reconcile(settings: Settings): Promise<void> {
    const { physicalNetworks, metadataServer: url } = settings
    const { store, links, hostId } = this.#host
    const pairs = (physicalNetworks?.split(',') ?? []).map((pair) => pair.trim().split(':'))
    const interfaces = new Map(pairs.map(([network = '', name = '']) => [network, name]))
    while (!this.#isClosed) {
      try {
        await bindPhysicalNetworks({ ...this.#host, interfaces })
        if (url !== undefined)
          this.#closeProxy ??= await openMetadataProxy(store, links, this.#novaOf(url, settings))
        await reconcileMetadataPort(store, hostId, url !== undefined)
        this.#problem = undefined
        if (url === undefined && interfaces.size === 0) return
      } catch (error) {
        this.#problem = { code: 'openstack-host-failed', reason: errorMessage(error) }
      }
      await sleep(limits.reconcileMs, undefined, { ref: false })
    }
  }
}

/** Returns the received packets per interface from proc_pid_net(5), because /sys may be of another namespace. */
function countReceived(): ReadonlyMap<string, number> {
  const lines = readFileSync('/proc/self/net/dev', 'utf8').matchAll(/^ *(\S+): *\d+ +(\d+)/gm)
  return new Map([...lines].map(([, name = '', frames]) => [name, Number(frames)]))
}
