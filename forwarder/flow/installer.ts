/**
 * Installation and removal of datapath flows. A flow is removed when a dependency changes, or when the table
 * needs room. Only the flows of denied traffic expire, because quiet connections must not depend on the agent.
 * The port with the most flows loses them first, so that a scan displaces only its own.
 * Installation errors are counted instead of thrown, because a packet without a flow is only slower.
 */

import {
  type Datapath,
  DatapathError,
  type FlowId,
  type FlowMatch,
  type FlowStats,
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
import { type Guard, passesGuard } from '../../packet/guard.ts'
import { ethDstHighWord, inPort, tunnelSrc } from '../../packet/key-fields.ts'
import type { Bound } from '../../problems/shares.ts'
import { Offenders } from '../../runtime/offenders.ts'
import type { StateEntry } from '../../simulator/state/entry.ts'
import type { FlowUse } from '../../simulator/state/flow-state.ts'
import type { Tag } from '../../simulator/table/tag.ts'
import type { Aging } from '../../simulator/walk/outcome.ts'
import { hasLengthLimit } from './actions.ts'
import { exactMask, Masks } from './masks.ts'
import type { ResolvedUse } from './resolved-use.ts'
import { type Flow, type FlowDependencies, FlowTable, type Tally } from './table.ts'

/** The timeouts and batch sizes of flow management. */
export const limits = {
  /** The idle timeout of the flows of denied traffic. */
  idleMs: 30_000,
  /** The time after a known use during which a flow's statistics are not read, to limit kernel queries. */
  freshMs: 5_000,
  /** The number of flows to evict when the datapath is full. */
  evictions: 16,
  /** The share of the table from which the flows of an ingress are evicted before all others. */
  largeShare: 1 / 16,
  /** The minimum number of flows per sweep. Larger tables are swept by a fiftieth. */
  flowsPerSweep: 64,
  /** The flows per sweep that are queried although nothing depends on their use, to find deleted ones. */
  spotChecks: 16,
  /** The flows per minute that a port may get with a narrower mask before that is reported. A few cost nothing. */
  narrowed: 600,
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
/** The flows of a vport, or of one remote host of a tunnel port. */
interface Ingress extends Tally {
  readonly vport: number
}

/** Keeps the flow table and the datapath consistent. */
export class FlowInstaller implements FlowUse {
  readonly table = new FlowTable()
  readonly limit: number
  /** Receives the tags of every change, whether or not a flow has them. */
  onInvalidate: ((tags: readonly Tag[]) => void) | undefined
  /** Receives each flow that forwards and is not prepared, when it is installed or adopted. */
  onForward: ((flow: Omit<NewFlow, 'mask'>) => void) | undefined
  /** Receives each flow that is not prepared, before a change removes it from the datapath. */
  onRemove: ((id: FlowId) => void) | undefined
  /** Returns the flow that replaces a prepared one which a change affects, if there is one. */
  successorOf: ((id: FlowId) => NewFlow | undefined) | undefined
  resolvedUse: ResolvedUse | undefined
  /** The vports that have lost flows to the limit, and those that need many for lack of masks. */
  readonly evicted = new Offenders<number>()
  readonly maskless = new Offenders<number>(limits.narrowed)
  /** Undefined for Open vSwitch, whose masks have no limit, and must fit the kind of packet. */
  readonly #masks: Masks | undefined
  /** The successors that the preparation has not confirmed by installing them again. */
  readonly #interim = new Set<FlowId>()
  readonly #ingresses = new Map<number, Ingress>()
  /** The ingress that had the most flows when it last got one. */
  #largest: Ingress = { vport: 0, flows: 0 }
  readonly #datapath: Datapath
  readonly #now: () => number
  readonly #idleMs: number
  readonly #refused: Record<string, number> = {}
  #installed = 0
  #invalidated = 0
  #expired = 0
  #evicted = 0
  /** The most recently installed flow, while it exists. */
  readonly #recentKey = createKey()
  #recentMask = createKey()
  #recentGuard: Guard | undefined
  #recentActions: readonly Action[] | undefined

  constructor(
    datapath: Datapath,
    now: () => number,
    limit: number,
    idleMs: number = limits.idleMs,
  ) {
    this.#idleMs = idleMs
    this.#datapath = datapath
    this.#masks = datapath.capabilities.guard ? new Masks() : undefined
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
    if (this.#recentGuard !== undefined && !passesGuard(key, this.#recentGuard)) return undefined
    return matches(key, this.#recentKey, this.#recentMask) ? this.#recentActions : undefined
  }

  /** Installs a flow. Returns undefined if the datapath rejects it. */
  install(wanted: NewFlow): Flow | undefined {
    while (this.table.size >= this.limit) if (!this.#evict()) return undefined
    const mask = this.#masks?.choose(wanted) ?? wanted.mask
    if (mask !== wanted.mask) this.#makeRoomFor(mask)
    const flow = mask === wanted.mask ? wanted : { ...wanted, mask }
    if (flow !== wanted) this.maskless.note(inPort(flow.key), this.#now())
    const id = this.#tryInstall(flow)
    if (id === undefined) return undefined
    this.#installed++
    this.#add(id, flow, this.#now())
    if (flow.actions.length > 0) this.onForward?.(flow)
    this.#recentGuard = flow.guard
    copyKey(flow.key, this.#recentKey)
    this.#recentMask = flow.mask
    // Actions that can return a packet to the agent cannot be reused for other packets.
    const mayReturn = hasLengthLimit(flow.actions) || flow.actions.some(isRefusing)
    this.#recentActions = mayReturn ? undefined : flow.actions
    return this.table.get(id)
  }

  /** Installs a flow that is never evicted. Returns the bound that prevents it, if any. */
  installPinned(flow: NewFlow, pin: Tally, isInterim = false): Bound | undefined {
    while (this.table.size >= this.limit) if (!this.#evict()) return 'flows'
    if (!this.#makeRoomFor(flow.mask)) return 'masks'
    const id = this.#attempt(flow, flow.actions)
    // A key has too many guards if the rules have too many port ranges.
    if (typeof id !== 'number') return id === 'E2BIG' ? 'ports' : 'flows'
    this.#installed++
    if (!isInterim) this.#interim.delete(id)
    else if (this.table.get(id)?.pin === undefined) this.#interim.add(id)
    const mask = this.#masks?.take(flow.mask, true)
    this.table.add(id, flow, this.#now(), Number.POSITIVE_INFINITY, { pin, mask })
    this.resolvedUse?.addFlow(id, flow.key)
    return undefined
  }

  /** Replaces a flow by one with another guard and the same dependencies, without a gap. Returns whether it has. */
  replace(flow: Flow, match: FlowMatch & Pick<NewFlow, 'actions'>): boolean {
    const { id, pin, source, otherSources, endsMs } = flow
    if (this.table.get(id) !== flow) return true
    const tags = this.table.tagsOf(id)
    const sources = source === undefined ? [] : [source, ...otherSources]
    const next = { ...match, tags, tagCount: tags.length, sources, endsMs }
    const isInstalled = pin
      ? this.installPinned(next, pin, this.#interim.has(id)) === undefined
      : this.install(next)
    if (isInstalled && this.table.get(id) === flow) this.#remove(flow)
    return Boolean(isInstalled)
  }

  #makeRoomFor(mask: FlowKey): boolean {
    while (this.#masks?.hasRoomFor(mask, true) === false) if (!this.#freeMask()) return false
    return true
  }

  /** Removes the flows of one mask that no prepared flow has. */
  #freeMask(): boolean {
    const displaced = this.#masks?.displaced
    if (displaced === undefined) return false
    const flows = [...this.table.next(this.table.size)].filter(({ mask }) => mask === displaced)
    for (const flow of flows) this.#remove(flow)
    this.#evicted += flows.length
    // A flow that has replaced a prepared one is pinned too.
    if (displaced.flows > 0) displaced.isPinned = true
    return true
  }

  #add(id: FlowId, flow: NewFlow, usedMs: number): void {
    const vport = inPort(flow.key)
    const source = tunnelSrc(flow.key) === 0 ? vport : -tunnelSrc(flow.key)
    let ingress = this.#ingresses.get(source)
    if (ingress === undefined) {
      ingress = { vport, flows: 0 }
      this.#ingresses.set(source, ingress)
    }
    const mask = this.#masks?.take(flow.mask, false)
    this.table.add(id, flow, usedMs, this.#idleLimit(flow), { mask, ingress })
    this.resolvedUse?.addFlow(id, flow.key)
    if (ingress.flows > this.#largest.flows) this.#largest = ingress
  }

  /** Gives a flow the idle timeout of denied traffic. */
  expireWhenIdle(flow: Flow): void {
    flow.idleMs = this.#idleMs
  }

  #idleLimit({ actions }: Pick<NewFlow, 'actions'>): number {
    return actions.length === 0 ? this.#idleMs : Number.POSITIVE_INFINITY
  }

  /** Registers a flow that is already in the datapath. */
  take(id: FlowId, flow: NewFlow, usedMs: number): Flow | undefined {
    this.#add(id, flow, usedMs)
    if (flow.actions.length > 0) this.onForward?.(flow)
    return this.table.get(id)
  }

  isUsed(tag: Tag): boolean {
    return this.table.isUsed(tag)
  }

  invalidate(tags: readonly Tag[]): void {
    this.onInvalidate?.(tags)
    if (this.successorOf !== undefined) this.#succeed(tags, this.successorOf)
    else
      for (const tag of tags) {
        if (!this.table.isUsed(tag)) continue
        this.#recentActions = undefined
        this.table.invalidate(tag, this.#removeInvalid)
      }
  }

  /** Removes each flow with one of the tags, but a prepared one only after its successor has been installed. */
  #succeed(tags: readonly Tag[], successorOf: (id: FlowId) => NewFlow | undefined): void {
    const stale = new Set([...new Set(tags)].flatMap((tag) => [...this.table.with(tag)]))
    for (const { id, pin } of stale) if (pin !== undefined) this.#interim.add(id)
    for (const flow of stale) {
      const { id, pin } = flow
      this.#recentActions = undefined
      const next = pin && this.table.get(id) === flow ? successorOf(id) : undefined
      if (pin && next) this.installPinned(next, pin, true)
      if (this.table.get(id) !== flow) continue
      this.table.remove(id)
      this.#removeInvalid(id, pin !== undefined)
    }
  }

  /** Whether `removeInterim` may find a flow. */
  get hasInterim(): boolean {
    return this.#interim.size > 0
  }

  /** Removes the successors that the finished preparation has not confirmed. Returns whether there were any. */
  removeInterim(): boolean {
    const flows = [...this.#interim]
      .flatMap((id) => this.table.get(id) ?? [])
      .filter(({ pin }) => pin)
    this.#interim.clear()
    for (const flow of flows) this.#remove(flow)
    return flows.length > 0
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
    for (const [source, { flows }] of this.#ingresses)
      if (flows === 0) this.#ingresses.delete(source)
    const queried: Flow[] = []
    for (const flow of this.table.next(count)) {
      const { idleMs } = flow
      const matters = Number.isFinite(idleMs) || flow.source !== undefined
      if (nowMs - flow.usedMs < Math.min(limits.freshMs, idleMs)) noteUses(flow)
      else if (matters || queried.length < limits.spotChecks) queried.push(flow)
    }
    const stats = this.#datapath.statsOf(queried.map(({ id }) => id))
    for (const [index, flow] of queried.entries()) {
      const isThere = noteStats(flow, stats[index], nowMs)
      noteUses(flow)
      if (!isThere || nowMs - flow.usedMs >= flow.idleMs) this.#expire(flow)
    }
  }

  readonly #removeInvalid = (id: FlowId, isPinned: boolean): void => {
    this.#invalidated++
    if (!isPinned) this.onRemove?.(id)
    this.resolvedUse?.removeFlow(id)
    this.#datapath.remove(id)
  }

  #expire(flow: Flow): void {
    this.#expired++
    this.#remove(flow)
  }

  #remove(flow: Flow): void {
    this.#recentActions = undefined
    this.table.remove(flow.id)
    this.resolvedUse?.removeFlow(flow.id)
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
    if (code === 'E2BIG' && flow.guard === undefined && !equalKeys(mask, exactMask))
      return numberOnly(this.#attempt({ key, mask: exactMask }, actions))
    return undefined
  }

  /** Returns the flow's id, or the error code. */
  #attempt(match: FlowMatch, actions: readonly Action[]): FlowId | string {
    try {
      return this.#datapath.install(match, actions)
    } catch (error) {
      if (!(error instanceof DatapathError)) throw error
      this.#refused[error.code] = (this.#refused[error.code] ?? 0) + 1
      return error.code
    }
  }

  #evict(): boolean {
    const nowMs = this.#now()
    const { flows: most, vport } = this.#largest
    const idleMs = (candidate: Flow) => {
      this.refresh(candidate)
      return nowMs - candidate.usedMs
    }
    const flow = this.table.longestIdle(
      idleMs,
      most > this.limit * limits.largeShare ? most / 2 : 0,
    )
    if (flow === undefined) return false
    this.evicted.note(vport, nowMs)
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
  if (action.kind === 'track') return action.names !== undefined
  return action.kind === 'checkReply' && action.isRefused
}

function numberOnly(result: FlowId | string): FlowId | undefined {
  return typeof result === 'number' ? result : undefined
}
