/**
 * Packet capture on one interface, with a packet socket (packet(7)). The kernel copies frames into a bounded
 * buffer and drops the copies that do not fit, so a slow reader never delays the traffic. Constants are from
 * linux/if_packet.h and asm-generic/socket.h. Layouts are those of 64-bit little-endian machines.
 */
import {
  arena,
  bind,
  check,
  close,
  eAgain,
  eInterrupted,
  getSocketName,
  getSocketOption,
  poll,
  receiveMany,
  setSocketOption,
  socket,
} from './syscall.ts'

/** A frame and the time at which it was seen. */
export interface CapturedFrame {
  readonly seconds: number
  readonly microseconds: number
  /** The start of the frame. */
  readonly bytes: Uint8Array
  /** The length of the whole frame. */
  readonly length: number
}

/** The sizes of a capture. */
export const limits = {
  /** The number of bytes kept of a frame. It is tcpdump's default, and covers segmentation offload. */
  snapLength: 262_144,
  /** The size of the kernel's buffer. */
  bufferSize: 16 * 1024 * 1024,
  /** The number of frames per system call. */
  batch: 32,
} as const

const familyPacket = 17
const rawCloexec = 3 | 0x80000
const allProtocols = 3
const solSocket = 1
const receiveBufferForce = 33
const timestamp = 29
const solPacket = 263
const statistics = 6
const auxiliaryData = 8
const dontWait = 0x40
const truncatedLength = 0x20
const vlanValid = 0x10
const vlanTypeValid = 0x40
const eNetworkDown = -100

/** The layout of the memory for one frame: a struct iovec, control messages and the data. */
const slot = {
  vector: 0,
  control: 16,
  controlSize: 112,
  data: 128,
  size: 128 + limits.snapLength,
} as const
/** The fields of a struct mmsghdr. */
const header = {
  vector: 16,
  vectors: 24,
  control: 32,
  controlSize: 40,
  length: 56,
  size: 64,
} as const

/** A capture of the frames that an interface sends and receives. */
export class PacketCapture {
  readonly #fd: number
  readonly #index: number
  readonly #headers = arena(limits.batch * header.size)
  readonly #slots = arena(limits.batch * slot.size)
  readonly #polled = arena(8)
  #dropped = 0

  /** Starts to capture on an interface of the current network namespace. @throws SystemCallError */
  constructor(index: number) {
    this.#index = index
    // With protocol 0, the socket receives nothing from other interfaces before it is bound.
    this.#fd = check('open a packet socket', socket(familyPacket, rawCloexec, 0))
    try {
      for (const [level, option, value] of [
        // The kernel doubles this size.
        [solSocket, receiveBufferForce, limits.bufferSize / 2],
        [solSocket, timestamp, 1],
        [solPacket, auxiliaryData, 1],
      ] as const)
        check('configure the packet socket', setSocketOption(this.#fd, level, option, value))
      const address = Buffer.alloc(20)
      address.writeUInt16LE(familyPacket, 0)
      address.writeUInt16BE(allProtocols, 2)
      address.writeInt32LE(index, 4)
      check('bind the packet socket', bind(this.#fd, address))
    } catch (error) {
      close(this.#fd)
      throw error
    }
    this.#polled.words.set([this.#fd, 1])
  }

  /** Whether the interface is still in its namespace. */
  get isAttached(): boolean {
    const address = Buffer.alloc(32)
    check('getsockname', getSocketName(this.#fd, address))
    return address.readInt32LE(4) === this.#index
  }

  /** Returns the number of frames that did not fit into the buffer. */
  countDropped(): number {
    const counters = Buffer.alloc(8)
    check('read the capture statistics', getSocketOption(this.#fd, solPacket, statistics, counters))
    // Reading resets the kernel's counters.
    this.#dropped += counters.readUInt32LE(4)
    return this.#dropped
  }

  /** Blocks until frames arrive, for at most `waitMs`. Their bytes are valid until the next call. */
  read(waitMs: number): readonly CapturedFrame[] {
    poll(this.#polled.address, 1, waitMs)
    const { view, address } = this.#headers
    for (let at = 0; at < limits.batch; at++) {
      const start = at * header.size
      const own = this.#slots.address + at * slot.size
      view.setBigUint64(start + header.vector, BigInt(own + slot.vector), true)
      view.setBigUint64(start + header.vectors, 1n, true)
      view.setBigUint64(start + header.control, BigInt(own + slot.control), true)
      view.setBigUint64(start + header.controlSize, BigInt(slot.controlSize), true)
      this.#slots.view.setBigUint64(at * slot.size, BigInt(own + slot.data), true)
      this.#slots.view.setBigUint64(at * slot.size + 8, BigInt(limits.snapLength), true)
    }
    const receive = () => receiveMany(this.#fd, address, limits.batch, dontWait | truncatedLength)
    let count = receive()
    // This error is reported once when the interface goes down. Frames may still be queued behind it.
    if (count === eNetworkDown) count = receive()
    if (count === eAgain || count === eInterrupted || count === eNetworkDown) return []
    return Array.from({ length: check('recvmmsg', count) }, (_, at) => this.#frameAt(at))
  }

  close(): void {
    close(this.#fd)
  }

  #frameAt(at: number): CapturedFrame {
    const { view, bytes } = this.#slots
    const length = this.#headers.view.getUint32(at * header.size + header.length, true)
    const start = at * slot.size + slot.data
    const frame = {
      seconds: 0,
      microseconds: 0,
      bytes: bytes.subarray(start, start + Math.min(length, limits.snapLength)),
      length,
    }
    let message = at * slot.size + slot.control
    const end = message + this.#headers.view.getUint32(at * header.size + header.controlSize, true)
    // Each control message has a size, a level and a type in 16 bytes, and is padded to 8 bytes.
    for (; message < end; message += (view.getUint32(message, true) + 7) & ~7) {
      const data = message + 16
      if (view.getUint32(message + 8, true) === solSocket) {
        frame.seconds = view.getUint32(data, true)
        frame.microseconds = view.getUint32(data + 8, true)
        continue
      }
      const status = view.getUint32(data, true)
      if ((status & vlanValid) === 0) continue
      const type = status & vlanTypeValid ? view.getUint16(data + 18, true) : 0x8100
      frame.bytes = withTag(frame.bytes, type, view.getUint16(data + 16, true))
      frame.length += 4
    }
    return frame
  }
}

/** Restores the VLAN tag that the kernel has removed from a frame. */
function withTag(frame: Uint8Array, type: number, tag: number): Uint8Array<ArrayBuffer> {
  const inserted = Uint8Array.of(type >> 8, type, tag >> 8, tag)
  const tagged = Buffer.concat([frame.subarray(0, 12), inserted, frame.subarray(12)])
  return tagged.subarray(0, limits.snapLength)
}
