/**
 * The BGP speakers of this host. A router gets a routing daemon if it has an AS number and a peer in the
 * subnet of a locally bound port. The store determines the daemons and receives their learned routes.
 */

import { isDeepStrictEqual } from 'node:util'
import createDebug from 'debug'
import type { Links } from '../datapath/link.ts'
import { type Run, runCommand } from '../gateway/host/exec.ts'
import { idle, type Loop } from '../runtime/loop.ts'
import { KeyedMutex } from '../runtime/mutex.ts'
import { Scope } from '../runtime/scope.ts'
import { onStore } from '../runtime/trigger.ts'
import { orAfter } from '../runtime/wait.ts'
import type { DeletionGuard } from '../topology/deletion-guard.ts'
import { StoreError, TopologyError } from '../topology/error.ts'
import type { BgpPeer, Kind } from '../topology/model.ts'
import type { Store } from '../topology/store/store.ts'
import { errorMessage } from '../values/error.ts'
import type { BgpSession } from './daemon.ts'
import { Drains, limits as drainLimits, sessionKinds } from './drain.ts'
import { findFrr, openFrr } from './frr.ts'
import { Instance, type InstanceDependencies } from './instance.ts'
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
} as const

/** The loops that run while there are instances, with their delays after a success and after a failure. */
const polls = {
  'bgp-links': { everyMs: limits.linksMs, retryMs: limits.linksMs },
  'bgp-routes': { everyMs: limits.pollMs, retryMs: limits.retryMs },
  'bgp-supervision': { everyMs: limits.checkMs, retryMs: limits.checkMs },
} as const

/** The kinds of objects that determine the daemons' configuration. */
const kindsUsed: ReadonlySet<Kind> = new Set([...sessionKinds, 'bgpNetwork'])

/** The dependencies of the speakers. */
export interface SpeakersDependencies {
  readonly store: Store
  readonly links: Links
  readonly hostId: string
  /** The directory that contains one subdirectory per daemon. */
  readonly runDir: string
  /** The directory of FRR's executables, if it is not one of the default directories. */
  readonly frrDir?: string | undefined
  readonly routesMax: number
  /** The guard that holds back unusually large removals. */
  readonly deletionGuard: DeletionGuard
  readonly openNamespace: InstanceDependencies['openNamespace']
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
  /** Why the session last ended or failed to start, if it has. */
  readonly lastReset?: string | undefined
}

/** Runs one speaker instance for each router that uses BGP on this host. */
export class BgpSpeakers {
  readonly #scope: Scope
  /** The scope of the loops, which end before the drain. They would undo it. */
  readonly #loops: Scope
  readonly #dependencies: SpeakersDependencies
  readonly #store: Store
  readonly #instances = new Map<string, Instance>()
  /** Only one loop at a time works on the instances. */
  readonly #mutex = new KeyedMutex()
  readonly #drains: Drains
  /** The routers that should run here, even if their daemons do not. */
  #planned: readonly BgpRouter[] = []
  /** Whether the desired state has changed since the current reconciliation began. */
  #isDirty = false
  /** Whether the daemons that previous agents left behind have been cleaned up. */
  #isCleanedUp = false
  #isStarted = false
  #readAllAtMs = 0
  #lostAt: number | undefined
  #withdrawn = false

