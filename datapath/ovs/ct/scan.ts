/**
 * A resumable dump of the netfilter table. The kernel produces the next part of a dump only after the
 * previous part has been received. Entries that are added or removed in the meantime may be missed.
 */
import { encodeMessage, flag } from '../../linux/netlink.ts'
import {
  type Arena,
  arena,
  check,
  close,
  eInterrupted,
  receiveInto,
  socket,
  write,
} from '../../linux/syscall.ts'
import { hostU32 } from '../key.ts'
import { netfilterProtocol, tableMessage } from './table.ts'

// bits/socket.h, linux/netlink.h
const afNetlink = 16
const sockRawCloexec = 3 | 0x80000
const request = 1
const headerSize = 16
/** NLMSG_MIN_TYPE: messages of lower types end a dump. */
const typeMin = 16
/** The kernel puts at most 32 KiB into one part. */
const partSize = 1 << 16

let memory: Arena | undefined

/** One dump, on a dedicated socket until `close`. All methods throw SystemCallError. */
export class TableScan {
  readonly #fd = check('socket(AF_NETLINK)', socket(afNetlink, sockRawCloexec, netfilterProtocol))
  #isAsked = false
  #isOver = false

  /** Whether the dump is complete. */
  get isComplete(): boolean {
    return this.#isOver
  }

  /** Passes the offset of each entry of the next part to `handle`, and returns their number. */
  next(handle: (bytes: Uint8Array, at: number) => void): number {
    memory ??= arena(partSize)
    if (!this.#isAsked) this.#ask(memory)
    let size = receiveInto(this.#fd, memory.address, partSize, 0)
    while (size === eInterrupted) size = receiveInto(this.#fd, memory.address, partSize, 0)
    const bytes = memory.bytes.subarray(0, check('reading connections', size))
    let count = 0
    for (let at = 0; at + headerSize <= size; count++) {
      if ((hostU32(bytes, at + 4) & 0xffff) < typeMin) {
        this.#isOver = true
        check('reading connections', hostU32(bytes, at + headerSize) | 0)
        break
      }
      handle(bytes, at)
      at += Math.max(headerSize, (hostU32(bytes, at) + 3) & ~3)
    }
    return count
  }

  close(): void {
    close(this.#fd)
  }

  #ask({ address, bytes }: Arena): void {
    const message = { type: tableMessage.get, flags: request | flag.dump, sequence: 1 }
    const size = encodeMessage({ ...message, payload: new Uint8Array(4) }, bytes)
    check('requesting connections', write(this.#fd, address, size))
    this.#isAsked = true
  }
}
