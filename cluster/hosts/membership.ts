/**
 * The agent's reaction to its removal from the cluster, and to the aftermath of a restore: it confirms its objects,
 * ends the wait for hosts that do not, and completes the security groups that the backup lacked.
 */
import createDebug from 'debug'
import type { Links } from '../../datapath/link.ts'
import { lostGroups, renewGroups } from '../../driver/model/policy/security-group.ts'
import { Poller } from '../../driver/poller.ts'
import { isContainerLink } from '../../gateway/host/interface.ts'
import { errorMessage } from '../../text/error.ts'
import type { Problem } from '../../text/problem/index.ts'
import {
  awaitedHosts,
  confirmHost,
  endWait,
  isUnconfirmed,
  recoveryOf,
  waitProblem,
} from '../../topology/recovery.ts'
import { byName, referrers } from '../../topology/referrers.ts'
import type { Change, Store } from '../../topology/store/store.ts'

const log = createDebug('midonet:host')

const limits = {
  /** How long the allocation of addresses waits for hosts that do not write back. */
  waitMs: 60_000,
  retryMs: 1_000,
  /** The interval of checks without an event. A revocation causes none. */
  idleMs: 2_000,
} as const

/** The dependencies of `Membership`. */
export interface MembershipSettings {
  readonly store: Store
  readonly hostId: string
  readonly links: Pick<Links, 'list' | 'setDown'>
  readonly writeBack: { readonly problems: readonly Problem[] }
  /** Returns whether the cluster has revoked this host's certificate, so that it cannot read its removal. */
  readonly isRevoked?: () => boolean
  /** Replaces the time for which hosts are awaited, in tests. */
  readonly waitMs?: number | undefined
}

/** Follows this host's state in the cluster until it is closed. */
export class Membership {
  readonly #settings: MembershipSettings
  readonly #poller = new Poller(() => this.#pass())
  readonly #stopWatching: () => void
  /** The wait in progress. Each host measures it itself, so the clocks need not agree. */
  #wait: { readonly generation: number; readonly endMs: number } | undefined
  /** The security groups that a local endpoint's port lacks. */
  #lost: readonly { readonly id: string; readonly group: string }[] = []
  #areGroupsDue = true

  constructor(settings: MembershipSettings) {
    this.#settings = settings
    this.#stopWatching = settings.store.watch(({ changes }) => {
      if (!changes.some((change) => this.#isRelevant(change))) return
      this.#areGroupsDue = true
      this.#poller.within(0)
    })
    this.#poller.start()
  }

  get problems(): readonly Problem[] {
    const { store, hostId, writeBack } = this.#settings
    const removed = store.get('removedHost', hostId)
    if (removed !== undefined)
      return [{ code: 'host-removed', host: removed.name, id: hostId, time: removed.time }]
    const groups = this.#lost
      .filter(({ id }) => store.get('endpoint', id) !== undefined)
      .map(({ id, group }): Problem => {
        const container = store.get('dockerName', id)?.names[0] ?? id.slice(0, 12)
        return { code: 'security-group-lost', container, group }
      })
    const waiting = waitProblem(store)
    return [...(waiting === undefined ? [] : [waiting]), ...writeBack.problems, ...groups]
  }

  close(): void {
    this.#poller.stop()
    this.#stopWatching()
  }

  #isRelevant({ kind, value }: Change): boolean {
    if (kind === 'chain') return this.#lost.length > 0 && value?.name !== undefined
    return kind === 'recovery' || kind === 'removedHost'
  }

  async #pass(): Promise<number> {
    const { store, hostId, isRevoked } = this.#settings
    try {
      if (store.get('removedHost', hostId) !== undefined || isRevoked?.()) return this.#stopPorts()
      if (recoveryOf(store) === undefined) return limits.idleMs
      if (this.#areGroupsDue) await this.#completeGroups()
      // The store shows a restored topology only after the write-back, so nothing is left to write.
      if (isUnconfirmed(store, hostId)) await store.transact((draft) => confirmHost(draft, hostId))
      return await this.#followWait()
    } catch (error) {
      log('cannot follow the state of the cluster: %s', errorMessage(error))
      this.#areGroupsDue = true
      return limits.retryMs
    }
  }

  /** The datapath keeps the flows of ports that the store does not know, but their addresses are free for others. */
  #stopPorts(): number {
    const { links } = this.#settings
    for (const link of links.list()) if (isContainerLink(link) && link.up) links.setDown(link.name)
    return limits.idleMs
  }

  /** Ends the wait when it is due. Returns the delay until the next pass. */
  async #followWait(): Promise<number> {
    const { store, waitMs = limits.waitMs } = this.#settings
    const { generation = 0, isWaiting } = recoveryOf(store) ?? {}
    if (isWaiting !== true) return limits.idleMs
    if (this.#wait?.generation !== generation)
      this.#wait = { generation, endMs: performance.now() + waitMs }
    const leftMs = this.#wait.endMs - performance.now()
    if (leftMs > 0 && awaitedHosts(store).length > 0) return Math.min(leftMs, limits.idleMs)
    await store.transact((draft) => endWait(draft, generation))
    return limits.idleMs
  }

  /** Adds endpoints to the groups that exist again, and records the other groups. */
  async #completeGroups(): Promise<void> {
    const { store, hostId } = this.#settings
    const findLost = () =>
      referrers(store, 'endpoint', 'host', hostId).flatMap((endpoint) =>
        lostGroups(store, endpoint).map((group) => ({ id: endpoint.id, group })),
      )
    this.#areGroupsDue = false
    this.#lost = findLost()
    const due = this.#lost.filter(({ group }) => byName(store, 'chain', group) !== undefined)
    for (const id of new Set(due.map((one) => one.id)))
      await store.transact((draft) => {
        const endpoint = draft.get('endpoint', id)
        if (endpoint !== undefined) renewGroups(draft, endpoint, endpoint)
      })
    if (due.length > 0) this.#lost = findLost()
  }
}