  /** When the scope ends, traffic moves to the other gateways. The daemons and their sessions remain. */
  constructor(scope: Scope, dependencies: SpeakersDependencies) {
    const { store, hostId } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    this.#store = store
    this.#drains = new Drains(store, hostId)
    scope.onClose(() => {
      for (const instance of this.#instances.values()) instance.close()
    })
    this.#loops = new Scope(scope)
    scope.onDrain(() => this.#handOver())
    scope.addProblems('bgp', () => [
      this.#withdrawn ? { code: 'bgp-isolated' } : undefined,
      ...[...this.#instances.values()].flatMap(({ problems }) => problems),
      ...findPeerProblems(store),
      ...findNetworkProblems(store),
    ])
  }

  /** Stores the routes that already running daemons have learned. */
  async adopt(): Promise<void> {
    this.#planned = planRouters(this.#store, this.#dependencies.hostId)
    for (const router of this.#planned) {
      try {
        const instance = this.#make(router)
        if (!(await instance.adopt())) continue
        this.#instances.set(router.id, instance)
        await instance.storeRoutes()
      } catch (error) {
        // The loops repeat both steps, and report a failure that lasts.
        this.#scope.warn(
          `cannot restore the BGP routes of router ${router.name}: ${errorMessage(error)}`,
        )
      }
    }
  }

  /** Starts managing the daemons. Call it once the host forwards, because a gateway attracts traffic. */
  start(): void {
    this.#isStarted = true
    const isUsed = ({ kind }: { readonly kind: Kind }) => {
      this.#isDirty ||= kindsUsed.has(kind)
      return kindsUsed.has(kind)
    }
    const daemons = this.#loops.loop({
      name: 'bgp-daemons',
      triggers: [onStore(this.#store, isUsed)],
      retry: { firstMs: limits.retryMs, mostMs: limits.retryMsMax },
      hasCooldown: false,
      problem: (reason) => ({ code: 'bgp-failed', reason }),
      pass: () => this.#exclusively(() => this.#reconcile()).finally(wakePolls),
    })
    const pollers = [
      this.#poll('bgp-links', daemons, () =>
        this.#forEachInstance((instance) => instance.followLinks()),
      ),
      this.#poll('bgp-routes', daemons, () => this.#storeRoutes()),
      this.#poll('bgp-supervision', daemons, () => this.#supervise(daemons)),
    ]
    const wakePolls = () => {
      if (this.#instances.size > 0) for (const wake of pollers) wake()
    }
    this.#loops.loop({
      name: 'bgp-drains',
      triggers: [onStore(this.#store, ({ kind }) => kind === 'bgpDrain')],
      retry: { firstMs: drainLimits.advanceMs, mostMs: drainLimits.advanceMs },
      hasCooldown: false,
      pass: () => this.#advanceDrains(daemons),
    })
  }

  /** Returns an entry for each configured peer. Its state is `Unknown` unless the daemon has just reported it. */
  sessions(): readonly SessionStatus[] {
    return this.#planned.flatMap((router) =>
      peersOf(router).map(({ address: peer, asn: peerAsn }) => {
        const { state = 'Unknown', forMs = 0, ...found } = this.#sessionOf(router, peer) ?? {}
        const { received = 0, advertised = 0, bfd, lastReset }: Partial<BgpSession> = found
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

  #sessionOf(router: BgpRouter, address: string): BgpSession | undefined {
    return this.#instances.get(router.id)?.sessions.find(({ peer }) => peer === address)
  }

  /** Returns whether a peer's session is established or its state is unknown. */
  #mayBeEstablished(id: string): boolean {
    return this.#planned.some((router) => {
      const peer = peersOf(router).find((peer) => peer.id === id)
      const state = peer && (this.#sessionOf(router, peer.address)?.state ?? 'Established')
      return state === 'Established'
    })
  }

  async #handOver(): Promise<void> {
    const { clock } = this.#scope
    await this.#loops.close()
    if (!this.#isStarted || !this.sessions().some(({ state }) => state === 'Established')) return
    const draining = this.#exclusively(() => this.#drainAll()).catch((error) =>
      this.#scope.warn(`cannot drain the BGP sessions: ${errorMessage(error)}`),
    )
    await orAfter(limits.stopMs, draining, undefined, clock)
    await clock.sleep(drainLimits.drainingMs)
  }

  /** Peers that have no other path continue to use this gateway, whose kernel forwards without the agent. */
  async #drainAll(): Promise<void> {
    const advertising = { isWithdrawn: this.#withdrawn, drainOf: () => 'draining' as const }
    try {
      await this.#forEachInstance((instance) => instance.apply(instance.router, advertising))
    } finally {
      await this.#forEachInstance((instance) => instance.yieldRoutes())
    }
  }

  #exclusively<Result>(work: () => Promise<Result>): Promise<Result> {
    return this.#mutex.take('instances', work)
  }

