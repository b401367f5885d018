/**
 * Direct transmission of output-only frames through a packet socket, many in one call. This bypasses the
 * module, which would build a temporary flow, parse a key and copy the actions for every packet. The
 * interface's queue, MTU and statistics apply as if the module had sent the frame (see packet(7)).
 */
import createDebug from 'debug'
import { DatapathError } from '../datapath.ts'
import {
  type Arena,
  arena,
  close,
  eInterrupted,
  errnoName,
  sendMany,
  setSocketOption,
  socket,
} from '../linux/syscall.ts'

const debug = createDebug('midonet:datapath')

// bits/socket.h: AF_PACKET, SOCK_RAW and SOCK_CLOEXEC, MSG_DONTWAIT;
// asm-generic/socket.h: SOL_SOCKET, SO_SNDBUFFORCE
const afPacket = 17
const rawCloexec = 3 | 0x80000
const doNotWait = 0x40
const solSocket = 1
const sendBufferForce = 32

/** Batch and buffer sizes. */
export const limits = {
  /** Frames in one call. */
  frames: 64,
  /** The socket's send buffer, sized so that it does not fill between completions. */
  sendBuffer: 4 << 20,
  /** The buffer for frames that are not in native memory. The largest frame is 64 KiB. */
  copies: 256 * 1024,
} as const

// struct mmsghdr, struct iovec, and struct sockaddr_ll with the interface's index at 4.
const messageSize = 64
const vectorSize = 16
const addressSize = 20
const nameLength = 8
const vectorAt = 16
const vectorCount = 24

/**
 * A packet socket and its queue of frames. A queued frame may refer to memory that is reused, so call `flush`
 * before reusing it. If an interface rejects a frame (it is down or gone, its queue is full, or the frame is
 * too long), only that frame is dropped.
 */
export class WireSender {
  readonly #fd: number
  readonly #memory: Arena
  readonly #words: Uint32Array
  readonly #copies: Arena = arena(limits.copies)
  readonly #vectors = limits.frames * messageSize
  readonly #addresses = this.#vectors + limits.frames * vectorSize
  #count = 0
  #copied = 0

  /** @throws DatapathError where packet sockets are not allowed */
  constructor() {
    // Protocol 0: this socket receives nothing.
    const fd = socket(afPacket, rawCloexec, 0)
    if (fd < 0)
      throw new DatapathError(
        errnoName(-fd),
        `socket(AF_PACKET): ${errnoName(-fd)}: run as root with CAP_NET_RAW`,
      )
    this.#fd = fd
    setSocketOption(fd, solSocket, sendBufferForce, limits.sendBuffer)
    this.#memory = arena(this.#addresses + limits.frames * addressSize)
    this.#words = this.#memory.words
    const { view, address } = this.#memory
    for (let index = 0; index < limits.frames; index++) {
      const at = index * messageSize
      const name = this.#addresses + index * addressSize
      view.setBigUint64(at, BigInt(address + name), true)
      view.setUint32(at + nameLength, addressSize, true)
      const vector = this.#vectors + index * vectorSize
      view.setBigUint64(at + vectorAt, BigInt(address + vector), true)
      view.setBigUint64(at + vectorCount, 1n, true)
      view.setUint16(name, afPacket, true)
    }
  }

  /** Returns whether `add` can queue a frame without flushing. */
  hasRoom(frame: Uint8Array, address: number): boolean {
    if (this.#count === limits.frames) return false
    return address !== 0 || this.#copied + frame.length <= limits.copies
  }

  /** Queues a frame for an interface. `address` is its native address, or 0 if it must be copied. */
  add(ifindex: number, frame: Uint8Array, address: number): void {
    if (!this.hasRoom(frame, address)) this.flush()
    const at = address === 0 ? this.#copy(frame) : address
    const words = this.#words
    const vector = (this.#vectors + this.#count * vectorSize) >>> 2
    words[vector] = at
    words[vector + 1] = at / 0x1_0000_0000
    words[vector + 2] = frame.length
    words[(this.#addresses + this.#count * addressSize + 4) >>> 2] = ifindex
    this.#count++
  }

  /** Sends the queue. Every frame has been transmitted or dropped when this returns. */
  flush(): void {
    const count = this.#count
    if (count === 0) return
    this.#count = 0
    this.#copied = 0
    for (let done = 0; done < count; ) {
      const sent = sendMany(
        this.#fd,
        this.#memory.address + done * messageSize,
        count - done,
        doNotWait,
      )
      if (sent > 0) done += sent
      else if (sent !== eInterrupted) {
        // Skip only the failed frame, because later frames may be for other interfaces.
        debug('an interface rejected a packet: %s', errnoName(-sent))
        done++
      }
    }
  }

  close(): void {
    close(this.#fd)
  }

  #copy(frame: Uint8Array): number {
    const at = this.#copied
    this.#copies.bytes.set(frame, at)
    this.#copied = at + frame.length
    return this.#copies.address + at
  }
}
