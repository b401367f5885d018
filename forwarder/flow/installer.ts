/**
 * Installation and removal of datapath flows. A flow is removed when a dependency changes, or when the table
 * needs room. Only the flows of denied traffic expire, because quiet connections must not depend on the agent.
 * Installation errors are counted instead of thrown, because a packet without a flow is only slower.
 */

import {
  type Datapath,
  DatapathError,
  type FlowId,
  type FlowMatch,
  type FlowStats,
  MaskLimitError,
} from '../../datapath/datapath.ts'
import type { Action } from '../../packet/action.ts'
import {
  copyKey,
  createKey,
  equalKeys,
  type FlowKey,
  matches,
  recirculationBits,
  word,
} from '../../packet/flow-key.ts'
import { ethDstHighWord } from '../../packet/key-fields.ts'
import type { StateEntry } from '../../simulator/state/entry.ts'
import type { FlowUse } from '../../simulator/state/flow-state.ts'
import type { Tag } from '../../simulator/table/tag.ts'
import type { Aging } from '../../simulator/walk/outcome.ts'
import { hasLengthLimit } from './actions.ts'
import { type Flow, type FlowDependencies, FlowTable, type Pin } from './table.ts'

/** The timeouts and batch sizes of flow management. */
export const limits = {
  /** The idle timeout of the flows of denied traffic, and of all flows while the datapath has no free mask. */
  idleMs: 30_000,
  /** The time for which flows expire after a mask was refused. A sweep of the whole table takes 13 seconds. */
  maskShortageMs: 15_000,
  /** The time after a known use during which a flow's statistics are not read, to limit kernel queries. */
  freshMs: 5_000,
  /** The number of flows to evict when the datapath is full. */
  evictions: 16,
  /** The minimum number of flows per sweep. Larger tables are swept by a fiftieth. */
  flowsPerSweep: 64,
  /** The flows per sweep that are queried although nothing depends on their use, to find deleted ones. */
  spotChecks: 16,
} as const

/** A flow to be installed, with its dependencies. */
export interface NewFlow extends FlowDependencies, FlowMatch {
  readonly actions: readonly Action[]
}

/** The counters of flow events. */
export interface FlowCounters {
  readonly installed: number
  readonly invalidated: number
  readonly expired: number
  readonly evicted: number
  /** The failed installations by error code. */
  readonly refused: Readonly<Record<string, number>>
}
const exact = createKey().fill(0xffff_ffff)

/** Keeps the flow table and the datapath consistent. */
export class FlowInstaller implements FlowUse {
  readonly table = new FlowTable()
  readonly limit: number
  /** Receives the tags of every change, whether or not a flow has them. */
  onInvalidate: ((tags: readonly Tag[]) => void) | undefined
  /** Receives each flow that forwards and is not prepared, when it is installed or adopted. */
  onForward: ((flow: Omit<NewFlow, 'mask'>) => void) | undefined
  readonly #datapath: Datapath
  readonly #now: () => number
  readonly #idleMs: number
  readonly #refused: Record<string, number> = {}
  #installed = 0
  #invalidated = 0
  #expired = 0
  #evicted = 0
  #maskShortageEndMs = 0
  /** The most recently installed flow, while it exists. */
  readonly #recentKey = createKey()
  #recentMask = createKey()
  #recentActions: readonly Action[] | undefined

  constructor(
    datapath: Datapath,
    now: () => number,
    limit: number,
    idleMs: number = limits.idleMs,
  ) {
    this.#idleMs = idleMs
    this.#datapath = datapath
    this.#now = now
    this.limit = limit
  }

