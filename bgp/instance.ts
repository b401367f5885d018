/** The BGP speaker of one router on this host: namespace, links, configuration and learned routes. */

import type { KernelRoute, Links, RouteMonitor } from '../datapath/link.ts'
import type { Run } from '../gateway/host/exec.ts'
import type { Problem } from '../problems/index.ts'
import type { BgpPeer, LearnedRoute } from '../topology/model.ts'
import type { Store } from '../topology/store/store.ts'
import type { BgpSession, DrainStage, PeerConfig, RoutingDaemon, SpeakerConfig } from './daemon.ts'
import { learnedRoutes, withoutRedundant, writeLearned } from './learned.ts'
import {
  attachNamespace,
  createNamespace,
  ensureLinks,
  followCarrier,
  namespaceOf,
  removeNamespace,
  speakerName,
} from './namespace.ts'
import type { BgpRouter } from './plan.ts'

const limits = {
  /** The default hold time, within which a peer notices a dead gateway. FRR's profile `datacenter` has it too. */
  holdS: 9,
  /** The time without a response after which FRR is reported. */
  silentMs: 3_000,
  /** FRR is restarted after this time and this number of failed queries. One failure may be a pause of the agent. */
  restartMs: 15_000,
  restartFailures: 3,
} as const

/** The state of the host that affects what its daemons advertise. */
export interface Advertising {
  /** Whether all networks are withdrawn. */
  readonly isWithdrawn: boolean
  readonly drainOf: (peer: string) => DrainStage | undefined
}

/** Access to the links and routes of an existing namespace. */
export interface NamespaceView {
  readonly links: Links
  readonly monitor: RouteMonitor
  /** Changes a kernel setting. */
  readonly configure: (setting: string, value: string) => void
  close(): void
}

/** The dependencies of a speaker instance. */
export interface InstanceDependencies {
  readonly store: Store
  readonly host: string
  readonly outer: Links
  readonly run: Run
  /** Opens an existing namespace and applies its kernel settings. */
  readonly openNamespace: (path: string) => NamespaceView
  /** Opens the daemon for a name from `speakerName` and the path of its namespace. */
  readonly openDaemon: (name: string, namespace: string) => RoutingDaemon
  /** The maximum number of learned destinations per router on this host. */
  readonly routesMax: number
}

/** Manages the namespace, links and daemon of one router, and stores the routes that the daemon learns. */
export class Instance {
  readonly #dependencies: InstanceDependencies
  readonly #path: string
  readonly #daemon: RoutingDaemon
  #view: NamespaceView | undefined
  #router: BgpRouter
  #portByIndex = new Map<number, string>()
  #isDirty = true
  #ignored = 0
  #sessions: readonly BgpSession[] = []
  #isQuerying = false
  /** The queries since the daemon last responded or was restarted. */
  #silence: { readonly sinceMs: number; failures: number } | undefined

  constructor(dependencies: InstanceDependencies, router: BgpRouter) {
    this.#dependencies = dependencies
    this.#router = router
    const name = speakerName(dependencies.host, router.id)
    this.#path = namespaceOf(name)
    this.#daemon = dependencies.openDaemon(name, this.#path)
  }

  get router(): BgpRouter {
    return this.#router
  }

  /** The BGP identifier that the daemon uses, if it has been configured. */
  get routerId(): string | undefined {
    return this.#daemon.routerId
  }

  /** The sessions as of the last refresh, or none if that failed. */
  get sessions(): readonly BgpSession[] {
    return this.#sessions
  }

  /** The current problems of this speaker. */
  get problems(): readonly Problem[] {
    const router = this.#router.name
    const limit = this.#dependencies.routesMax
    const silence = this.#silence
    const isSilent =
      silence !== undefined &&
      silence.failures > 0 &&
      performance.now() - silence.sinceMs >= limits.silentMs
    const ignored = this.#ignored
    return [
      ...(isSilent ? [{ code: 'bgp-unresponsive', router } as const] : []),
      ...(ignored === 0 ? [] : [{ code: 'bgp-route-limit', router, ignored, limit } as const]),
    ]
  }

