/** Receive buffers for recvmmsg(2), one slot per message. */
import { type Arena, arena, receiveMany } from '../linux/syscall.ts'

// struct mmsghdr with its struct iovec behind; the length received is at 56.
const headerSize = 64
const vectorSize = 16
const lengthAt = 56
const doNotWait = 0x40

/** A set of slots. Create it once, because its memory is never freed. */
export class MessageSlots {
  readonly count: number
  /** The size of a slot. Slot `n` starts at `n * size`. */
  readonly size: number
  readonly memory: Arena
  readonly #headers: Arena

  constructor(count: number, size: number) {
    this.count = count
    this.size = size
    this.memory = arena(count * size)
    this.#headers = arena(count * (headerSize + vectorSize))
    const { view, address } = this.#headers
    for (let index = 0; index < count; index++) {
      const at = index * headerSize
      const vector = count * headerSize + index * vectorSize
      view.setBigUint64(at + 16, BigInt(address + vector), true)
      view.setBigUint64(at + 24, 1n, true)
      view.setBigUint64(vector, BigInt(this.memory.address + index * size), true)
      view.setBigUint64(vector + 8, BigInt(size), true)
    }
  }

  /** Receives up to `count` pending messages. Returns their number or a negative errno. */
  receive(fd: number, count: number): number {
    return receiveMany(fd, this.#headers.address, Math.min(count, this.count), doNotWait)
  }

  /** Returns the length of the message in a slot. */
  lengthOf(slot: number): number {
    return this.#headers.view.getUint32(slot * headerSize + lengthAt, true)
  }
}
