/**
 * Fair service of upcalls. All ports share the TAP device's queue, where a port's packet would wait behind the
 * whole burst of another. Reading a packet costs a hundredth of handling it, so a backlog is moved to one queue
 * for each source, and the sources take turns. upcall.ts reserves room for each port in the device's queue.
 */
import type { Arena } from '../linux/syscall.ts'
import { table } from './layout.ts'
import type { RawUpcall, UpcallReader } from './tap.ts'

/** The sizes of the queues. */
export const limits = {
  /** A backlog of up to this many packets is handled in order of arrival, without a copy. */
  direct: 16,
  /** The most packets that are read for each one that is handled, so that many floods cannot stop the handling. */
  readsPerUpcall: 64,
  /** The capacity of one source's queue and of all queues. A packet counts with `overhead`. */
  sourceSize: 4 << 20,
  totalSize: 16 << 20,
  overhead: 384,
} as const

/** The waiting packets of a port, or of one remote host of a tunnel port. */
interface Source {
  readonly key: number
  readonly port: number
  packets: RawUpcall[]
  /** The index of the oldest packet that is still waiting. */
  head: number
  size: number
}

/** Reads upcalls, and returns them in an order that is fair to their sources. */
export class UpcallQueue {
  /** The number of packets that were dropped because their source's queue was full. */
  dropped = 0
  /** The longest backlog of the device since the owner reset this field. */
  longestBacklog = 0
  readonly #reader: Pick<UpcallReader, 'next'>
  readonly #table: DataView
  readonly #onDrop: (port: number) => void
  /** The sources with waiting packets, in the order of their turns. */
  readonly #sources = new Map<number, Source>()
  #size = 0
  /** The number of upcalls that have left the device, comparable with `table.upcalls`. */
  #read = 0

  constructor(
    reader: Pick<UpcallReader, 'next'>,
    { view }: Pick<Arena, 'view'>,
    onDrop: (port: number) => void,
  ) {
    this.#reader = reader
    this.#table = view
    this.#onDrop = onDrop
    this.#setRead(this.#sent())
  }

  /** Whether packets have left the device and are waiting here. */
  get hasWaiting(): boolean {
    return this.#sources.size > 0
  }

  /** Returns the next upcall, valid until the next call. `none`: nothing waits. `noise`: a foreign packet. */
  next(): RawUpcall | 'none' | 'noise' {
    const backlog = this.#sent() - this.#read
    if (backlog > this.longestBacklog) this.longestBacklog = backlog
    if (this.#sources.size === 0 && backlog <= limits.direct) return this.#readOne()
    for (let left = Math.min(backlog, limits.readsPerUpcall); left > 0; left--) {
      const upcall = this.#readOne()
      if (upcall === 'none') break
      if (upcall !== 'noise') this.#add(upcall)
    }
    return this.#takeTurn() ?? 'none'
  }

  #sent(): number {
    const view = this.#table
    return view.getUint32(table.upcalls, true) + view.getUint32(table.upcalls + 4, true) * 2 ** 32
  }

  #setRead(count: number): void {
    this.#read = count
    this.#table.setUint32(table.upcallsRead, count >>> 0, true)
    this.#table.setUint32(table.upcallsRead + 4, Math.floor(count / 2 ** 32), true)
  }

  #readOne(): RawUpcall | 'none' | 'noise' {
    const sent = this.#sent()
    const upcall = this.#reader.next()
    // An empty device corrects the count for packets that it has dropped.
    if (upcall === 'none') this.#setRead(sent)
    else if (upcall !== 'noise') this.#setRead(this.#read + 1)
    return upcall
  }

  #add(upcall: RawUpcall): void {
    const { inPort: port, tunnelSrc, packet, offload } = upcall
    // A host has one queue for all tunnel ports. Its key is negative, unlike that of a port.
    const key = tunnelSrc === 0 ? port : -tunnelSrc
    const source = this.#sources.get(key) ?? { key, port, packets: [], head: 0, size: 0 }
    const size = sizeOf(upcall)
    if (source.size + size > limits.sourceSize) {
      this.#drop(port)
      return
    }
    this.#sources.set(key, source)
    source.packets.push({ ...upcall, packet: packet.slice(), offload: offload?.slice() })
    source.size += size
    this.#size += size
    while (this.#size > limits.totalSize) this.#shortenLongest()
  }

  /** Drops the newer half of the longest queue. Finding that queue is too slow to do for each packet. */
  #shortenLongest(): void {
    let longest: Source | undefined
    for (const source of this.#sources.values())
      if (source.size > (longest?.size ?? 0)) longest = source
    if (longest === undefined) return
    const kept = Math.floor((longest.packets.length - longest.head) / 2)
    for (const upcall of longest.packets.splice(longest.head + kept)) {
      longest.size -= sizeOf(upcall)
      this.#size -= sizeOf(upcall)
      this.#drop(longest.port)
    }
    if (kept === 0) this.#sources.delete(longest.key)
  }

  #drop(port: number): void {
    this.dropped++
    this.#onDrop(port)
  }

  #takeTurn(): RawUpcall | undefined {
    const [source] = this.#sources.values()
    const upcall = source?.packets[source.head]
    if (source === undefined || upcall === undefined) return undefined
    source.head++
    source.size -= sizeOf(upcall)
    this.#size -= sizeOf(upcall)
    if (2 * source.head >= source.packets.length) {
      source.packets = source.packets.slice(source.head)
      source.head = 0
    }
    this.#sources.delete(source.key)
    if (source.packets.length > 0) this.#sources.set(source.key, source)
    return upcall
  }
}

function sizeOf({ packet }: RawUpcall): number {
  return packet.length + limits.overhead
}