  /** Stops early when the scope ends, because work on a closed instance would open it again. */
  #forEachInstance(work: (instance: Instance) => unknown): Promise<void> {
    return attemptAll(
      this.#instances.values(),
      (instance) => this.#scope.signal.aborted || work(instance),
    )
  }

  #make(router: BgpRouter): Instance {
    const { store, hostId, links, run = runCommand, openNamespace, routesMax } = this.#dependencies
    const { runDir, frrDir } = this.#dependencies
    const openDaemon = (name: string, namespace: string) =>
      openFrr({ namespace, folder: `${runDir}/${name}`, binaries: frrDir })
    return new Instance(
      { store, host: hostId, outer: links, run, openNamespace, openDaemon, routesMax },
      router,
    )
  }

  /** Starts a loop that runs `work` periodically while there are instances. Returns a function that resumes it. */
  #poll(name: keyof typeof polls, daemons: Loop, work: () => Promise<void>): () => void {
    const { everyMs, retryMs } = polls[name]
    let isIdle = true
    const pass = async () => {
      await this.#exclusively(work).catch((error) => {
        // A reconciliation restores a missing link or namespace.
        if (!isStoreFailure(error) && !daemons.isFailing) daemons.within(limits.retryMs)
        throw error
      })
      isIdle = this.#instances.size === 0
      return isIdle ? idle : everyMs
    }
    const loop = this.#loops.loop({
      name,
      pass,
      firstMs: idle,
      retry: { firstMs: retryMs, mostMs: retryMs },
      hasCooldown: false,
      problem: (reason, error) =>
        isStoreFailure(error) ? undefined : { code: 'bgp-failed', reason },
    })
    return () => {
      if (isIdle) loop.within(0)
      isIdle = false
    }
  }

  async #advanceDrains(daemons: Loop): Promise<number> {
    const { clock } = this.#scope
    if (this.#drains.advance(clock.now(), (peer) => this.#mayBeEstablished(peer))) {
      // A daemon that fails must not hold back the change that is waiting for the drain.
      await daemons.run()
      if (this.#loops.signal.aborted) return idle
      this.#drains.applied(clock.now())
    }
    await this.#drains.confirm(clock.now())
    return this.#drains.stages.size === 0 ? idle : drainLimits.advanceMs
  }

  async #storeRoutes(): Promise<void> {
    const nowMs = this.#scope.clock.now()
    const readsAll = nowMs >= this.#readAllAtMs
    if (readsAll) this.#readAllAtMs = nowMs + limits.readAllMs
    await this.#forEachInstance((instance) => {
      if (readsAll) instance.readAll()
      instance.poll()
      return instance.storeRoutes()
    })
  }

  /** Returns the delay until the next reconciliation. */
  async #reconcile(): Promise<number> {
    const { hostId, frrDir } = this.#dependencies
    const planned = planRouters(this.#store, hostId, (id) => this.#instances.get(id)?.routerId)
    this.#planned = planned
    this.#isDirty = false
    const advertising = {
      isWithdrawn: this.#withdrawn,
      drainOf: (peer: string) => this.#drains.stages.get(peer),
    }
    const isRemoved = await this.#removeObsolete(planned)
    if (planned.length > 0) findFrr(frrDir)
    await attemptAll(planned, async (router) => {
      if (this.#loops.signal.aborted) return
      const known = this.#instances.get(router.id)
      // A link that is created for a new port is no repair.
      const isUnchanged = isDeepStrictEqual(known?.router.ports, router.ports)
      const instance = known ?? this.#make(router)
      this.#instances.set(router.id, instance)
      for (const what of await instance.apply(router, advertising)) {
        log('%s', what)
        if (isUnchanged && !this.#isDirty) this.#scope.health.recordRepair(what)
      }
    })
    return isRemoved ? idle : limits.retryMs
  }

  /**
   * Stops the daemons of routers that no longer run BGP, including those orphaned while no agent was running. Returns
   * false if the deletion guard has paused that.
   */
  async #removeObsolete(planned: readonly BgpRouter[]): Promise<boolean> {
    const { run = runCommand, runDir, hostId, links, deletionGuard } = this.#dependencies
    const wanted = new Set(planned.map(({ id }) => speakerName(hostId, id)))
    const running = new Map(
      [...this.#instances].map(([id, instance]) => [speakerName(hostId, id), instance]),
    )
    const leftover = this.#isCleanedUp ? [] : existingDaemonNames(hostId, runDir)
    const all = new Set([...running.keys(), ...leftover])
    const obsolete = [...all].filter((name) => !wanted.has(name))
    // Deletions since startup were observed. A router that was already missing may indicate the wrong store.
    const routers = leftover.length === 0 ? [] : this.#store.list('router')
    const known = new Set(routers.map(({ id }) => speakerName(hostId, id)))
    const unproven = obsolete.filter((name) => !running.has(name) && !known.has(name))
    const cause = { code: 'store-routers-missing' } as const
    if (!deletionGuard.allows('bgp', { gone: unproven.length, all: all.size, cause })) return false
    for (const name of obsolete) {
      const instance = running.get(name)
      if (instance === undefined) await removeDaemon(name, runDir, run)
      else {
        await instance.remove()
        this.#instances.delete(instance.router.id)
      }
    }
    if (this.#isCleanedUp) return true
    const plannedLinks = new Set(planned.flatMap(({ ports }) => ports.map(({ link }) => link)))
    for (const link of links.list())
      if (isSpeakerLink(link) && !plannedLinks.has(link.name)) links.remove(link.name)
    this.#isCleanedUp = true
    return true
  }

  async #supervise(daemons: Loop): Promise<void> {
    const isIsolated = await this.#isIsolated()
    // A stale gateway must not attract traffic, so it withdraws all networks.
    if (isIsolated !== this.#withdrawn) {
      this.#withdrawn = isIsolated
      this.#isDirty = true
      daemons.within(0)
    }
    await this.#forEachInstance(async (instance) => {
      for (const what of await instance.supervise()) this.#scope.health.recordRepair(what)
      instance.refreshSessions()
    })
  }

  async #isIsolated(): Promise<boolean> {
    const { reachesOthers } = this.#dependencies
    const nowMs = this.#scope.clock.now()
    if (this.#store.problem === undefined) this.#lostAt = undefined
    else this.#lostAt ??= nowMs
    const isLong = this.#lostAt !== undefined && nowMs - this.#lostAt >= limits.isolatedMs
    return isLong && reachesOthers !== undefined && !(await reachesOthers())
  }
}

/** Applies `work` to each item in turn, even after a failure. @throws the first failure */
async function attemptAll<Item>(
  items: Iterable<Item>,
  work: (item: Item) => unknown,
): Promise<void> {
  const errors: unknown[] = []
  for (const item of items) {
    try {
      await work(item)
    } catch (error) {
      errors.push(error)
    }
  }
  if (errors.length > 0) throw errors[0]
}

/** Such a failure shows as `task-failed`, which a problem of the store suppresses. */
function isStoreFailure(error: unknown): boolean {
  return error instanceof StoreError || error instanceof TopologyError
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
