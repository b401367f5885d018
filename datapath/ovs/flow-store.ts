/**
 * Flow installation and packet execution. Requests are queued while a batch of upcalls is handled, and are
 * sent in one system call. Errors come back with the sequence number of the request.
 */
import { randomBytes } from 'node:crypto'
import { availableParallelism } from 'node:os'
import createDebug from 'debug'
import type { Action } from '../../packet/action.ts'
import { applyActions } from '../../packet/apply.ts'
import { isHandshake } from '../../packet/connection.ts'
import { extractKey } from '../../packet/extract.ts'
import { createKey, type FlowKey, keyWords, maskKey } from '../../packet/flow-key.ts'
import { ipLength } from '../../packet/fragment.ts'
import {
  DatapathError,
  type FlowId,
  type FlowMatch,
  type FlowStats,
  type InstalledFlow,
  type Offload,
} from '../datapath.ts'
import { decodeAck, decodeAttributes, decodeMessages, findAttribute } from '../linux/netlink.ts'
import { errnoName } from '../linux/syscall.ts'
import { areOutputs, planActions } from './action.ts'
import { hasNote, readActions } from './action-read.ts'
import type { Sender } from './channel.ts'
import { type HiddenName, hiddenName } from './ct/hidden-flows.ts'
import type { Lowering } from './ct/lowering.ts'
import type { ConntrackTable } from './ct/table.ts'
import { Tracking } from './ct/tracking.ts'
import { fragmentSizeOf } from './datagram.ts'
import { FlowRecords, idleSince, readUfid } from './flow-record.ts'
import { createMatch, type KernelMatch, need } from './match.ts'
import { MatchReader } from './match-reader.ts'
import type { Module, ModuleFlow } from './module.ts'
import { Output } from './output.ts'
import { keyAttr } from './protocol.ts'
import { type Origin, Requests } from './requests.ts'
import { Shapes } from './shape.ts'
import { monotonicMs, StatsReader } from './stats.ts'
import type { WireSender } from './wire.ts'

const debug = createDebug('midonet:datapath')

/** The capacities of the flow table and of a batch. */
export const limits = {
  flows: 1 << 17,
  /** The kernel tries the masks one by one. */
  masks: 128,
  /** Additional masks for exact-match flows, one for each kind of packet. */
  exactMasks: 32,
  /** The bytes sent in one call. The socket accepts up to 206 KiB. */
  batchSize: 60 * 1024,
  memory: 256 * 1024,
  /** How long the dump from adoption is reused. */
  foundAgeMs: 1000,
} as const

/** Maps the module's misleading errnos to a better code and an explanation. */
const errorMeanings: Readonly<Record<string, readonly [string, string]>> = {
  ENOMEM: ['ENOSPC', 'out of memory'],
  ENOENT: ['EEXIST', 'it overlaps another flow'],
}

/** A request's sequence number is its kind combined with the flow id. */
const numbered = { install: 1 << 28, replace: 2 << 28, execute: 3 << 28, remove: 4 << 28 } as const
const kindBits = 0x7000_0000
const typeError = 2
const ethernetSize = 14

/** The dependencies of `FlowStore`. */
export interface FlowStoreDependencies {
  readonly module: Module
  readonly sender: Sender
  /** Returns the netlink port id that receives the userspace actions of a vport. */
  readonly portId: (vport: number) => number
  readonly wire: WireSender
  /** Returns the interface on which frames for a vport may be sent directly, or 0. */
  readonly wireOf: (vport: number) => number
  /** Undefined if connection tracking is unavailable. */
  readonly table: ConntrackTable | undefined
}

/** Installs and removes flows, and executes packets. */
export class FlowStore {
  readonly records = new FlowRecords()
  readonly tracking: Tracking | undefined
  readonly #dependencies: FlowStoreDependencies
  readonly #out = new Output(limits.memory)
  readonly #stats: StatsReader
  readonly #process = randomBytes(4).readUInt32LE()
  readonly #shapes = new Shapes()
  readonly #requests: Requests
  readonly #reader = new MatchReader()
  readonly #key = createKey()
  /** Whether packets are sent immediately, before the next flow, because there is no batch to wait for. */
  isUrgent = false
  /** With one CPU, no receiver can process a packet before this thread sleeps. */
  readonly #isAlone = availableParallelism() === 1
  #serial = 0
  /** The current upcall's packet, and its native address. */
  #held: Uint8Array | undefined
  #heldAt = 0
  /** The kernel's key of that packet, unless the key is plain. */
  heldKey: Uint8Array | undefined
  #batching = false
  /** Whether a queued flow is for a handshake, whose packet must not be sent before the flow is installed. */
  #areFlowsFirst = false
  /** The dump from adoption, while nothing has changed. */
  #found: { readonly flows: readonly ModuleFlow[]; readonly atMs: number } | undefined
  /** The synchronous install that is in progress outside a batch, and its errno. */
  #awaited: FlowId | undefined
  #errno = 0

