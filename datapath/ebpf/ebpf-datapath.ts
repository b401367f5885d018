/**
 * The eBPF datapath: programs on the vports, and flows in maps that the programs share with the agent. It
 * needs no compiler and no kernel module beyond those that distributions include.
 *
 * All kernel state outlives the process, except for the two tap interfaces. A new agent finds that state
 * through the programs on the interfaces of its network namespace, and adopts it.
 */

import createDebug from 'debug'
import type { Action } from '../../packet/action.ts'
import { extractKey } from '../../packet/extract.ts'
import { createKey, readField } from '../../packet/flow-key.ts'
import { tunnelIdWord, tunnelSrcWord } from '../../packet/key-fields.ts'
import { splitsHeader } from '../../packet/split-header.ts'
import { keyOfFrame } from '../connection-lookup.ts'
import {
  type Connections,
  type Datapath,
  type DatapathCounters,
  DatapathError,
  type FlowId,
  type FlowMatch,
  type FlowStats,
  type InstalledFlow,
  type MeterRate,
  type MeterState,
  type Offload,
  type Upcall,
  type Vport,
} from '../datapath.ts'
import { type LinkMonitor, monitorLinks } from '../linux/link-monitor.ts'
import { NetlinkSocket } from '../linux/netlink.ts'
import { decodeTransmitDrops, queryLink, routeProtocol } from '../linux/rtnetlink.ts'
import {
  type Arena,
  arena,
  check,
  close,
  eInterrupted,
  errnoName,
  eventfd,
  poll,
  read,
} from '../linux/syscall.ts'
import { hashOfKey } from '../nat-choice.ts'
import { type ExistingState, findExecuteProgram, findExisting } from './adopt.ts'
import { attach, promote } from './attach.ts'
import { ConnectionMap } from './conntrack/connection-map.ts'
import { FlowStore } from './flow-store.ts'
import { table } from './layout.ts'
import { Programs, raiseMemoryLimit } from './load.ts'
import { closeMaps, createMaps, finishResize, type MapSizes, type Maps, memoryOf } from './maps.ts'
import { MeterTable } from './meter.ts'
import { PoolMap } from './pool/pool-map.ts'
import { PortTable } from './port-table.ts'
import { mergeRecircState } from './recirculate.ts'
import { SensorReader } from './sensor/reader.ts'
import { Locks } from './server-name/locks.ts'
import { ServerNameMaps } from './server-name/server-name-maps.ts'
import { writeSpelling } from './server-name/spelling.ts'
import { keepTap, openTap, PacketSender, queueLength, type Tap, UpcallReader } from './tap.ts'
import { UpcallQueue } from './upcall-queue.ts'

const debug = createDebug('midonet:datapath')

/** Options for `openEbpfDatapath`. */
export interface EbpfSettings {
  /** The name of the datapath's kernel objects. It must be unique in the network namespace. */
  readonly name?: string
  /** The age at which a port is promoted from a filter to tcx. */
  readonly promoteAfterMs?: number
  /** The capacities of the maps. A missing one is that of the existing map, or else the largest default. */
  readonly sizes?: MapSizes
  /** The monotonic clock by which the agent ages connections, in milliseconds. */
  readonly now?: () => number
}

/**
 * Any thread can interrupt `wait` by writing 8 bytes to `wakeFd`. It stays open when the datapath is closed,
 * because another thread may be about to write. The writer closes it.
 */
export type EbpfDatapath = Datapath & {
  readonly wakeFd: number
  readonly connections: Connections
  /** Leaves the program for sent packets to the next process, which would need most of a second to verify it. */
  handOver(): void
}

/** Opens the datapath of the thread's network namespace. @throws DatapathError */
export function openEbpfDatapath({
  name = 'midonet',
  promoteAfterMs = 5_000,
  sizes = {},
  now = monotonicMs,
}: EbpfSettings = {}): EbpfDatapath {
  raiseMemoryLimit()
  const links = new NetlinkSocket(routeProtocol)
  const opened: (() => void)[] = [() => links.close()]
  try {
    // This comes first, because it fails while another agent is running.
    const upcalls = openTap(links, `${name}-up`)
    opened.push(() => close(upcalls.fd))
    const execute = openTap(links, `${name}-in`)
    opened.push(() => close(execute.fd))
    const monitor = monitorLinks({ linksOnly: true, isPolled: true })
    opened.push(() => monitor.close())
    const left = findExisting(links, name, sizes)
    const maps = left.maps ?? createMaps(sizes)
    opened.push(() => closeMaps(maps))
    const running = [...left.ports, ...findExecuteProgram(links, execute.index, name, left)]
    const programs = new Programs(name, maps, maps.hasNewMaps ? [] : running)
    opened.push(() => programs.close())
    // Load the program now, so that the first port does not wait for the verifier.
    debug('%s: ports run program %d', name, programs.port.id)
    maps.table.view.setUint32(table.upcallPort, upcalls.index, true)
    writeSpelling(maps.table)
    const sending = {
      index: execute.index,
      interfaceName: `${name}-in`,
      direction: 'egress',
    } as const
    attach(links, sending, name, programs.execute)
    promote(links, sending, name, programs.execute)
    const dependencies = {
      name,
      promoteAfterMs,
      links,
      monitor,
      maps,
      programs,
      upcalls,
      execute,
      left,
      now,
    }
    return new KernelDatapath(dependencies)
  } catch (error) {
    for (const undo of opened.toReversed()) undo()
    throw error
  }
}

