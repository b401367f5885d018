/**
 * The BGP speakers of this host. A router gets a routing daemon if it has an AS number and a peer in the
 * subnet of a locally bound port. The store determines the daemons and receives their learned routes.
 */

import { setTimeout as sleep } from 'node:timers/promises'
import createDebug from 'debug'
import type { Links } from '../../datapath/link.ts'
import { errorMessage } from '../../text/error.ts'
import type { Problem } from '../../text/problem/index.ts'
import { type Repair, recordRepair } from '../../text/repair.ts'
import { DeletionGuard } from '../../topology/deletion-guard.ts'
import type { BgpPeer, Kind } from '../../topology/model.ts'
import type { ChangeBatch, Store } from '../../topology/store/store.ts'
import { type Run, runCommand } from '../host/exec.ts'
import type { Session } from './daemon.ts'
import { Drains, limits as drainLimits, sessionKinds } from './drain.ts'
import { findFrr, openFrr } from './frr.ts'
import { Instance, type InstanceSettings } from './instance.ts'
import {
  existingDaemonNames,
  isSpeakerLink,
  namespaceOf,
  removeNamespace,
  speakerName,
} from './namespace.ts'
import { type BgpRouter, findNetworkProblems, findPeerProblems, planRouters } from './plan.ts'

const log = createDebug('midonet:bgp')

/** The intervals and limits of the speakers. */
export const limits = {
  /** The interval for polling learned routes. */
  pollMs: 25,
  /** The interval for checking the interfaces of ports. */
  linksMs: 200,
  /** The interval for supervising the daemons and for all other checks. */
  checkMs: 1_000,
  /** The interval for rereading all routes. */
  readAllMs: 10_000,
  /** The delay before a retry. It doubles up to `retryMsMax`. */
  retryMs: 1_000,
  retryMsMax: 30_000,
  /** Networks are withdrawn if the store has been unreachable for this long and no other host responds. */
  isolatedMs: 10_000,
  /** The longest delay of the agent's stop, for the daemons and the store to take the drain. */
  stopMs: 3_000,
  repairs: 100,
} as const

/** The kinds of objects that determine the daemons' configuration. */
const kindsUsed: ReadonlySet<Kind> = new Set([...sessionKinds, 'bgpNetwork'])

/** The settings and dependencies of the speakers. */
export interface SpeakersSettings {
  readonly store: Store
  readonly links: Links
  readonly hostId: string
  /** The directory that contains one subdirectory per daemon. */
  readonly runDir: string
  /** The directory of FRR's executables, if it is not one of the default directories. */
  readonly frrDir?: string | undefined
  readonly routesMax: number
  /** The guard that holds back unusually large removals. */
  readonly held?: DeletionGuard
  readonly openNamespace: InstanceSettings['openNamespace']
  /** Returns whether any other host is reachable. It is called only while the store is unreachable. */
  readonly reachesOthers?: () => Promise<boolean>
  readonly run?: Run
}

/** A BGP session's entry in `midonet status`. */
export interface SessionStatus {
  readonly router: string
  readonly asn: number
  readonly peer: string
  readonly peerAsn: number
  readonly state: string
  readonly forS: number
  readonly received: number
  readonly advertised: number
  readonly bfd: string | undefined
  /** Why the session last ended or failed to start. Agents of earlier versions omit it. */
  readonly lastReset?: string | undefined
}

/** Runs one speaker instance for each router that uses BGP on this host. */
export class Speakers {
  readonly #settings: SpeakersSettings
  readonly #store: Store
  readonly #held: DeletionGuard
  readonly #instances = new Map<string, Instance>()
  readonly #drains: Drains
  /** The routers that should run here, even if their daemons do not. */
  #planned: readonly BgpRouter[] = []
  #isStarted = false
  readonly #stopWatch: () => void
  readonly repairs: Repair[] = []
  /** Resolves when the routes that already running daemons have learned are in the store again. */
  readonly adopted: Promise<void>
  #failure: string | undefined
  #isDirty = false
  #working: Promise<void> | undefined
  #timer: NodeJS.Timeout | undefined
  #closed = false
  #retryMs: number = limits.retryMs
  /** Whether the daemons that previous agents left behind have been cleaned up. */
  #isCleanedUp = false
  #due = { links: 0, check: 0, readAll: 0, publish: 0, retry: Number.POSITIVE_INFINITY }
  #lostAt: number | undefined
  #withdrawn = false