  constructor(dependencies: FlowStoreDependencies) {
    this.#dependencies = dependencies
    const { module, portId } = dependencies
    const { datapath, families } = module
    this.#requests = new Requests({ module, portId, records: this.records, out: this.#out })
    this.#stats = new StatsReader({
      records: this.records,
      sender: dependencies.sender,
      out: this.#out,
      family: families.flow,
      datapath,
    })
    this.tracking = dependencies.table && new Tracking(module, dependencies.table, this)
    this.#adopt()
  }

  /** Queues all requests until `run` returns. */
  batch<T>(run: () => T): T {
    if (this.#batching) return run()
    this.#batching = true
    try {
      return run()
    } finally {
      this.#batching = false
      this.isUrgent = false
      this.flush()
    }
  }

  /** Records the native address of the current upcall's packet, so that it can be sent without a copy. */
  hold(packet: Uint8Array, address: number): void {
    this.#held = packet
    this.#heldAt = address
  }

  install({ key, mask }: FlowMatch, actions: readonly Action[]): FlowId {
    this.#found = undefined
    const plan = planActions(actions, key)
    const shape = this.#shapes.of(key, mask, plan.needs)
    const match = { key, mask: shape.mask }
    this.#checkRoom(match, mask)
    const { size } = this.records
    const id = this.records.findOrAdd(match, this.#process, this.#serial++)
    const isNew = this.records.size > size
    let lowering: Lowering | undefined
    try {
      if (plan.needs === need.connection && !plan.slow) lowering = this.#lower(match, actions)
      const doing = plan.slow ? 'slowly' : (lowering?.actions ?? 'itself')
      const sequence = (isNew ? numbered.install : numbered.replace) | id
      // The kernel masks the key of a new flow, but the key of an existing flow must match exactly.
      if (!isNew) maskKey(key, shape.mask, this.#key)
      this.#requests.create(sequence, id, isNew ? key : this.#key, shape, actions, doing)
      this.#areFlowsFirst ||= isHandshake(key)
      this.#settle(id)
    } catch (error) {
      lowering?.release()
      if (isNew) this.records.remove(id)
      throw error
    }
    if (lowering !== undefined || !isNew) this.tracking?.keep(id, lowering)
    return id
  }

  /** Installs an existing flow again. If the kernel rejects it, the flow is removed. */
  renew(id: FlowId, actions: readonly Action[]): void {
    const key = createKey()
    const mask = this.records.has(id) ? this.records.readKey(id, key) : undefined
    if (mask === undefined) return
    try {
      const now = this.install({ key, mask }, actions)
      if (now === id) return
      // Another version of the agent chose its mask.
      this.remove(now)
    } catch (error) {
      if (!(error instanceof DatapathError)) throw error
      debug('cannot reinstall flow %d: %s', id, error.message)
    }
    this.#requests.remove(numbered.remove | id, id)
    this.#sendSoon()
    // The id stays reserved until the owner learns that the flow is gone.
    this.records.markRejected(id)
  }

  #lower({ key, mask }: KernelMatch, actions: readonly Action[]): Lowering {
    const known = createKey()
    maskKey(key, mask, known)
    return this.#needTracking().lower(actions, known, this.#dependencies.portId(known[0] ?? 0))
  }

  #needTracking(): Tracking {
    if (this.tracking !== undefined) return this.tracking
    throw new DatapathError(
      'EOPNOTSUPP',
      'this kernel does not support connection tracking: see midonet status',
    )
  }

  remove(id: FlowId): void {
    this.#found = undefined
    const isThere = this.records.has(id)
    if (isThere) {
      this.#requests.remove(numbered.remove | id, id)
      this.#sendSoon()
    }
    this.records.remove(id)
    this.tracking?.keep(id, undefined)
  }

  stats(id: FlowId): FlowStats | undefined {
    if (!this.records.has(id)) return undefined
    this.flush()
    this.handleErrors()
    return this.#stats.read(id)
  }

  /** Returns the statistics of many flows, in order. */
  statsOf(ids: readonly FlowId[]): readonly (FlowStats | undefined)[] {
    this.flush()
    this.handleErrors()
    return this.#stats.readMany(ids)
  }

  *all(): Iterable<InstalledFlow> {
    this.flush()
    this.handleErrors()
    const nowMs = monotonicMs()
    const found = this.#found
    this.#found = undefined
    const isFresh = found !== undefined && nowMs - found.atMs < limits.foundAgeMs
    const flows = isFresh ? found.flows : this.#dependencies.module.flows()
    // Use one buffer for all flows, because an allocation per flow would dominate the cost.
    const size = isFresh ? keyWords : 2 * keyWords
    const words = new Uint32Array(flows.length * size)
    for (let index = 0; index < flows.length; index++) {
      const shown = flows[index]
      if (shown === undefined) continue
      const id = this.#idOf(shown)
      if (id === undefined) continue
      const key = words.subarray(index * size, index * size + keyWords)
      const end = (index + 1) * size
      // Just-adopted flows need not be decoded again, and they share their masks.
      const mask = isFresh
        ? this.records.readKey(id, key)
        : this.#readMatch(shown, { key, mask: words.subarray(end - keyWords, end) })
      if (mask === undefined) continue
      const { packets, bytes, usedMs } = shown
      const stats = { packets, bytes, idleMs: idleSince(usedMs, nowMs) }
      const actions = readActions(shown.memory, shown.actions, shown.actionsEnd)
      yield { id, key, mask, actions, stats }
    }
  }

  #idOf(shown: ModuleFlow): FlowId | undefined {
    const ufid = nameOf(shown)
    return ufid === undefined ? undefined : this.records.named(ufid)
  }

  /** Decodes a match and returns its mask, or undefined if MidoNet did not write it. */
  #readMatch(shown: ModuleFlow, match: KernelMatch): FlowKey | undefined {
    return this.#reader.read(shown, match) ? match.mask : undefined
  }

  /** Executes a packet. Returns true if the actions include an upcall that a flow would have made. */
  execute(
    packet: Uint8Array,
    offload: Offload | undefined,
    inPort: number,
    actions: readonly Action[],
  ): boolean {
    const isSent = areOutputs(actions)
    if (isSent && offload === undefined && this.#wire(packet, actions)) return false
    if (!isSent && !extractKey(packet, inPort, this.#key)) return false
    const fragmentSize = fragmentSizeOf(packet, offload)
    const { needs, slow } = planActions(actions, this.#key)
    if (needs !== need.connection)
      return this.#executeActions(
        packet,
        { inPort, fragmentSize, tunnel: undefined },
        actions,
        slow,
      )
    const length = ethernetSize + (fragmentSize || ipLength(packet))
    const { actions: left, makesUpcall } = this.#needTracking().forPacket(packet, length, actions)
    const origin = { inPort, fragmentSize, tunnel: this.#tunnelOf(packet) }
    if (left.length > 0)
      this.#executeActions(packet, origin, left, planActions(left, this.#key).slow)
    return makesUpcall
  }

  /** Returns the tunnel attribute of a packet, if it is the current upcall's packet. */
  #tunnelOf(packet: Uint8Array): Uint8Array | undefined {
    const key = packet === this.#held ? this.heldKey : undefined
    return key && findAttribute(decodeAttributes(key), keyAttr.tunnel)
  }

  /** Rewrites a packet in the agent if the kernel cannot, and leaves only the outputs to the kernel. */
  #executeActions(
    packet: Uint8Array,
    origin: Origin,
    actions: readonly Action[],
    isSlow: boolean,
  ): boolean {
    if (!isSlow) {
      this.#writePacket(packet, origin, actions)
      return false
    }
    let isHandedOver = false
    const userspace = (): void => {
      isHandedOver = true
    }
    for (const { port, frame, tunnel } of applyActions(packet, actions, { userspace })) {
      const way: Action[] = [{ kind: 'output', port }]
      if (tunnel !== undefined) way.unshift({ kind: 'setTunnel', ...tunnel })
      if (extractKey(frame, origin.inPort, this.#key)) this.#writePacket(frame, origin, way)
    }
    return isHandedOver
  }

  /** Sends an output-only packet directly, bypassing the module. Returns false if that is not possible. */
  #wire(packet: Uint8Array, actions: readonly Action[]): boolean {
    const { wire, wireOf } = this.#dependencies
    for (let index = 0; index < actions.length; index++)
      if (wireFor(actions[index], wireOf) === 0) return false
    const address = packet === this.#held ? this.#heldAt : 0
    for (let index = 0; index < actions.length; index++) {
      if (!wire.hasRoom(packet, address)) this.sendReceived()
      wire.add(wireFor(actions[index], wireOf), packet, address)
    }
    if (!this.#batching || (this.isUrgent && !this.#isAlone)) this.sendReceived()
    return true
  }

  /** Sends the queued packets that are still in the receive buffer. A handshake's flow is installed first. */
  sendReceived(): void {
    if (this.#areFlowsFirst) this.#sendRequests()
    this.#dependencies.wire.flush()
  }

  /** Sends all queued requests. Packets precede other flows, because they affect latency. */
  flush(): void {
    this.sendReceived()
    this.#sendRequests()
  }

  #sendRequests(): void {
    const out = this.#out
    this.#areFlowsFirst = false
    if (out.size === 0) return
    this.#dependencies.sender.send(out.arena.address, out.size)
    out.clear()
  }

  /** Handles the errors that the kernel has returned. */
  handleErrors(): void {
    this.#dependencies.sender.drain((bytes) => {
      for (const message of decodeMessages(bytes))
        if (message.type === typeError) this.#handleError(message.sequence, decodeAck(message))
    })
  }

  #handleError(
    sequence: number,
    { errno, reason }: { errno: number; reason: string | undefined },
  ): void {
    const kind = sequence & kindBits
    const id = sequence & ~kindBits
    if (errno === 0 || kind === numbered.remove) return
    debug('request %s rejected: %s %s', sequence.toString(16), errnoName(errno), reason ?? '')
    if (kind === numbered.execute) return
    if (id === this.#awaited) this.#errno = errno
    else if (kind === numbered.install) this.records.markRejected(id)
  }

  /** Waits for the result of an install outside a batch. */
  #settle(id: FlowId): void {
    if (this.#batching) {
      this.#sendSoon()
      return
    }
    this.#awaited = id
    this.#errno = 0
    this.flush()
    this.handleErrors()
    this.#awaited = undefined
    if (this.#errno === 0) return
    const code = errnoName(this.#errno)
    const [mappedCode, why] = errorMeanings[code] ?? [code, 'see the kernel log']
    throw new DatapathError(mappedCode, `the kernel rejected a flow: ${code}: ${why}`)
  }

  #sendSoon(): void {
    if (!this.#batching || this.#out.size >= limits.batchSize) this.flush()
  }

  /** @throws DatapathError `ENOSPC` or `E2BIG` if the match would exceed the flow or mask limit */
  #checkRoom(match: KernelMatch, requested: FlowKey): void {
    const { size, masks } = this.records
    if (size < limits.flows && masks.size < limits.masks) return
    if (this.records.find(match) !== undefined) return
    if (size >= limits.flows)
      throw new DatapathError('ENOSPC', `${limits.flows} flows are in use: remove some`)
    if (masks.find(match.mask) !== undefined) return
    const isWhole = requested.every((word) => word === 0xffff_ffff)
    const most = limits.masks + (isWhole ? limits.exactMasks : 0)
    if (masks.size >= most)
      throw new DatapathError('E2BIG', `${most} masks are in use: execute instead`)
  }

  #writePacket(packet: Uint8Array, origin: Origin, actions: readonly Action[]): void {
    this.#requests.execute(numbered.execute, packet, origin, actions, this.#key)
    if (this.isUrgent && !this.#isAlone) this.flush()
    else this.#sendSoon()
  }

  /** Adopts the flows of a previous agent, and removes those that cannot be decoded. */
  #adopt(): void {
    const match = createMatch()
    const flows = this.#dependencies.module.flows()
    const found = flows.map((flow) => ({ flow, ufid: nameOf(flow) }))
    const inOrder = found.sort((a, b) => (a.ufid?.id ?? 0) - (b.ufid?.id ?? 0))
    const hidden: HiddenName[] = []
    const lowered: (readonly [FlowId, ModuleFlow])[] = []
    let foreign = 0
    for (const { flow, ufid } of inOrder) {
      if (ufid !== undefined && this.#reader.read(flow, match)) {
        // The next flow is decoded into the same buffer.
        const mask = this.records.masks.find(match.mask)?.mask ?? match.mask.slice()
        const { key } = match
        const id = this.records.findOrAdd({ key, mask }, ufid.process, ufid.serial, ufid.id)
        if (hasNote(flow.memory, flow.actions, flow.actionsEnd)) lowered.push([id, flow])
        continue
      }
      const name = this.tracking && hiddenName(flow)
      if (name !== undefined) {
        hidden.push(name)
        continue
      }
      foreign++
      this.#dependencies.module.removeFlow(flow)
    }
    this.tracking?.adopt(hidden)
    // Each flow switches to this agent's forks atomically, so every packet finds a fork.
    for (const [id, { memory, actions, actionsEnd }] of lowered) {
      const requested = readActions(memory, actions, actionsEnd)
      if (requested !== undefined) this.renew(id, requested)
    }
    this.#found = { flows, atMs: monotonicMs() }
    debug('%d flows found, %d foreign flows removed', found.length, foreign)
  }
}

function wireFor(action: Action | undefined, wireOf: (vport: number) => number): number {
  return action?.kind === 'output' ? wireOf(action.port) : 0
}

function nameOf({ memory, ufid, ufidEnd }: ModuleFlow): ReturnType<typeof readUfid> {
  const name = readUfid(memory, ufid, ufidEnd - ufid)
  return name === undefined || name.id >= limits.flows ? undefined : name
}
