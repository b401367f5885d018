/**
 * The datapath on the Open vSwitch kernel module. The agent controls it directly, without any Open vSwitch
 * daemon. The datapath, its vports and its flows outlive the process, and the next agent adopts them.
 *
 * The kernel segments packets and completes their checksums before an upcall. The only offload is therefore
 * that of a reassembled datagram (see datagram.ts).
 */

import createDebug from 'debug'
import type { Action } from '../../packet/action.ts'
import { etherTypeIpv4, extractKey, protoTcp, protoUdp } from '../../packet/extract.ts'
import { createKey, equalKeys, type FlowKey, fragNone, word } from '../../packet/flow-key.ts'
import {
  ethDstHigh,
  ethDstHighWord,
  etherType,
  ethSrcHigh,
  ethSrcHighWord,
  inPortWord,
  ipHeaderWord,
  tunnelId,
  tunnelIdWord,
  tunnelSrc,
  tunnelSrcWord,
} from '../../packet/key-fields.ts'
import type {
  Capabilities,
  Connections,
  Datapath,
  DatapathCounters,
  FlowId,
  FlowMatch,
  FlowStats,
  InstalledFlow,
  MeterRate,
  MeterState,
  Offload,
  Upcall,
  Vport,
} from '../datapath.ts'
import { readCookie } from './action-read.ts'
import { limits, Receiver, Sender } from './channel.ts'
import { forkIds } from './ct/forks.ts'
import { openTable } from './ct/tracking.ts'
import { offloadOfDatagram } from './datagram.ts'
import { FlowStore } from './flow-store.ts'
import { readKey } from './key.ts'
import { MeterTable } from './meter-table.ts'
import { Module } from './module.ts'
import { readPlainKey } from './plain-key.ts'
import { probeModule } from './probe.ts'
import { keyAttr, messageHeader, packetAttr, packetCommand } from './protocol.ts'
import { VportTable } from './vport-table.ts'
import { WireSender } from './wire.ts'

const debug = createDebug('midonet:datapath')

/** Options for `openOvsDatapath`. */
export interface OvsSettings {
  /** The name of the datapath and its interface. It must be unique in the network namespace. */
  readonly name?: string
}

/** Any thread can interrupt `wait` by writing 8 bytes to `wakeFd`. The writer closes it. */
export type OvsDatapath = Datapath & {
  readonly wakeFd: number
  /** Creates an internal port: a host interface whose packets enter the datapath. @throws DatapathError */
  addInternalPort(interfaceName: string): Vport
}

/** Opens the datapath of the thread's network namespace. @throws DatapathError */
export function openOvsDatapath({ name = 'midonet' }: OvsSettings = {}): OvsDatapath {
  const module = new Module(name)
  const sender = new Sender()
  const receiver = new Receiver(sender.fd)
  let wire: WireSender | undefined
  try {
    wire = new WireSender()
    const ports = new VportTable(name, module, receiver)
    return new KernelDatapath({ module, sender, receiver, ports, wire })
  } catch (error) {
    wire?.close()
    receiver.close()
    sender.close()
    module.close()
    throw error
  }
}

/** The header word of the recirculation attribute. */
const recirculationHead = 8 | (keyAttr.recirculation << 16)

type Handler = (upcall: Upcall) => void

interface Dependencies {
  readonly module: Module
  readonly sender: Sender
  readonly receiver: Receiver
  readonly ports: VportTable
  readonly wire: WireSender
}

class KernelDatapath implements OvsDatapath {
  readonly kind = 'ovs'
  readonly capabilities: Capabilities
  readonly connections: Connections | undefined
  readonly sensor: Datapath['sensor']
  readonly features: readonly string[]
  readonly wakeFd: number

  readonly #module: Module
  readonly #receiver: Receiver
  readonly #ports: VportTable
  readonly #sender: Sender
  readonly #wire: WireSender
  readonly #flows: FlowStore
  readonly #meters: MeterTable
  /** The key as parsed from the packet, and the key that the kernel reported. */
  readonly #key = createKey()
  readonly #kernelKey = createKey()
  /** Sockets that the last wait found ready. */
  #waiting: readonly number[] | undefined
  #handler: Handler | undefined
  /** The offload of the current upcall. */
  #offload: Offload | undefined
  #upcalls = 0
  #handled = 0