  constructor(settings: SpeakersSettings) {
    this.#settings = settings
    this.#store = settings.store
    this.#held = settings.held ?? new DeletionGuard()
    this.#stopWatch = this.#store.watch((batch) => this.#onChange(batch))
    this.#drains = new Drains(settings.store, settings.hostId)
    this.adopted = this.#adopt()
  }

  /** Starts managing the daemons. Call it once the host forwards, because a gateway attracts traffic. */
  start(): void {
    if (this.#closed) return
    this.#isStarted = true
    this.#working = this.adopted.then(() => this.#work(true))
  }

  /** Returns an entry for each configured peer. Its state is `Unknown` unless the daemon has just reported it. */
  sessions(): readonly SessionStatus[] {
    return this.#planned.flatMap((router) =>
      peersOf(router).map(({ address: peer, asn: peerAsn }) => {
        const { state = 'Unknown', forMs = 0, ...found } = this.#sessionOf(router, peer) ?? {}
        const { received = 0, advertised = 0, bfd, lastReset }: Partial<Session> = found
        const counts = { forS: Math.round(forMs / 1000), received, advertised }
        return {
          router: router.name,
          asn: router.asn,
          peer,
          peerAsn,
          state,
          ...counts,
          bfd,
          lastReset,
        }
      }),
    )
  }

