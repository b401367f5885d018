/**
 * An in-memory datapath for tests. `inject` delivers packets and `sent` collects the output. It implements
 * the interface with plain maps and the reference interpreter of actions.
 */

import {
  type Capabilities,
  type Datapath,
  type DatapathCounters,
  DatapathError,
  type FlowId,
  type FlowMatch,
  type FlowStats,
  type InstalledFlow,
  MaskLimitError,
  type MeterRate,
  type MeterState,
  missingCapability,
  type Offload,
  passesMax,
  type Upcall,
  type Vport,
} from '../../datapath/datapath.ts'
import { MatchTable } from '../../datapath/match-table.ts'
import { hashOfKey } from '../../datapath/nat-choice.ts'
import { type Action, actionDepth, actionDepthMax } from '../../packet/action.ts'
import { type ActionHooks, applyActions, type Tunnel } from '../../packet/apply.ts'
import { extractKey } from '../../packet/extract.ts'
import {
  createKey,
  type FlowKey,
  isRecirculated,
  readField,
  withoutPastTunnel,
  writeField,
} from '../../packet/flow-key.ts'
import { alternativesMax, equalGuards, type Guard, passesGuard } from '../../packet/guard.ts'
import { splitsHeader } from '../../packet/split-header.ts'
import { ConnectionTable } from './connection-table.ts'

export interface MemoryDatapathOptions {
  /** Milliseconds; only differences matter. */
  readonly now?: () => number
  /** The flow limit. Beyond it, `install` throws ENOSPC. */
  readonly flowsMax?: number
  /** The mask limit. Beyond it, `install` throws E2BIG. */
  readonly masksMax?: number
  /** The limit on actions per flow. Beyond it, `install` throws E2BIG. */
  readonly actionsMax?: number
  /** The capacity of the upcall queue. */
  readonly queueMax?: number
  /** The capacity of the connection table, with LRU eviction. */
  readonly connectionsMax?: number
  /** Whether it has a table of connections at all. */
  readonly track?: boolean
  /** Whether it also supports `ct`. */
  readonly ct?: boolean
  /** Whether it supports guards, so that a forwarder prepares flows. */
  readonly guard?: boolean
}

/** A frame that left by a vport. */
export interface SentFrame {
  readonly port: number
  readonly frame: Uint8Array
  readonly tunnel?: Tunnel
}

/** The tunnel metadata of a received frame. */
export interface Origin {
  readonly id: number
  readonly src: number
}

export class MemoryDatapath implements Datapath {
  readonly kind = 'memory'
  readonly capabilities: Capabilities
  readonly features = []
  /** Every frame sent so far, oldest first; tests may empty it. */
  readonly sent: SentFrame[] = []

  readonly #options: Required<MemoryDatapathOptions>
  readonly #ports = new Map<number, Vport>()
  readonly #numbers = new Map<string, number>()
  readonly #missing = new Set<string>()
  readonly #matches = new MatchTable()
  /** By id: actions, and packets, bytes, time of the last packet. */
  readonly #actions: (readonly Action[] | undefined)[] = []
  readonly #guards: (Guard | undefined)[] = []
  /** By flow id, the id of its match. Flows that differ only in their guards share one. */
  readonly #matchIds = new Map<FlowId, number>()
  readonly #alternatives = new Map<number, FlowId[]>()
  #nextMatch = 1
  readonly #freeMatches: number[] = []
  readonly #stats: number[] = []
  readonly #freeIds: FlowId[] = []
  /** The installation order of each flow, by id. */
  readonly #serials: number[] = []
  #serial = 0
  readonly connections: ConnectionTable | undefined
  readonly #queue: Upcall[] = []
  /** `fullAt`: bits in the bucket at `sinceMs`. */
  readonly #meters = new Map<number, MeterRate & { fullAt: number; sinceMs: number }>()
  #nextFlow = 1
  #nextNumber = 1
  #upcalls = 0
  #lost = 0
  #misses = 0