interface Dependencies {
  readonly name: string
  readonly promoteAfterMs: number
  readonly links: NetlinkSocket
  readonly monitor: LinkMonitor
  readonly maps: Maps
  readonly programs: Programs
  readonly upcalls: Tap
  readonly execute: Tap
  readonly left: ExistingState
  readonly now: () => number
}

// sys/eventfd.h: EFD_NONBLOCK, EFD_CLOEXEC; poll.h: POLLIN
const eventFlags = 0x800 | 0x80000
const pollIn = 1

class KernelDatapath implements EbpfDatapath {
  readonly kind = 'ebpf'
  readonly capabilities: Datapath['capabilities']
  readonly features: readonly string[]
  readonly connections: ConnectionMap
  readonly pools: PoolMap | undefined
  readonly sensor: SensorReader
  readonly serverNames: ServerNameMaps | undefined
  readonly wakeFd: number

  readonly #dependencies: Dependencies
  readonly #ports: PortTable
  readonly #flows: FlowStore
  readonly #meters: MeterTable
  readonly #reader: UpcallReader
  readonly #queue: UpcallQueue
  /** The ports whose flows are encoded for another peer. */
  readonly #changedPeers = new Set<number>()
  #hasLostTap = false
  /** The packets that the TAP device has dropped, and the losses of each port when all losses were `lost`. */
  #overrun = 0
  #losses: Pick<DatapathCounters, 'lost' | 'lostByPort'> = { lost: 0 }
  readonly #sender: PacketSender
  readonly #poll: Arena = arena(4096)
  readonly #key = createKey()
  readonly #peerOf = (port: number): number | undefined => this.#ports.peerOf(port)