  get counters(): FlowCounters {
    return {
      installed: this.#installed,
      invalidated: this.#invalidated,
      expired: this.#expired,
      evicted: this.#evicted,
      refused: { ...this.#refused },
    }
  }

  /** Returns the actions of the latest flow if it matches. A burst can arrive before its flow is installed. */
  recentActions(key: FlowKey): readonly Action[] | undefined {
    if (this.#recentActions === undefined) return undefined
    if (
      ((word(key, ethDstHighWord) ^ word(this.#recentKey, ethDstHighWord)) & recirculationBits) !==
      0
    )
      return undefined
    return matches(key, this.#recentKey, this.#recentMask) ? this.#recentActions : undefined
  }

  /** Installs a flow. Returns undefined if the datapath rejects it. */
  install(flow: NewFlow): Flow | undefined {
    while (this.table.size >= this.limit) if (!this.#evict()) return undefined
    const id = this.#tryInstall(flow)
    if (id === undefined) return undefined
    this.#installed++
    this.table.add(id, flow, this.#now(), this.#idleLimit(flow))
    if (flow.actions.length > 0) this.onForward?.(flow)
    copyKey(flow.key, this.#recentKey)
    this.#recentMask = flow.mask
    // Actions that can return a packet to the agent cannot be reused for other packets.
    const mayReturn = hasLengthLimit(flow.actions) || flow.actions.some(isRefusing)
    this.#recentActions = mayReturn ? undefined : flow.actions
    return this.table.get(id)
  }

  /** Installs a flow that is never evicted. Returns false if the datapath rejects it. */
  installPinned(flow: NewFlow, pin: Pin): boolean {
    while (this.table.size >= this.limit) if (!this.#evict()) return false
    const id = this.#attempt(flow, flow.actions)
    if (typeof id !== 'number') return false
    this.#installed++
    this.table.add(id, flow, this.#now(), Number.POSITIVE_INFINITY, pin)
    return true
  }

  /** Gives a flow the idle timeout of denied traffic. */
  expireWhenIdle(flow: Flow): void {
    flow.idleMs = this.#idleMs
  }

  #idleLimit({ actions }: Pick<NewFlow, 'actions'>): number {
    return actions.length === 0 ? this.#idleMs : Number.POSITIVE_INFINITY
  }

  /** Registers a flow that is already in the datapath. */
  take(id: FlowId, flow: Omit<NewFlow, 'mask'>, usedMs: number): Flow | undefined {
    this.table.add(id, flow, usedMs, this.#idleLimit(flow))
    if (flow.actions.length > 0) this.onForward?.(flow)
    return this.table.get(id)
  }

  isUsed(tag: Tag): boolean {
    return this.table.isUsed(tag)
  }

  invalidate(tags: readonly Tag[]): void {
    this.onInvalidate?.(tags)
    for (const tag of tags) {
      if (!this.table.isUsed(tag)) continue
      this.#recentActions = undefined
      this.table.invalidate(tag, this.#removeInvalid)
    }
  }

  /** Updates `usedMs`. Returns false if the datapath no longer has the flow. */
  refresh(flow: Flow): boolean {
    return noteStats(flow, this.#datapath.stats(flow.id), this.#now())
  }

  /** Returns the last time at which a flow of a flow state entry carried a packet. */
  lastUseMs({ forward, backward, lastSeenMs }: StateEntry): number {
    let usedMs = lastSeenMs
    for (const { tag } of [forward, backward])
      for (const flow of this.table.with(tag)) {
        this.refresh(flow)
        usedMs = Math.max(usedMs, flow.usedMs)
      }
    return usedMs
  }

  /** Removes the flows that have reached their hard timeout, and the idle flows among the next batch. */
  sweep(): void {
    const nowMs = this.#now()
    for (const flow of this.table.ended(nowMs)) this.#expire(flow)
    const count = Math.max(limits.flowsPerSweep, Math.ceil(this.table.size / 50))
    const longestMs = nowMs < this.#maskShortageEndMs ? this.#idleMs : Number.POSITIVE_INFINITY
    const queried: Flow[] = []
    for (const flow of this.table.next(count)) {
      const idleMs = Math.min(flow.idleMs, longestMs)
      const matters = Number.isFinite(idleMs) || flow.source !== undefined
      if (nowMs - flow.usedMs < Math.min(limits.freshMs, idleMs)) noteUses(flow)
      else if (matters || queried.length < limits.spotChecks) queried.push(flow)
    }
    const stats = this.#datapath.statsOf(queried.map(({ id }) => id))
    for (const [index, flow] of queried.entries()) {
      const isThere = noteStats(flow, stats[index], nowMs)
      noteUses(flow)
      if (!isThere || nowMs - flow.usedMs >= Math.min(flow.idleMs, longestMs)) this.#expire(flow)
    }
  }

  readonly #removeInvalid = (id: FlowId): void => {
    this.#invalidated++
    this.#datapath.remove(id)
  }

  #expire(flow: Flow): void {
    this.#expired++
    this.#remove(flow)
  }

  #remove(flow: Flow): void {
    this.#recentActions = undefined
    this.table.remove(flow.id)
    this.#datapath.remove(flow.id)
  }

  #tryInstall(flow: NewFlow): FlowId | undefined {
    const { key, mask, actions } = flow
    const code = this.#attempt(flow, actions)
    if (typeof code === 'number') return code
    if (code === 'ENOSPC') {
      for (let left = limits.evictions; left > 0; left--) this.#evict()
      return numberOnly(this.#attempt(flow, actions))
    }
    // There may be too many masks. All exact-match flows share one mask.
    if (code === 'E2BIG' && !equalKeys(mask, exact))
      return numberOnly(this.#attempt({ key, mask: exact }, actions))
    return undefined
  }

  /** Returns the flow's id, or the error code. */
  #attempt(match: FlowMatch, actions: readonly Action[]): FlowId | string {
    try {
      return this.#datapath.install(match, actions)
    } catch (error) {
      if (!(error instanceof DatapathError)) throw error
      if (error instanceof MaskLimitError)
        this.#maskShortageEndMs = this.#now() + limits.maskShortageMs
      this.#refused[error.code] = (this.#refused[error.code] ?? 0) + 1
      return error.code
    }
  }

  #evict(): boolean {
    const nowMs = this.#now()
    const flow = this.table.longestIdle((candidate) => {
      this.refresh(candidate)
      return nowMs - candidate.usedMs
    })
    if (flow === undefined) return false
    this.#evicted++
    this.#remove(flow)
    return true
  }
}

/** Updates `usedMs`. Returns false if the datapath no longer has the flow. */
function noteStats(flow: Flow, stats: FlowStats | undefined, nowMs: number): boolean {
  if (stats === undefined) return false
  flow.usedMs = Math.max(flow.usedMs, Math.floor(nowMs - stats.idleMs))
  return true
}

function noteUses({ source, otherSources, usedMs }: Flow): void {
  if (source !== undefined) noteUse(source, usedMs)
  for (const entry of otherSources) noteUse(entry, usedMs)
}

function noteUse(entry: Aging, usedMs: number): void {
  if (usedMs > entry.lastSeenMs) entry.lastSeenMs = usedMs
}

function isRefusing(action: Action): boolean {
  return action.kind === 'checkReply' && action.isRefused
}

function numberOnly(result: FlowId | string): FlowId | undefined {
  return typeof result === 'number' ? result : undefined
}
