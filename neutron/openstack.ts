/**
 * The OpenStack integration. It serves the Neutron plugin and `mm-ctl`, and maintains physical networks and
 * metadata.
 */

import { createHash } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { ApiError } from '../api/error.ts'
import { requests } from '../api/neutron-objects/resource.ts'
import { readRequest } from '../api/request.ts'
import type { Settings } from '../core/settings.ts'
import type { Links } from '../datapath/link.ts'
import { formatProblem } from '../problems/index.ts'
import { idle, type Loop } from '../runtime/loop.ts'
import type { Scope } from '../runtime/scope.ts'
import { until } from '../runtime/wait.ts'
import type { DeletionGuard } from '../topology/deletion-guard.ts'
import type { Store } from '../topology/store/store.ts'
import { openMetadataProxy, reconcileMetadataPort } from './metadata.ts'
import type { Nova } from './metadata-proxy.ts'
import { bindPhysicalNetworks, findUnboundNetworks } from './physical.ts'
import { Plugging, type PluggingDependencies } from './plugging.ts'
import { collectStatusReport, type StatusReport } from './status-report.ts'
import { NeutronSync } from './sync.ts'
import { WorkerLease } from './worker-lease.ts'

const limits = {
  reconcileMs: 1_000,
  /** The duration of the plugin's long poll for status changes. */
  longPollMs: 10_000,
  /** The largest share of time to spend on checks for such changes. */
  checkShare: 1 / 20,
} as const

/** The dependencies of the integration. */
export interface OpenStackDependencies {
  readonly settings: Pick<
    Settings,
    'physicalNetworks' | 'metadataServer' | 'metadataSecret' | 'metadataCa'
  >
  readonly store: Store
  readonly hostId: string
  readonly links: Links
  readonly deletionGuard: DeletionGuard
  readonly forwarding: PluggingDependencies['forwarding']
}

/** The integration. It is idle unless OpenStack uses this agent. */
export class OpenStack {
  readonly #scope: Scope
  readonly #dependencies: OpenStackDependencies
  readonly #sync: NeutronSync
  readonly #plugging: Plugging
  readonly #lease: WorkerLease
  readonly #verifications: Loop
  #hasProxy = false
  /** The reason why the last request to nova's metadata service failed. */
  #metadataFailure: string | undefined

  constructor(scope: Scope, dependencies: OpenStackDependencies) {
    const { settings, store, hostId, deletionGuard } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    this.#sync = new NeutronSync(scope, store, deletionGuard)
    this.#plugging = new Plugging(scope, { ...dependencies, received: countReceived })
    this.#lease = new WorkerLease(store, hostId, () => scope.clock.now())
    this.#verifications = scope.loop({
      name: 'openstack-verification',
      firstMs: idle,
      hasCooldown: false,
      pass: () => this.#sync.verify(),
    })
    scope.loop({
      name: 'openstack-host',
      retry: { firstMs: limits.reconcileMs, mostMs: limits.reconcileMs },
      hasCooldown: false,
      problem: (reason) => ({ code: 'openstack-host-failed', reason }),
      pass: () => this.#reconcile(),
    })
    scope.addProblems('openstack', () => {
      const reason = this.#metadataFailure
      const url = settings.metadataServer ?? ''
      return [
        reason === undefined ? undefined : { code: 'openstack-metadata-failed', url, reason },
        ...findUnboundNetworks(store),
      ]
    })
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
        this.#verifications.within(0)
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

  /** Fails while the store is unreachable, because the replica may be stale. The plugin then tries another agent. */
  #requireStore(): void {
    const { problem } = this.#dependencies.store
    if (problem !== undefined) throw new ApiError('BUSY', formatProblem(problem))
  }

  /** Returns the status report when its digest differs from `known`, or when the long poll ends. */
  async #awaitStatusReport(
    known: string | undefined,
  ): Promise<StatusReport & { readonly digest: string }> {
    const { store } = this.#dependencies
    const { clock, signal } = this.#scope
    const deadlineMs = clock.now() + limits.longPollMs
    let isOver = false
    for (;;) {
      this.#requireStore()
      const revision = store.revision
      const begunMs = clock.now()
      const news = collectStatusReport(store)
      const digest = createHash('sha256').update(JSON.stringify(news)).digest('hex')
      if (digest !== known || isOver) return { ...news, digest }
      const pauseMs = Math.min((clock.now() - begunMs) / limits.checkShare, limits.reconcileMs)
      await clock.sleep(pauseMs, signal)
      const withinMs = deadlineMs - clock.now()
      const hasChanged = () => store.revision !== revision
      isOver = withinMs <= 0 || !(await until(store, hasChanged, { withinMs, signal, clock }))
    }
  }

  #novaOf(url: string): Nova {
    const { metadataSecret: secret = '', metadataCa } = this.#dependencies.settings
    const report = (reason: string | undefined) => {
      this.#metadataFailure = reason
    }
    const ca = metadataCa === undefined ? undefined : readFileSync(metadataCa)
    return { url, secret, report, ca }
  }

  /** Returns the delay until the next pass. */
  async #reconcile(): Promise<number> {
    const { settings, store, links, hostId } = this.#dependencies
    const { physicalNetworks, metadataServer: url } = settings
    const pairs = (physicalNetworks?.split(',') ?? []).map((pair) => pair.trim().split(':'))
    const interfaces = new Map(pairs.map(([network = '', name = '']) => [network, name]))
    await bindPhysicalNetworks({ store, hostId, links, interfaces })
    if (url !== undefined && !this.#hasProxy) {
      this.#scope.onClose(await openMetadataProxy(store, links, this.#novaOf(url)))
      this.#hasProxy = true
    }
    await reconcileMetadataPort(store, hostId, url !== undefined)
    return url === undefined && interfaces.size === 0 ? idle : limits.reconcileMs
  }
}

/** Returns the received packets per interface from proc_pid_net(5), because /sys may be of another namespace. */
function countReceived(): ReadonlyMap<string, number> {
  const lines = readFileSync('/proc/self/net/dev', 'utf8').matchAll(/^ *(\S+): *\d+ +(\d+)/gm)
  return new Map([...lines].map(([, name = '', frames]) => [name, Number(frames)]))
}
