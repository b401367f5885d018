/**
 * The datapath of Open vSwitch's kernel module, owned by this process alone: no other program of
 * Open vSwitch runs. The datapath, its vports and flows stay when the process ends, and are
 * adopted by the next.
 *
 * The kernel hands over packets whole: it cuts segments and completes checksums first. The only
 * offload to pass on is that of a datagram which it has put together (datagram.ts).
 */
import createDebug from 'debug'
import type { Action } from '../../packet/action.ts'
import { etherTypeIpv4, extractKey, protoTcp, protoUdp } from '../../packet/extract.ts'
import { createKey, equalKeys, type FlowKey, fragNone } from '../../packet/flow-key.ts'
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

export interface OvsOptions {
  /** Names the datapath and its link; one of a name in a network namespace. */
  readonly name?: string
}

/** `wakeFd` ends `wait` when 8 bytes are written to it, by any thread; who writes closes it. */
export type OvsDatapath = Datapath & {
  readonly wakeFd: number
  /** Makes an interface of the host's own: what it sends comes in here. @throws DatapathError */
  addInternalPort(interfaceName: string): Vport
}

/** Opens the datapath of the thread's network namespace. @throws DatapathError */
export function openOvsDatapath({ name = 'midonet' }: OvsOptions = {}): OvsDatapath {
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

/** The word that the attribute starts with. */
const recirculationHead = 8 | (keyAttr.recirculation << 16)

type Handler = (upcall: Upcall) => void

interface Parts {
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
  readonly features: readonly string[]
  readonly wakeFd: number

  readonly #module: Module
  readonly #receiver: Receiver
  readonly #ports: VportTable
  readonly #sender: Sender
  readonly #wire: WireSender
  readonly #flows: FlowStore
  readonly #meters: MeterTable
  /** The key as the packet's bytes say it, and as the kernel does. */
  readonly #key = createKey()
  readonly #kernelKey = createKey()
  /** Sockets that the last wait found ready. */
  #waiting: readonly number[] | undefined
  #handler: Handler | undefined
  /** Of the packet that is being handed over. */
  #offload: Offload | undefined
  #upcalls = 0
  #handled = 0

  constructor({ module, sender, receiver, ports, wire }: Parts) {
    this.#module = module
    this.#sender = sender
    this.#receiver = receiver
    this.#ports = ports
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
    // Its socket's number may be another's soon.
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
      // Every system call counts where packets come singly: what comes now, the next wait finds.
      if (count < sockets.length * each) break
      sockets = this.#ready(0, false)
    }
    return this.#handled
  }

  /** Up to `each` messages from each socket; says how many there were. */
  #round(sockets: readonly number[], each: number, budget: number): number {
    return this.#flows.batch(() => {
      let count = 0
      for (const fd of sockets) {
        if (count >= budget) break
        count += this.#receiver.receive(fd, Math.min(each, budget - count), this.#take)
        // The next socket's messages come to the same place.
        this.#flows.sendReceived()
      }
      return count
    })
  }

  #ready(timeoutMs: number, readsWake: boolean): readonly number[] {
    const sockets = this.#receiver.ready(timeoutMs, readsWake)
    if (this.#receiver.hasRefusals) this.#flows.listen()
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
    return { flows, masks: masks.size, upcalls: this.#upcalls, lost, overruns, misses }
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

  /** One message: the packet, the kernel's key of it, and the cookie of the action if one sent it. */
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
    if (!isMiss && cookie !== undefined && this.#actSlowly(packet, cookie, handle)) return
    // No packet comes in by vport 0: a flow for one that the agent has made would serve no other.
    this.#handOver(isMiss ? 'miss' : 'action', packet, complete && this.#kernelKey[0] !== 0, handle)
  }

  /** Reads the kernel's key of a packet; false when it says more than ours can. */
  #readKey(start: number, end: number): boolean {
    const { bytes, words } = this.#receiver.memory
    const isPlain = readPlainKey(words, start, end, this.#kernelKey)
    this.#flows.heldKey = isPlain ? undefined : bytes.subarray(start, end)
    return isPlain || readKey(bytes, start, end, false, this.#kernelKey)
  }

  /** Makes the key of a packet that a fork hands over that of the flow before; false when it is gone. */
  #undoFork(id: number): boolean {
    const [recirculation, states] = this.#flows.tracking?.before(id) ?? []
    if (recirculation === undefined || states === undefined) return false
    const key = this.#kernelKey
    key[3] = ((key[3] ?? 0) & 0xffff) | (recirculation << 16)
    key[5] = ((key[5] ?? 0) & 0xffff) | (states << 16)
    return true
  }

  /** Carries out the actions that the kernel could not; false when the cookie holds none. */
  #actSlowly(packet: Uint8Array, cookie: Uint8Array, handle: Handler): boolean {
    const read = readCookie(cookie)
    if (read?.kind !== 'actions') return false
    const inPort = this.#kernelKey[0] ?? 0
    if (this.#flows.execute(packet, this.#offload, inPort, read.actions))
      this.#handOver('action', packet, false, handle)
    return true
  }

  #handOver(
    reason: Upcall['reason'],
    packet: Uint8Array,
    complete: boolean,
    handle: Handler,
  ): void {
    const [own, kernelKey] = [this.#key, this.#kernelKey]
    const isAlike = complete && isReadAlike(packet, kernelKey)
    if (!isAlike) {
      if (!extractKey(packet, kernelKey[0] ?? 0, own)) return
      own[1] = kernelKey[1] ?? 0
      own[2] = kernelKey[2] ?? 0
      own[3] = (own[3] ?? 0) | ((kernelKey[3] ?? 0) & 0xffff_0000)
      own[5] = (own[5] ?? 0) | ((kernelKey[5] ?? 0) & 0xffff_0000)
    }
    this.#upcalls++
    this.#handled++
    // The kernel reads the packet as we do: flows for it match what we think they match.
    const keyComplete = isAlike || (complete && equalKeys(own, kernelKey))
    handle({ reason, packet, key: isAlike ? kernelKey : own, keyComplete, offload: this.#offload })
  }
}

/**
 * Whether we would read of a packet what the kernel has: it is whole TCP or UDP over IPv4 without
 * options, as nearly all are. Reading it all the same costs half as much as simulating it.
 */
function isReadAlike(packet: Uint8Array, key: FlowKey): boolean {
  const above = key[9] ?? 0
  if (key[8] !== etherTypeIpv4 || above >>> 24 !== fragNone || packet[14] !== 0x45) return false
  const protocol = above & 0xff
  if (protocol === protoUdp) return packet.length >= 42
  // The kernel reads nothing of TCP whose options are cut off: net/openvswitch/flow.c, tcphdr_ok.
  const words = (packet[46] ?? 0) >>> 4
  return protocol === protoTcp && words >= 5 && packet.length >= 34 + words * 4
}