  #sessionOf(router: BgpRouter, address: string): Session | undefined {
    return this.#instances.get(router.id)?.sessions.find(({ peer }) => peer === address)
  }

  /** Returns whether a peer's session is established or its state is unknown. */
  #mayBeEstablished(id: string): boolean {
    return this.#planned.some((router) => {
      const peer = peersOf(router).find((one) => one.id === id)
      const state = peer && (this.#sessionOf(router, peer.address)?.state ?? 'Established')
      return state === 'Established'
    })
  }

  /** The current BGP problems. */
  get problems(): readonly Problem[] {
    const reason = this.#failure
    return [
      ...(reason === undefined ? [] : [{ code: 'bgp-failed', reason } as const]),
      ...(this.#withdrawn ? [{ code: 'bgp-isolated' } as const] : []),
      ...[...this.#instances.values()].flatMap(({ problems }) => problems),
      ...findPeerProblems(this.#store),
      ...findNetworkProblems(this.#store),
    ]
  }

  /** Moves traffic to the other gateways, and stops watching the store. The daemons and their sessions remain. */
  async close(): Promise<void> {
    this.#closed = true
    this.#stopWatch()
    clearTimeout(this.#timer)
    await this.#working
    if (this.#isStarted && this.sessions().some(({ state }) => state === 'Established')) {
      const draining = this.#drainAll().catch((error) => log('cannot drain: %s', error))
      await Promise.race([draining, sleep(limits.stopMs, undefined, { ref: false })])
      await sleep(drainLimits.drainingMs)
    }
    for (const instance of this.#instances.values()) instance.close()
  }

  /** Peers that have no other path continue to use this gateway, whose kernel forwards without the agent. */
  async #drainAll(): Promise<void> {
    const advertising = { isWithdrawn: this.#withdrawn, drainOf: () => 'draining' as const }
    for (const instance of this.#instances.values())
      await instance.apply(instance.router, advertising)
    for (const instance of this.#instances.values()) await instance.yieldRoutes()
  }

  #onChange({ changes }: ChangeBatch): void {
    if (changes.some(({ kind }) => kind === 'bgpDrain')) this.#schedule(0)
    if (!changes.some(({ kind }) => kindsUsed.has(kind))) return
    this.#isDirty = true
    this.#schedule(0)
  }

  async #adopt(): Promise<void> {
    this.#planned = planRouters(this.#store, this.#settings.hostId)
    for (const router of this.#planned) {
      const instance = this.#make(router)
      try {
        if (!(await instance.adopt())) continue
        this.#instances.set(router.id, instance)
        await instance.storeRoutes()
      } catch (error) {
        this.#fail(error)
      }
    }
  }

  #make(router: BgpRouter): Instance {
    const { store, hostId, links, run = runCommand, openNamespace, routesMax } = this.#settings
    const { runDir, frrDir } = this.#settings
    const openDaemon = (name: string, namespace: string) =>
      openFrr({ namespace, folder: `${runDir}/${name}`, binaries: frrDir })
    return new Instance(
      { store, host: hostId, outer: links, run, openNamespace, openDaemon, routesMax },
      router,
    )
  }

  #schedule(afterMs: number): void {
    if (this.#closed || !this.#isStarted || this.#working !== undefined) return
    clearTimeout(this.#timer)
    this.#timer = setTimeout(() => {
      this.#working = this.#work(false)
    }, afterMs)
    this.#timer.unref()
  }

  async #work(isFirst: boolean): Promise<void> {
    try {
      await this.#tick(isFirst)
    } catch (error) {
      this.#fail(error)
    } finally {
      this.#working = undefined
      const isIdle = this.#instances.size === 0 && this.#failure === undefined
      this.#schedule(this.#isDirty ? 0 : isIdle ? limits.checkMs : limits.pollMs)
    }
  }

  async #tick(isFirst: boolean): Promise<void> {
    const now = performance.now()
    const isDraining = this.#drains.advance(now, (peer) => this.#mayBeEstablished(peer))
    if (this.#isDirty || isFirst || isDraining || now >= this.#due.retry) {
      this.#isDirty = false
      this.#due.retry = Number.POSITIVE_INFINITY
      // A daemon that fails must not hold back the change that is waiting for the drain.
      await this.#reconcile().finally(() => this.#drains.applied(performance.now()))
    }
    await this.#drains.confirm(now).catch((error) => log('%s', error))
    if (this.#instances.size === 0) return
    const isDue = (what: 'links' | 'check' | 'readAll', everyMs: number) => {
      if (now < this.#due[what]) return false
      this.#due[what] = now + everyMs
      return true
    }
    const links = isDue('links', limits.linksMs)
    const check = isDue('check', limits.checkMs)
    const all = isDue('readAll', limits.readAllMs)
    for (const instance of this.#instances.values()) {
      if (links) instance.followLinks()
      if (all) instance.readAll()
      instance.poll()
      if (now >= this.#due.publish) await this.#storeRoutes(instance, now)
    }
    if (check) await this.#check(now)
  }

  /** Stores the learned routes, and backs off while the store is unavailable. */
  async #storeRoutes(instance: Instance, now: number): Promise<void> {
    try {
      await instance.storeRoutes()
    } catch (error) {
      log('%s', error)
      this.#due.publish = now + limits.retryMs
    }
  }

  async #reconcile(): Promise<void> {
    const planned = planRouters(this.#store, this.#settings.hostId)
    this.#planned = planned
    const advertising = {
      isWithdrawn: this.#withdrawn,
      drainOf: (peer: string) => this.#drains.stages.get(peer),
    }
    await this.#removeObsolete(planned)
    if (planned.length > 0) findFrr(this.#settings.frrDir)
    for (const router of planned) {
      const known = this.#instances.get(router.id)
      const instance = known ?? this.#make(router)
      this.#instances.set(router.id, instance)
      for (const what of await instance.apply(router, advertising)) {
        log('%s', what)
        if (known !== undefined && !this.#isDirty) this.#repaired(what)
      }
    }
    this.#failure = undefined
    this.#retryMs = limits.retryMs
  }

  /** Stops the daemons of routers that no longer run BGP, including those orphaned while no agent was running. */
  async #removeObsolete(planned: readonly BgpRouter[]): Promise<void> {
    const { run = runCommand, runDir, hostId, links } = this.#settings
    const wanted = new Set(planned.map(({ id }) => speakerName(hostId, id)))
    const running = new Map([...this.#instances].map(([id, one]) => [speakerName(hostId, id), one]))
    const leftover = this.#isCleanedUp ? [] : existingDaemonNames(hostId, runDir)
    const all = new Set([...running.keys(), ...leftover])
    const obsolete = [...all].filter((name) => !wanted.has(name))
    // Deletions since startup were observed. A router that was already missing may indicate the wrong store.
    const routers = leftover.length === 0 ? [] : this.#store.list('router')
    const known = new Set(routers.map(({ id }) => speakerName(hostId, id)))
    const unproven = obsolete.filter((name) => !running.has(name) && !known.has(name))
    const cause = { code: 'store-routers-missing' } as const
    if (!this.#held.allows('bgp', { gone: unproven.length, all: all.size, cause })) {
      this.#due.retry = performance.now() + limits.retryMs
      return
    }
    for (const name of obsolete) {
      const instance = running.get(name)
      if (instance === undefined) await removeDaemon(name, runDir, run)
      else {
        await instance.remove()
        this.#instances.delete(instance.router.id)
      }
    }
    if (this.#isCleanedUp) return
    const plannedLinks = new Set(planned.flatMap(({ ports }) => ports.map(({ link }) => link)))
    for (const link of links.list())
      if (isSpeakerLink(link) && !plannedLinks.has(link.name)) links.remove(link.name)
    this.#isCleanedUp = true
  }

  async #check(now: number): Promise<void> {
    await this.#followIsolation(now)
    for (const instance of this.#instances.values()) {
      for (const what of await instance.supervise()) this.#repaired(what)
      instance.refreshSessions()
    }
  }

  /** Withdraws all networks while this host is isolated, because a stale gateway must not attract traffic. */
  async #followIsolation(now: number): Promise<void> {
    const { reachesOthers } = this.#settings
    if (this.#store.problem === undefined) this.#lostAt = undefined
    else this.#lostAt ??= now
    const isLong = this.#lostAt !== undefined && now - this.#lostAt >= limits.isolatedMs
    const isIsolated = isLong && reachesOthers !== undefined && !(await reachesOthers())
    if (isIsolated === this.#withdrawn) return
    this.#withdrawn = isIsolated
    this.#isDirty = true
  }

  #repaired(what: string): void {
    recordRepair(this.repairs, limits.repairs, what)
  }

  #fail(error: unknown): void {
    const message = errorMessage(error)
    if (this.#failure !== message) console.error(`midonet: BGP: ${message}`)
    this.#failure = message
    this.#due.retry = performance.now() + this.#retryMs
    this.#retryMs = Math.min(this.#retryMs * 2, limits.retryMsMax)
  }
}

function peersOf({ ports }: BgpRouter): readonly BgpPeer[] {
  return ports.flatMap(({ peers }) => peers)
}

/** Removes daemons, namespaces and links from the host. */
export async function removeSpeakers(settings: {
  readonly links: Links
  /** Undefined if this host has no id yet. */
  readonly hostId: string | undefined
  readonly runDir: string
  readonly run?: Run
}): Promise<void> {
  const { links, runDir, hostId, run = runCommand } = settings
  for (const name of existingDaemonNames(hostId, runDir)) await removeDaemon(name, runDir, run)
  for (const link of links.list()) if (isSpeakerLink(link)) links.remove(link.name)
}

async function removeDaemon(name: string, runDir: string, run: Run): Promise<void> {
  const namespace = namespaceOf(name)
  await openFrr({ namespace, folder: `${runDir}/${name}` }).stop()
  await removeNamespace(run, namespace)
}
