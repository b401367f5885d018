/** The BGP speaker of one router on this host: namespace, links, configuration and learned routes. */

import type { KernelRoute, Links, RouteMonitor } from '../../datapath/link.ts'
import type { Problem } from '../../text/problem/index.ts'
import type { LearnedRoute } from '../../topology/model.ts'
import type { Store } from '../../topology/store/store.ts'
import type { Run } from '../host/exec.ts'
import type { RoutingDaemon, Session, SpeakerConfig } from './daemon.ts'
import { learnedRoutes, writeLearned } from './learned.ts'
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

/** Access to the links and routes of an existing namespace. */
export interface NamespaceView {
  readonly links: Links
  readonly monitor: RouteMonitor
  close(): void
}

/** The dependencies of a speaker instance. */
export interface InstanceSettings {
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
  readonly #settings: InstanceSettings
  readonly #path: string
  readonly #daemon: RoutingDaemon
  #view: NamespaceView | undefined
  #router: BgpRouter
  #portByIndex = new Map<number, string>()
  #isDirty = true
  #ignored = 0
  #sessions: readonly Session[] = []

  constructor(settings: InstanceSettings, router: BgpRouter) {
    this.#settings = settings
    this.#router = router
    const name = speakerName(settings.host, router.id)
    this.#path = namespaceOf(name)
    this.#daemon = settings.openDaemon(name, this.#path)
  }

  get router(): BgpRouter {
    return this.#router
  }

  /** The sessions as of the last refresh. */
  get sessions(): readonly Session[] {
    return this.#sessions
  }

  /** The current problems of this speaker. */
  get problems(): readonly Problem[] {
    if (this.#ignored === 0) return []
    const [router, limit] = [this.#router.name, this.#settings.routesMax]
    return [{ code: 'bgp-route-limit', router, ignored: this.#ignored, limit }]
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
  async apply(router: BgpRouter, withdrawn: boolean): Promise<readonly string[]> {
    const { run, outer } = this.#settings
    this.#router = router
    const notes: string[] = []
    if (!(await this.#attach())) {
      this.#close()
      await createNamespace(run, this.#path)
      notes.push('namespace created')
    }
    const { links: inner } = this.#open()
    notes.push(...(await ensureLinks({ run, outer, inner, path: this.#path }, router.ports)))
    this.#indexPorts()
    followCarrier(outer, router.ports)
    await this.#daemon.apply(configOf(router, withdrawn, this.#settings.routesMax))
    return notes.map((what) => `BGP of router ${router.name}: ${what}`)
  }

  /** Restarts the daemon's processes if they have exited. @throws RoutingDaemonError */
  async supervise(): Promise<readonly string[]> {
    const notes = await this.#daemon.supervise()
    return notes.map((what) => `BGP of router ${this.#router.name}: ${what}`)
  }

  async refreshSessions(): Promise<void> {
    this.#sessions = await this.#daemon.sessions()
  }

  /** Processes pending route and link notifications from the kernel. This is cheap. */
  poll(): void {
    if (this.#view?.monitor.poll() === true) this.#isDirty = true
  }

  /** Copies the state of each port's interface to the port's link. */
  followLinks(): void {
    if (followCarrier(this.#settings.outer, this.#router.ports)) this.readAll()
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
      await writeLearned(this.#settings.store, this.#router.id, this.#settings.host, routes)
    } catch (error) {
      this.#isDirty = true
      throw error
    }
  }

  /** Stops the daemon and removes its namespace, links and learned routes. */
  async remove(): Promise<void> {
    const { run, outer, store, host } = this.#settings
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
    const { host, routesMax } = this.#settings
    const found = learnedRoutes(this.#router, host, kernel, portOf, routesMax)
    this.#ignored = found.ignored
    return found
  }

  #attach(): Promise<boolean> {
    return attachNamespace(this.#settings.run, this.#path, this.#daemon.process)
  }

  #open(): NamespaceView {
    if (this.#view !== undefined) return this.#view
    const view = this.#settings.openNamespace(this.#path)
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
  withdrawn: boolean,
  routesMax: number,
): SpeakerConfig {
  return {
    asn,
    routerId,
    networks: withdrawn ? [] : networks,
    // Prefixes beyond `routesMax` only cost memory, but the host's memory needs a bound too.
    prefixesMax: routesMax * 4,
    peers: ports
      .flatMap(({ peers }) => peers)
      .map(
        ({
          address,
          asn: peerAsn,
          holdTime = 180,
          keepAlive,
          connectRetry = 10,
          password,
          bfd,
        }) => ({
          address,
          asn: peerAsn,
          holdTime,
          keepAlive: keepAlive ?? Math.min(60, Math.floor(holdTime / 3)),
          connectRetry,
          password,
          bfd: bfd === true,
        }),
      ),
  }
}
