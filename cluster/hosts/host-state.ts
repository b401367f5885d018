/**
 * The agent's reaction to its removal from the cluster, and to the aftermath of a restore: it confirms its objects,
 * ends the wait for hosts that do not, and completes the security groups that the backup lacked.
 */
import type { Links } from '../../datapath/link.ts'
import { lostGroups, renewGroups } from '../../driver/model/policy/security-group.ts'
import { isContainerLink } from '../../gateway/host/interface.ts'
import type { Problem } from '../../problems/index.ts'
import type { Clock } from '../../runtime/clock.ts'
import { idle } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent, onStore, type Source } from '../../runtime/trigger.ts'
import { isStoreOutage } from '../../topology/error.ts'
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
import { hasCode } from '../../values/error.ts'

const limits = {
  /** How long the allocation of addresses waits for hosts that do not write back. */
  waitMs: 60_000,
  retryMs: 1_000,
  /** The interval of checks while this host is removed, or waits for other hosts. */
  checkMs: 2_000,
} as const

/** The dependencies of `followHostState`. */
export interface HostStateDependencies {
  readonly store: Store
  readonly hostId: string
  readonly links: Pick<Links, 'list' | 'setDown'>
  /** The member of a managed cluster. A host whose certificate is revoked cannot read its removal from the store. */
  readonly member?: { readonly isRevoked: boolean; readonly changes: Source<void> } | undefined
  /** Replaces the time for which hosts are awaited, in tests. */
  readonly waitMs?: number | undefined
}

/** Follows this host's state in the cluster, and reports its problems. */
export function followHostState(scope: Scope, dependencies: HostStateDependencies): void {
  const { store, member } = dependencies
  const state = new HostState(scope.clock, dependencies)
  scope.addProblems("the host's membership", () => state.problems)
  scope.loop({
    name: 'host-state',
    triggers: [
      onStore(store, (change) => state.noteChange(change)),
      ...(member === undefined ? [] : [onEvent(member.changes)]),
    ],
    retry: { firstMs: limits.retryMs, mostMs: limits.retryMs },
    pass: () => state.pass(),
  })
}

class HostState {
  readonly #clock: Clock
  readonly #dependencies: HostStateDependencies
  /** The wait in progress. Each host measures it itself, so the clocks need not agree. */
  #wait: { readonly generation: number; readonly endMs: number } | undefined
  /** The security groups that a local endpoint's port lacks. */
  #lost: readonly { readonly id: string; readonly group: string }[] = []
  #areGroupsDue = true

  constructor(clock: Clock, dependencies: HostStateDependencies) {
    this.#clock = clock
    this.#dependencies = dependencies
  }

  get problems(): readonly Problem[] {
    const { store, hostId } = this.#dependencies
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
    return [...(waiting === undefined ? [] : [waiting]), ...groups]
  }

  /** Returns whether a change needs a pass. */
  noteChange({ kind, value }: Change): boolean {
    const isNewGroup = kind === 'chain' && this.#lost.length > 0 && value?.name !== undefined
    const isRelevant = isNewGroup || kind === 'recovery' || kind === 'removedHost'
    this.#areGroupsDue ||= isRelevant
    return isRelevant
  }

  /** Returns the delay until the next pass. */
  async pass(): Promise<number> {
    const { store, hostId, member } = this.#dependencies
    if (store.get('removedHost', hostId) !== undefined || member?.isRevoked)
      return this.#stopPorts()
    if (recoveryOf(store) === undefined) return idle
    try {
      if (this.#areGroupsDue) await this.#completeGroups()
      // The store shows a restored topology only after the write-back, so nothing is left to write.
      if (isUnconfirmed(store, hostId)) await store.transact((draft) => confirmHost(draft, hostId))
      return await this.#followWait()
    } catch (error) {
      this.#areGroupsDue = true
      if (isStoreOutage(store, error)) return limits.retryMs
      throw error
    }
  }

  /** The datapath keeps the flows of ports that the store does not know, but their addresses are free for others. */
  #stopPorts(): number {
    const { links } = this.#dependencies
    const failures: unknown[] = []
    for (const { name } of links.list().filter((link) => isContainerLink(link) && link.up))
      try {
        links.setDown(name)
      } catch (error) {
        // The container may just have stopped.
        if (!hasCode(error, 'ENODEV')) failures.push(error)
      }
    if (failures.length > 0) throw failures[0]
    return limits.checkMs
  }

  /** Ends the wait when it is due. Returns the delay until the next pass. */
  async #followWait(): Promise<number> {
    const { store, waitMs = limits.waitMs } = this.#dependencies
    const { generation = 0, isWaiting } = recoveryOf(store) ?? {}
    if (isWaiting !== true) return idle
    if (this.#wait?.generation !== generation)
      this.#wait = { generation, endMs: this.#clock.now() + waitMs }
    const leftMs = this.#wait.endMs - this.#clock.now()
    if (leftMs > 0 && awaitedHosts(store).length > 0) return Math.min(leftMs, limits.checkMs)
    await store.transact((draft) => endWait(draft, generation))
    return idle
  }

  /** Adds endpoints to the groups that exist again, and records the other groups. */
  async #completeGroups(): Promise<void> {
    const { store, hostId } = this.#dependencies
    const findLost = () =>
      referrers(store, 'endpoint', 'host', hostId).flatMap((endpoint) =>
        lostGroups(store, endpoint).map((group) => ({ id: endpoint.id, group })),
      )
    this.#areGroupsDue = false
    this.#lost = findLost()
    const due = this.#lost.filter(({ group }) => byName(store, 'chain', group) !== undefined)
    for (const id of new Set(due.map((host) => host.id)))
      await store.transact((draft) => {
        const endpoint = draft.get('endpoint', id)
        if (endpoint !== undefined) renewGroups(draft, endpoint, endpoint)
      })
    if (due.length > 0) this.#lost = findLost()
  }
}