  constructor(dependencies: Dependencies) {
    this.#dependencies = dependencies
    const { maps, monitor, name, programs, left, upcalls, execute } = dependencies
    const ct = programs.recirculates
    // A clone that contains only outputs is still accepted, because it needs no copy.
    this.capabilities = {
      meter: true,
      clone: false,
      checkPacketLength: true,
      ct,
      track: true,
      guard: true,
    }
    this.features = [
      'meters',
      'check_pkt_len',
      'no clone',
      ct ? 'ct' : 'no ct',
      'tracked connections',
    ]
    this.#flows = new FlowStore(maps, monotonicMs, programs.floods)
    const locks = new Locks(maps.byName.locks)
    this.connections = new ConnectionMap(maps, locks, dependencies.now)
    this.serverNames = programs.checksNames
      ? new ServerNameMaps(maps, this.#flows.names, locks, dependencies.now)
      : undefined
    this.pools = ct ? new PoolMap(maps, dependencies.now) : undefined
    this.sensor = new SensorReader(maps.byName, undefined, maps.cpus)
    this.#ports = new PortTable({
      ...dependencies,
      ports: maps.byName.ports,
      onPeerChange: (port) => this.#changedPeers.add(port),
    })
    for (const port of left.ports) this.#ports.adopt(port)
    finishResize(maps)
    for (const flow of this.#flows.withOtherPeers(this.#peerOf)) this.#rewrite(flow)
    monitor.watch(() => {
      this.#hasLostTap = [upcalls, execute].some(({ index }) => monitor.at(index)?.up !== true)
    })
    this.#meters = new MeterTable(maps.byName.meters)
    this.#reader = new UpcallReader(upcalls.fd)
    this.#queue = new UpcallQueue(this.#reader, maps.table, (port) => this.#ports.countDrop(port))
    this.#sender = new PacketSender(execute.index)
    this.wakeFd = check('eventfd', eventfd(eventFlags))
    for (const [index, fd] of [upcalls.fd, this.wakeFd, monitor.fd].entries()) {
      this.#poll.view.setInt32(index * 8, fd, true)
      this.#poll.view.setInt16(index * 8 + 4, pollIn, true)
    }
    debug('%s: %d ports and %d flows found', name, left.ports.length, this.#flows.flowCount)
  }

  addPort(interfaceName: string): Vport {
    return this.#ports.add(interfaceName)
  }

  removePort(number: number): void {
    this.#ports.remove(number)
  }

  ports(): readonly Vport[] {
    const ports = this.#ports.list()
    // `wait` is not called while upcalls keep arriving.
    this.#followPeers()
    return ports
  }

  install(match: FlowMatch, actions: readonly Action[]): FlowId {
    return this.#flows.install(match, actions, this.#peerOf)
  }

  #followPeers(): void {
    this.#ports.readPeers()
    if (this.#changedPeers.size === 0) return
    for (const flow of this.#flows.outputsTo(this.#changedPeers)) this.#rewrite(flow)
    this.#changedPeers.clear()
  }

  /** Re-encodes a flow whose output peer has moved. The old encoding still works, but is slower. */
  #rewrite(flow: FlowId): void {
    try {
      this.#flows.rewrite(flow, this.#peerOf)
    } catch (error) {
      if (!(error instanceof DatapathError) || !['ENOSPC', 'E2BIG'].includes(error.code))
        throw error
    }
  }

  remove(id: FlowId): void {
    this.#flows.remove(id)
  }

  stats(id: FlowId): FlowStats | undefined {
    return this.#flows.stats(id)
  }

  statsOf(ids: readonly FlowId[]): readonly (FlowStats | undefined)[] {
    return ids.map((id) => this.stats(id))
  }

  read(id: FlowId): InstalledFlow | undefined {
    return this.#flows.read(id)
  }

  flows(): Iterable<InstalledFlow> {
    return this.#flows.all()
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
    const isHashed = actions.at(-2)?.kind === 'hash'
    this.#flows.prepareExecute(actions, isHashed ? hashOfKey(keyOfFrame(packet)) : 0)
    this.#dependencies.maps.table.view.setUint32(table.executePort, inPort, true)
    const sent = this.#sender.send(packet, offload, this.#reader.addressOf(packet))
    // On ENOBUFS and similar errors the packet is lost, as anywhere in a network. So is a malformed packet.
    if (sent < 0) debug('packet of %d bytes not sent: %s', packet.length, errnoName(-sent))
  }

  receive(budget: number, handle: (upcall: Upcall) => void): number {
    let count = 0
    for (let round = 0; round < budget; round++) {
      const raw = this.#queue.next()
      if (raw === 'none') break
      if (raw === 'noise' || !extractKey(raw.packet, raw.inPort, this.#key)) continue
      this.#key[tunnelIdWord] = raw.tunnelId
      this.#key[tunnelSrcWord] = raw.tunnelSrc
      const { packet, reason, offload } = raw
      if (raw.recircState === 0) this.#ports.noteSource(raw.inPort, readField(this.#key, 'ethSrc'))
      else mergeRecircState(this.#key, raw.recircState)
      count++
      const keyComplete = raw.inPort !== 0 && !splitsHeader(packet, this.#key)
      handle({ reason, packet, key: this.#key, keyComplete, offload })
    }
    return count
  }

  wait(timeoutMs: number): void {
    const { name, monitor } = this.#dependencies
    // Opening the datapath again creates both devices.
    if (this.#hasLostTap)
      throw new DatapathError('ENETDOWN', `${name}-up or ${name}-in was deleted or set down`)
    if (this.#queue.hasWaiting) return
    this.#followPeers()
    this.#ports.promoteOne()
    const { address, view } = this.#poll
    const waitMs = this.#ports.hasStalePeers ? 0 : Math.max(0, Math.ceil(timeoutMs))
    const ready = poll(address, 3, waitMs)
    if (ready < 0 && ready !== eInterrupted) check('poll', ready)
    if (ready > 0 && view.getInt16(14, true) !== 0) read(this.wakeFd, address + 64, 8)
    // A read of the table may have taken events from the socket.
    if (monitor.hasEvents || (ready > 0 && view.getInt16(22, true) !== 0)) monitor.deliver()
  }

  counters(): DatapathCounters {
    const { maps, links, upcalls } = this.#dependencies
    const counter = (at: number): number => Number(maps.table.view.getBigUint64(at, true))
    // Only a full device drops packets.
    if (this.#queue.longestBacklog >= queueLength) {
      const link = queryLink(links, upcalls.index)
      this.#overrun = link === undefined ? this.#overrun : decodeTransmitDrops(link)
      this.#queue.longestBacklog = 0
    }
    const lost = counter(table.lost) + this.#overrun + this.#queue.dropped
    if (lost !== this.#losses.lost) this.#losses = { lost, lostByPort: this.#ports.losses() }
    return {
      flows: this.#flows.flowCount,
      masks: this.#flows.maskCount,
      upcalls: counter(table.upcalls),
      ...this.#losses,
      misses: counter(table.misses),
      portless: counter(table.noFreePort),
      ...(this.#ports.preempted.size > 0 && { preempted: [...this.#ports.preempted] }),
    }
  }

  handOver(): void {
    // Without ports, the maps are freed, and the program would keep them.
    if (this.#ports.list().length > 0) keepTap(this.#dependencies.execute)
  }

  mapBytes(): number {
    return memoryOf(this.#dependencies.maps)
  }

  close(): void {
    const { maps, links, monitor, programs, upcalls, execute } = this.#dependencies
    this.connections.close()
    this.#sender.close()
    for (const fd of [upcalls.fd, execute.fd]) close(fd)
    programs.close()
    closeMaps(maps)
    monitor.close()
    links.close()
  }
}

/** Returns CLOCK_MONOTONIC, the clock of the flows' timestamps. */
function monotonicMs(): number {
  return Number(process.hrtime.bigint()) / 1e6
}