  /**
   * Adopts the namespace of a previous agent without changing it. Returns false if there is none.
   * @throws GatewayError
   */
  async adopt(): Promise<boolean> {
    if (!(await this.#attach())) return false
    this.#open()
    return true
  }

  /** Reconciles the namespace, links and daemon, and returns the changes. @throws GatewayError, RoutingDaemonError */
  async apply(router: BgpRouter, advertising: Advertising): Promise<readonly string[]> {
    const { run, outer } = this.#dependencies
    this.#router = router
    const notes: string[] = []
    if (!(await this.#attach())) {
      this.#close()
      await createNamespace(run, this.#path)
      notes.push('namespace created')
    }
    const { links: inner, configure } = this.#open()
    notes.push(
      ...(await ensureLinks({ run, outer, inner, configure, path: this.#path }, router.ports)),
    )
    this.#indexPorts()
    followCarrier(outer, router.ports)
    await this.#daemon.apply(configOf(router, advertising, this.#dependencies.routesMax))
    return notes.map((what) => `BGP of router ${router.name}: ${what}`)
  }

  /** Restarts the daemon's processes if they have exited or hang. @throws RoutingDaemonError */
  async supervise(): Promise<readonly string[]> {
    const notes = [...(await this.#daemon.supervise())]
    const { sinceMs = 0, failures = 0 } = this.#silence ?? {}
    const hangs =
      failures >= limits.restartFailures && performance.now() - sinceMs >= limits.restartMs
    if (hangs && notes.length === 0) {
      await this.#daemon.restart()
      notes.push('FRR stopped responding and was restarted')
    }
    if (notes.length > 0) this.#silence = undefined
    return notes.map((what) => `BGP of router ${this.#router.name}: ${what}`)
  }

  /** Queries the sessions in the background, so that a daemon that hangs does not delay the other routers. */
  refreshSessions(): void {
    if (this.#isQuerying) return
    this.#isQuerying = true
    this.#silence ??= { sinceMs: performance.now(), failures: 0 }
    const silence = this.#silence
    const finish = (sessions: readonly BgpSession[] | undefined) => {
      this.#isQuerying = false
      this.#sessions = sessions ?? []
      if (sessions === undefined) silence.failures++
      else this.#silence = undefined
    }
    this.#daemon.sessions().then(finish, () => finish(undefined))
  }

  /** Processes pending route and link notifications from the kernel. This is cheap. */
  poll(): void {
    if (this.#view?.monitor.poll() === true) this.#isDirty = true
  }

  /** Copies the state of each port's interface to the port's link. */
  followLinks(): void {
    if (followCarrier(this.#dependencies.outer, this.#router.ports)) this.readAll()
  }

  /** Rereads all routes instead of relying on notifications. */
  readAll(): void {
    this.#view?.monitor.readAll()
    this.#isDirty = true
  }

  /** Stores the learned routes if they have changed. @throws StoreError, TopologyError */
  async storeRoutes(): Promise<void> {
    if (!this.#isDirty || this.#view === undefined) return
    this.#isDirty = false
    try {
      const { routes } = this.#learned(this.#view.monitor.routes.values())
      await writeLearned(this.#dependencies.store, this.#router.id, this.#dependencies.host, routes)
    } catch (error) {
      this.#isDirty = true
      throw error
    }
  }

  /** Deletes the learned routes that another gateway has too, so that all hosts use that one. @throws StoreError */
  async yieldRoutes(): Promise<void> {
    const { store, host } = this.#dependencies
    if (this.#view === undefined) return
    const { routes } = this.#learned(this.#view.monitor.routes.values())
    await writeLearned(store, this.#router.id, host, withoutRedundant(store, routes))
  }

  /** Stops the daemon and removes its namespace, links and learned routes. */
  async remove(): Promise<void> {
    const { run, outer, store, host } = this.#dependencies
    await this.#daemon.stop()
    this.#close()
    for (const { link } of this.#router.ports) outer.remove(link)
    await removeNamespace(run, this.#path)
    await writeLearned(store, this.#router.id, host, new Map<string, LearnedRoute>())
  }

  /** Releases the daemon, which keeps running. */
  close(): void {
    this.#close()
  }

  #learned(kernel: Iterable<KernelRoute>) {
    const portOf = (index: number) => this.#portByIndex.get(index)
    const { host, routesMax } = this.#dependencies
    const found = learnedRoutes(this.#router, host, kernel, portOf, routesMax)
    this.#ignored = found.ignored
    return found
  }

  #attach(): Promise<boolean> {
    return attachNamespace(this.#dependencies.run, this.#path, this.#daemon.process)
  }

  #open(): NamespaceView {
    if (this.#view !== undefined) return this.#view
    const view = this.#dependencies.openNamespace(this.#path)
    this.#view = view
    this.#isDirty = true
    this.#indexPorts()
    return view
  }

  #close(): void {
    this.#view?.close()
    this.#view = undefined
  }

  #indexPorts(): void {
    const ids = new Map(this.#router.ports.map(({ inner, id }) => [inner, id]))
    const found = (this.#view?.links.list() ?? []).flatMap(({ index, name }) => {
      const id = ids.get(name)
      return id === undefined ? [] : [[index, id] as const]
    })
    const isSame = found.every(([index, id]) => this.#portByIndex.get(index) === id)
    if (isSame && found.length === this.#portByIndex.size) return
    this.#portByIndex = new Map(found)
    this.#isDirty = true
  }
}

function configOf(
  { asn, routerId, ports, networks }: BgpRouter,
  { isWithdrawn, drainOf }: Advertising,
  routesMax: number,
): SpeakerConfig {
  return {
    asn,
    routerId,
    networks: isWithdrawn ? [] : networks,
    // Prefixes beyond `routesMax` only cost memory, but the host's memory needs a bound too.
    prefixesMax: routesMax * 4,
    peers: ports.flatMap(({ peers }) => peers).map((peer) => peerConfigOf(peer, drainOf(peer.id))),
  }
}

function peerConfigOf(peer: BgpPeer, drain: DrainStage | undefined): PeerConfig {
  const { address, asn, keepAlive, connectRetry = 10, password, bfd = false } = peer
  const holdTime = peer.holdTime ?? Math.max(limits.holdS, 3 * (keepAlive ?? 0))
  const timers = {
    holdTime,
    keepAlive: keepAlive ?? Math.min(60, Math.floor(holdTime / 3)),
    connectRetry,
  }
  return { address, asn, ...timers, password, bfd, drain }
}