  constructor({ module, sender, receiver, ports, wire }: Dependencies) {
    this.#module = module
    this.#sender = sender
    this.#receiver = receiver
    this.#ports = ports
    this.sensor = ports.sensor
    this.#wire = wire
    this.wakeFd = receiver.wakeFd
    const table = openTable()
    const { capabilities, features, metersMax } = probeModule(module, table !== undefined)
    if (!capabilities.track) table?.close()
    this.capabilities = capabilities
    this.features = features
    this.#flows = new FlowStore({
      module,
      sender,
      portId: (vport) => ports.portId(vport),
      wire,
      wireOf: (vport) => ports.wireOf(vport),
      table: capabilities.track ? table : undefined,
    })
    this.connections = this.#flows.tracking?.connections
    const highestVport = Math.max(0, ...ports.list().map(({ number }) => number))
    this.#meters = new MeterTable(module, metersMax, highestVport)
    debug('%d ports and %d flows found', ports.list().length, this.#flows.records.size)
  }

  addPort(interfaceName: string): Vport {
    return this.#ports.add(interfaceName)
  }

  addInternalPort(interfaceName: string): Vport {
    return this.#ports.addInternal(interfaceName)
  }

  removePort(number: number): void {
    // The descriptor of its socket may soon be reused.
    this.#waiting = undefined
    this.#ports.remove(number)
  }

  ports(): readonly Vport[] {
    return this.#ports.list()
  }

  install(match: FlowMatch, actions: readonly Action[]): FlowId {
    return this.#flows.install(match, actions)
  }

  remove(id: FlowId): void {
    this.#flows.remove(id)
  }

  stats(id: FlowId): FlowStats | undefined {
    return this.#flows.stats(id)
  }

  statsOf(ids: readonly FlowId[]): readonly (FlowStats | undefined)[] {
    return this.#flows.statsOf(ids)
  }

  *flows(): Iterable<InstalledFlow> {
    for (const flow of this.#flows.all()) {
      for (const action of flow.actions ?? [])
        if (action.kind === 'meter') this.#meters.adopt(action.id)
      yield flow
    }
  }

  setMeter(id: number, rate: MeterRate): void {
    this.#meters.set(id, rate)
  }

  removeMeter(id: number): void {
    this.#meters.remove(id)
  }

  meters(): readonly number[] {
    return this.#meters.ids()
  }

  meter(id: number): MeterState | undefined {
    return this.#meters.read(id)
  }

  execute(
    packet: Uint8Array,
    offload: Offload | undefined,
    inPort: number,
    actions: readonly Action[],
  ): void {
    this.#flows.execute(packet, offload, inPort, actions)
  }

  receive(budget: number, handle: Handler): number {
    this.#handled = 0
    this.#handler = handle
    let sockets = this.#waiting ?? this.#ready(0, false)
    this.#waiting = undefined
    for (let left = budget; left > 0 && sockets.length > 0; ) {
      const each = sockets.length === 1 ? limits.perVport : limits.perVportShared
      const count = this.#round(sockets, Math.min(left, each), left)
      left -= count
      // Save a system call at low packet rates. The next wait finds any packet that arrives now.
      if (count < sockets.length * each) break
      sockets = this.#ready(0, false)
    }
    return this.#handled
  }

  /** Handles up to `each` messages from each socket, and returns the total. */
  #round(sockets: readonly number[], each: number, budget: number): number {
    return this.#flows.batch(() => {
      let count = 0
      for (const fd of sockets) {
        if (count >= budget) break
        count += this.#receiver.receive(fd, Math.min(each, budget - count), this.#take)
        // The next socket's messages overwrite this buffer.
        this.#flows.sendReceived()
      }
      return count
    })
  }

  #ready(timeoutMs: number, readsWake: boolean): readonly number[] {
    const sockets = this.#receiver.ready(timeoutMs, readsWake)
    if (this.#receiver.hasErrors) this.#flows.handleErrors()
    return sockets
  }

  wait(timeoutMs: number): void {
    this.#flows.flush()
    const sockets = this.#ready(Math.max(0, Math.ceil(timeoutMs)), true)
    this.#waiting = sockets.length === 0 ? undefined : sockets
  }

  counters(): DatapathCounters {
    const { misses, lost } = this.#module.stats()
    const { size: flows, masks } = this.#flows.records
    const { overruns } = this.#receiver
    const lostByPort = this.#ports.overruns()
    return { flows, masks: masks.size, upcalls: this.#upcalls, lost, lostByPort, overruns, misses }
  }

  close(): void {
    this.#flows.flush()
    this.#flows.tracking?.close()
    this.#ports.close()
    this.#wire.close()
    this.#sender.close()
    this.#receiver.close()
    this.#module.close()
  }

  /** Handles one upcall message: the packet, the kernel's key and, for a userspace action, the cookie. */
  readonly #take = (start: number, end: number): void => {
    const { address, bytes, words } = this.#receiver.memory
    if (((words[(start >>> 2) + 1] ?? 0) & 0xffff) !== this.#module.families.packet) return
    let packet: Uint8Array | undefined
    let cookie: Uint8Array | undefined
    let complete = false
    let recirculation = 0
    let fragmentSize = 0
    for (let at = start + messageHeader; at + 4 <= end; ) {
      const head = words[at >>> 2] ?? 0
      const size = head & 0xffff
      if (size < 4 || at + size > end) break
      const type = (head >>> 16) & 0x3fff
      if (type === packetAttr.packet) {
        packet = this.#receiver.part(at + 4, size - 4)
        this.#flows.hold(packet, address + at + 4)
      } else if (type === packetAttr.userdata) cookie = bytes.subarray(at + 4, at + size)
      else if (type === packetAttr.mru) fragmentSize = (words[(at >>> 2) + 1] ?? 0) & 0xffff
      else if (type === packetAttr.key) {
        complete = this.#readKey(at + 4, at + size)
        // It is the first attribute of a key.
        if (words[(at >>> 2) + 1] === recirculationHead) recirculation = words[(at >>> 2) + 2] ?? 0
      }
      at += (size + 3) & ~3
    }
    const handle = this.#handler
    if (packet === undefined || handle === undefined) return
    this.#flows.isUrgent = this.#receiver.together === 1
    this.#offload = fragmentSize === 0 ? undefined : offloadOfDatagram(packet, fragmentSize)
    const isForked = recirculation >= forkIds.first
    if (isForked && !this.#undoFork(recirculation)) return
    const isMiss = bytes[start + 16] === packetCommand.miss && !isForked
    if (!isMiss && cookie !== undefined && this.#runSlowPath(packet, cookie, handle)) return
    // Only packets from the agent have vport 0, and a flow for one of them would match nothing else.
    this.#deliver(
      isMiss ? 'miss' : 'action',
      packet,
      complete && this.#kernelKey[inPortWord] !== 0,
      handle,
    )
  }

  /** Decodes the kernel's key. Returns false if a flow key cannot represent all of it. */
  #readKey(start: number, end: number): boolean {
    const { bytes, words } = this.#receiver.memory
    const isPlain = readPlainKey(words, start, end, this.#kernelKey)
    this.#flows.heldKey = isPlain ? undefined : bytes.subarray(start, end)
    return isPlain || readKey(bytes, start, end, false, this.#kernelKey)
  }

  /** Restores the key that a packet had before a fork. Returns false if the fork is gone. */
  #undoFork(id: number): boolean {
    const [recirculation, states] = this.#flows.tracking?.before(id) ?? []
    if (recirculation === undefined || states === undefined) return false
    const key = this.#kernelKey
    key[ethDstHighWord] = ethDstHigh(key) | (recirculation << 16)
    key[ethSrcHighWord] = ethSrcHigh(key) | (states << 16)
    return true
  }

  /** Runs the slow-path actions in a cookie. Returns false if the cookie has none. */
  #runSlowPath(packet: Uint8Array, cookie: Uint8Array, handle: Handler): boolean {
    const read = readCookie(cookie)
    if (read?.kind !== 'actions') return false
    const inPort = word(this.#kernelKey, inPortWord)
    if (this.#flows.execute(packet, this.#offload, inPort, read.actions))
      this.#deliver('action', packet, false, handle)
    return true
  }

  #deliver(reason: Upcall['reason'], packet: Uint8Array, complete: boolean, handle: Handler): void {
    const own = this.#key
    const kernelKey = this.#kernelKey
    const isAlike = complete && isReadAlike(packet, kernelKey)
    if (!isAlike) {
      if (!extractKey(packet, word(kernelKey, inPortWord), own)) return
      own[tunnelIdWord] = tunnelId(kernelKey)
      own[tunnelSrcWord] = tunnelSrc(kernelKey)
      own[ethDstHighWord] =
        word(own, ethDstHighWord) | (word(kernelKey, ethDstHighWord) & 0xffff_0000)
      own[ethSrcHighWord] =
        word(own, ethSrcHighWord) | (word(kernelKey, ethSrcHighWord) & 0xffff_0000)
    }
    this.#upcalls++
    this.#handled++
    // A flow is only safe if the kernel parses the packet exactly as the agent does.
    const keyComplete = isAlike || (complete && equalKeys(own, kernelKey))
    handle({ reason, packet, key: isAlike ? kernelKey : own, keyComplete, offload: this.#offload })
  }
}

/**
 * Returns whether the agent's parser is certain to produce the kernel's key. That holds for unfragmented TCP
 * and UDP over IPv4 without options, which is nearly all traffic. Parsing again costs half as much as a
 * simulation.
 */
function isReadAlike(packet: Uint8Array, key: FlowKey): boolean {
  const above = word(key, ipHeaderWord)
  if (etherType(key) !== etherTypeIpv4 || above >>> 24 !== fragNone || packet[14] !== 0x45)
    return false
  const protocol = above & 0xff
  if (protocol === protoUdp) return packet.length >= 42
  // The kernel does not parse a TCP header with truncated options (tcphdr_ok in net/openvswitch/flow.c).
  const words = (packet[46] ?? 0) >>> 4
  return protocol === protoTcp && words >= 5 && packet.length >= 34 + words * 4
}