  constructor(options: MemoryDatapathOptions = {}) {
    this.#options = {
      now: options.now ?? (() => performance.now()),
      flowsMax: options.flowsMax ?? 65_536,
      masksMax: options.masksMax ?? 64,
      actionsMax: options.actionsMax ?? 128,
      queueMax: options.queueMax ?? 4096,
      connectionsMax: options.connectionsMax ?? 262_144,
      track: options.track ?? true,
      ct: options.ct ?? options.track ?? true,
      guard: options.guard ?? false,
    }
    const { now, connectionsMax, track, ct, guard } = this.#options
    this.capabilities = { meter: true, clone: true, checkPacketLength: true, ct, track, guard }
    this.connections = track ? new ConnectionTable(now, connectionsMax) : undefined
  }

  get pools() {
    return this.capabilities.ct ? this.connections?.pools : undefined
  }

  /** Simulates the deletion of an interface and its vport. */
  loseInterface(name: string): void {
    this.#missing.add(name)
    const number = this.#numbers.get(name)
    if (number !== undefined) this.#ports.delete(number)
    this.#numbers.delete(name)
  }

  /** Simulates the return of a deleted interface. It gets a new vport number. */
  gainInterface(name: string): void {
    this.#missing.delete(name)
  }

  /** As if an interface that is a vport received a frame. @throws DatapathError `ENODEV` */
  inject(interfaceName: string, frame: Uint8Array, origin?: Origin): void {
    const port = this.ports().find(({ name }) => name === interfaceName)
    if (port === undefined)
      throw new DatapathError('ENODEV', `${interfaceName} is not in the datapath: add it first`)
    const key = createKey()
    if (!extractKey(frame, port.number, key)) return
    key[1] = origin?.id ?? 0
    key[2] = origin?.src ?? 0
    this.#pass(frame, key, 1)
  }

  /** Runs one pass of a packet through the flow table. */
  #pass(frame: Uint8Array, key: FlowKey, passes: number): void {
    const id = this.#isSplit(frame, key) ? undefined : this.#lookup(key)
    if (id === undefined) {
      this.#misses++
      this.#upcall('miss', frame, key)
      return
    }
    this.#count(id, frame.length)
    this.#run(frame, key, this.#actions[id] ?? [], passes)
  }

  addPort(interfaceName: string): Vport {
    if (this.#missing.has(interfaceName))
      throw new DatapathError('ENODEV', `no interface ${interfaceName}: create it first`)
    // An interface keeps its number while it lives, also when it leaves the datapath in between.
    const number = this.#numbers.get(interfaceName) ?? this.#nextNumber++
    const known = this.#ports.get(number)
    if (known !== undefined) return known
    const vport = { number, name: interfaceName }
    this.#numbers.set(interfaceName, number)
    this.#ports.set(number, vport)
    return vport
  }

  removePort(number: number): void {
    this.#ports.delete(number)
  }

  ports(): readonly Vport[] {
    return [...this.#ports.values()]
  }

  install(given: FlowMatch, actions: readonly Action[]): FlowId {
    const match = withRecirculation({ ...given, key: withoutPastTunnel(given.key) })
    const { actionsMax, flowsMax, masksMax } = this.#options
    const matches = this.#matches
    if (actions.length > actionsMax)
      throw new DatapathError('E2BIG', `${actions.length} actions: execute instead of installing`)
    if (!arePlain(actions)) this.#checkActions(actions)
    const alternatives = this.#alternatives.get(matches.find(match) ?? 0) ?? []
    const same = alternatives.find((index) => equalGuards(this.#guards[index], given.guard))
    if (same !== undefined) {
      this.#actions[same] = actions
      return same
    }
    if (this.#matchIds.size >= flowsMax || matches.masks.size >= masksMax) this.#checkRoom(match)
    if (
      given.guard &&
      alternatives.filter((index) => this.#guards[index]).length >= alternativesMax
    )
      throw new DatapathError('E2BIG', 'too many guards')
    const id = this.#freeIds.pop() ?? this.#nextFlow++
    const matchId =
      this.#matchIds.get(alternatives[0] ?? 0) ??
      matches.findOrAdd(match, this.#freeMatches.pop() ?? this.#nextMatch++)
    this.#matchIds.set(id, matchId)
    this.#alternatives.set(matchId, [...alternatives, id])
    this.#guards[id] = given.guard
    this.#actions[id] = actions
    this.#serials[id] = this.#serial++
    const at = id * 3
    this.#stats[at] = 0
    this.#stats[at + 1] = 0
    this.#stats[at + 2] = Number.NEGATIVE_INFINITY
    return id
  }

  #checkActions(actions: readonly Action[]): void {
    const missing = missingCapability(actions, this.capabilities)
    if (missing !== undefined || actionDepth(actions) > actionDepthMax)
      throw new DatapathError(
        'EOPNOTSUPP',
        `no ${missing ?? 'deeper lists'} in this datapath: send the packet to the agent instead`,
      )
  }

  #checkRoom({ mask }: FlowMatch): void {
    const [{ size }, { masks }] = [this.#matchIds, this.#matches]
    if (size >= this.#options.flowsMax)
      throw new DatapathError('ENOSPC', `${size} flows: remove some first`)
    if (masks.find(mask) === undefined) throw new MaskLimitError(masks.size)
  }

  remove(id: FlowId): void {
    const matchId = this.#matchIds.get(id)
    if (matchId === undefined) return
    const others =
      this.#alternatives.get(matchId)?.filter((alternative) => alternative !== id) ?? []
    this.#matchIds.delete(id)
    this.#alternatives.set(matchId, others)
    if (others.length === 0) {
      this.#matches.remove(matchId)
      this.#freeMatches.push(matchId)
    }
    this.#actions[id] = undefined
    this.#freeIds.push(id)
  }

  stats(id: FlowId): FlowStats | undefined {
    if (!this.#matchIds.has(id)) return undefined
    const [packets = 0, bytes = 0, usedAt = 0] = this.#stats.slice(id * 3, id * 3 + 3)
    return { packets, bytes, idleMs: this.#options.now() - usedAt }
  }

  statsOf(ids: readonly FlowId[]): readonly (FlowStats | undefined)[] {
    return ids.map((id) => this.stats(id))
  }

  /** Oldest first. */
  *flows(): Iterable<InstalledFlow> {
    const serials = this.#serials
    const ids = [...this.#matchIds.keys()]
    for (const id of ids.sort((a, b) => (serials[a] ?? 0) - (serials[b] ?? 0))) {
      const flow = this.read(id)
      if (flow !== undefined) yield flow
    }
  }

  read(id: FlowId): InstalledFlow | undefined {
    const [actions, stats, guard] = [this.#actions[id], this.stats(id), this.#guards[id]]
    if (actions === undefined || stats === undefined) return undefined
    const match = { key: createKey(), mask: createKey() }
    this.#matches.read(this.#matchIds.get(id) ?? 0, match)
    return { id, ...match, ...(guard && { guard }), actions, stats }
  }

  setMeter(id: number, rate: MeterRate): void {
    const { fullAt, sinceMs } = this.#meters.get(id) ?? { fullAt: 0, sinceMs: this.#options.now() }
    this.#meters.set(id, { ...rate, fullAt, sinceMs })
  }

  removeMeter(id: number): void {
    this.#meters.delete(id)
  }

  meters(): readonly number[] {
    return [...this.#meters.keys()]
  }

  meter(id: number): MeterState | undefined {
    const meter = this.#meters.get(id)
    return meter && { rate: { kbps: meter.kbps, burstKb: meter.burstKb } }
  }

  /** Returns whether the token bucket passes this many bytes now. */
  #passMeter(id: number, size: number): boolean {
    const meter = this.#meters.get(id)
    if (meter === undefined) return true
    const nowMs = this.#options.now()
    const drained = Math.max(0, meter.fullAt - (nowMs - meter.sinceMs) * meter.kbps)
    meter.sinceMs = nowMs
    meter.fullAt = drained
    if (drained > meter.burstKb * 1000) return false
    meter.fullAt += size * 8
    return true
  }

  execute(
    packet: Uint8Array,
    _offload: Offload | undefined,
    inPort: number,
    actions: readonly Action[],
  ): void {
    const key = createKey()
    extractKey(packet, inPort, key)
    this.#run(packet, key, actions, 0)
  }

  receive(budget: number, handle: (upcall: Upcall) => void): number {
    let count = 0
    while (count < budget) {
      const upcall = this.#queue.shift()
      if (upcall === undefined) break
      count++
      handle(upcall)
    }
    return count
  }

  /** Nothing can arrive while the caller waits, so this returns at once. */
  wait(_timeoutMs: number): void {}

  counters(): DatapathCounters {
    return {
      flows: this.#matchIds.size,
      masks: this.#matches.masks.size,
      upcalls: this.#upcalls,
      lost: this.#lost,
      misses: this.#misses,
      portless: this.connections?.portless ?? 0,
    }
  }

  close(): void {}

  #isSplit(packet: Uint8Array, key: FlowKey): boolean {
    return this.capabilities.guard && splitsHeader(packet, key)
  }

  #lookup(received: FlowKey): FlowId | undefined {
    const key = withoutPastTunnel(received)
    const isAgain = isRecirculated(key)
    for (const mask of this.#matches.masks.all) {
      if (isAgain && readField(mask.mask, 'recirculation') === 0) continue
      for (const id of this.#alternatives.get(this.#matches.findUnder(mask, key) ?? 0) ?? []) {
        const guard = this.#guards[id]
        if (guard === undefined || passesGuard(key, guard)) return id
      }
    }
    return undefined
  }

  #count(id: FlowId, size: number): void {
    const at = id * 3
    this.#stats[at] = (this.#stats[at] ?? 0) + 1
    this.#stats[at + 1] = (this.#stats[at + 1] ?? 0) + size
    this.#stats[at + 2] = this.#options.now()
  }

  /** `passes` is 0 for a packet from the agent, which only `recirculate` can turn into an upcall. */
  #run(frame: Uint8Array, key: FlowKey, actions: readonly Action[], passes: number): void {
    let state = 0
    const again: [Uint8Array, FlowKey][] = []
    const surroundings: ActionHooks = {
      userspace: (packet) => {
        if (passes > 0) this.#upcall('action', packet, keyAfter(packet, key))
      },
      meter: (id, size) => this.#passMeter(id, size),
      track: (packet, action) => this.#track(packet, action),
      ct: (packet, action) => {
        const result = this.connections?.ct(packet, action)
        state = result?.state ?? 0
        return result?.frame
      },
      recirculate: (packet, id, isHashed) => {
        const next = keyAfter(packet, key)
        writeField(next, 'recirculation', id)
        writeField(next, 'ctState', state)
        writeField(next, 'hash', isHashed ? hashOfKey(key) >>> 24 : 0)
        again.push([packet.slice(), next])
      },
    }
    // As the kernel does, a frame to a port that has gone is dropped.
    for (const sent of applyActions(frame, actions, surroundings))
      if (this.#ports.has(sent.port)) this.sent.push(sent)
    for (const [packet, next] of again)
      if (passes === 0) this.#upcall('miss', packet, next)
      else if (passes < passesMax) this.#pass(packet, next, passes + 1)
  }

  #track(
    packet: Uint8Array,
    action: Extract<Action, { kind: 'track' | 'checkReply' }>,
  ): 'pass' | 'drop' | 'userspace' {
    const { zone, mark } = action
    if (action.kind === 'track') {
      return this.connections?.track(packet, zone, mark, action.owner) === false ? 'drop' : 'pass'
    }
    const verdict = this.connections?.checkReply(packet, zone, mark)
    if (verdict === 'reply') return 'pass'
    return verdict === 'stale' || action.isRefused ? 'userspace' : 'drop'
  }

  #upcall(reason: Upcall['reason'], frame: Uint8Array, key: FlowKey): void {
    if (this.#queue.length >= this.#options.queueMax) {
      this.#lost++
      return
    }
    this.#upcalls++
    const packet = frame.slice()
    this.#queue.push({
      reason,
      packet,
      key,
      keyComplete: key[0] !== 0 && !this.#isSplit(packet, key),
      offload: undefined,
    })
  }
}

/** Returns the key of a rewritten packet, with the metadata of `before`. */
function keyAfter(packet: Uint8Array, before: FlowKey): FlowKey {
  const key = createKey()
  extractKey(packet, 0, key)
  for (const name of [
    'inPort',
    'tunnelId',
    'tunnelSrc',
    'recirculation',
    'ctState',
    'hash',
  ] as const)
    writeField(key, name, readField(before, name))
  return key
}

/** A flow matches its recirculation whatever its mask. */
function withRecirculation(match: FlowMatch): FlowMatch {
  if (!isRecirculated(match.key)) return match
  const mask = match.mask.slice()
  writeField(mask, 'recirculation', 0xffff)
  return { key: match.key, mask }
}

/** Returns whether the list has no nested actions and no optional actions. */
function arePlain(actions: readonly Action[]): boolean {
  for (const { kind } of actions) {
    const isPlain = kind !== 'clone' && kind !== 'checkPacketLength'
    if (!isPlain || kind === 'meter' || kind === 'ct' || kind === 'recirculate') return false
    if (kind === 'hash' || kind === 'track' || kind === 'checkReply') return false
    if (kind === 'decrementTtl' || kind === 'advertise') return false
  }
  return true
}
