/**
 * The netlink sockets between the kernel and the forwarding thread. Each vport has an upcall socket, so a
 * noisy vport overflows only that socket. One more socket sends requests.
 *
 * The netlink port ids are derived from the datapath name and the vport number. Userspace actions in existing
 * flows therefore reach the next agent, and a second concurrent agent fails to bind.
 */
import { DatapathError } from '../datapath.ts'
import { genericProtocol } from '../linux/generic-netlink.ts'
import {
  type Arena,
  arena,
  bind,
  check,
  close,
  eAgain,
  eInterrupted,
  eNoBuffers,
  epollControl,
  epollCreate,
  epollWait,
  eventfd,
  read,
  receiveInto,
  setSocketOption,
  socket,
  write,
} from '../linux/syscall.ts'
import { MessageSlots } from './slots.ts'

// bits/socket.h, asm-generic/socket.h, linux/netlink.h
const afNetlink = 16
const sockRawCloexec = 3 | 0x80000
const solSocket = 1
const soReceiveBufferForce = 33
const solNetlink = 270
const capAck = 10
const doNotWait = 0x40
const eAddressInUse = -98

/** Batch and buffer sizes of the sockets. */
export const limits = {
  receiveBuffer: 4 << 20,
  /** Upcalls read per call from a vport, when it is the only ready vport and when others are waiting. */
  perVport: 32,
  perVportShared: 8,
  /** The largest message: a packet of 64 KiB with its key. */
  messageSizeMax: 68 * 1024,
  /** Ready sockets returned by one wait. */
  ready: 64,
  /** Responses read per call, and the buffer size for each. Longer responses are truncated. */
  responses: 64,
  responseSizeMax: 256,
} as const

/**
 * Returns the netlink port id of the datapath's socket. Its low 16 bits are 0. A vport's socket has the vport
 * number there.
 */
export function portIdOf(name: string): number {
  let hash = 0
  for (const byte of Buffer.from(name)) hash = (Math.imul(hash, 31) + byte) >>> 0
  // The id is above every process id, which the kernel uses for automatic port ids.
  return (0x4000 | (hash & 0x3fff)) << 16
}

/** Returns whether a netlink socket has a port id of `portIdOf`. */
export function isUpcallSocket(protocol: number, portId: number): boolean {
  return protocol === genericProtocol && portId >>> 30 === 1
}

/** Opens a socket for upcalls under a port id. @throws DatapathError `EBUSY` */
export function openUpcallSocket(portId: number): number {
  const fd = check('socket(AF_NETLINK)', socket(afNetlink, sockRawCloexec, genericProtocol))
  const address = new Uint8Array(12)
  new DataView(address.buffer).setUint16(0, afNetlink, true)
  new DataView(address.buffer).setUint32(4, portId, true)
  const bound = bind(fd, address)
  if (bound < 0) {
    close(fd)
    if (bound === eAddressInUse)
      throw new DatapathError('EBUSY', 'another agent runs this datapath: stop it first')
    check('bind(AF_NETLINK)', bound)
  }
  setSocketOption(fd, solSocket, soReceiveBufferForce, limits.receiveBuffer)
  return fd
}

/** The socket for batches of unacknowledged requests. */
export class Sender {
  readonly #fd: number
  readonly #memory: Arena = arena(1 << 16)
  readonly #slots = new MessageSlots(limits.responses, limits.responseSizeMax)

  constructor() {
    this.#fd = check('socket(AF_NETLINK)', socket(afNetlink, sockRawCloexec, genericProtocol))
    const address = new Uint8Array(12)
    address[0] = afNetlink
    check('bind(AF_NETLINK)', bind(this.#fd, address))
    setSocketOption(this.#fd, solNetlink, capAck, 1)
    setSocketOption(this.#fd, solSocket, soReceiveBufferForce, limits.receiveBuffer)
  }

  /** Readable when the kernel has rejected a request. */
  get fd(): number {
    return this.#fd
  }

  /** Sends requests. The kernel processes all of them before this returns. @throws SystemCallError */
  send(address: number, size: number): void {
    let written = write(this.#fd, address, size)
    while (written === eInterrupted) written = write(this.#fd, address, size)
    check('sending to the kernel', written)
  }

  /** Passes each pending datagram to `handle`. It is valid until the next. */
  drain(handle: (bytes: Uint8Array) => void): void {
    for (;;) {
      const size = receiveInto(this.#fd, this.#memory.address, this.#memory.size, doNotWait)
      if (size === eAgain) return
      if (size === eInterrupted || size === eNoBuffers) continue
      handle(this.#memory.bytes.subarray(0, check('receiving from the kernel', size)))
    }
  }

  /** The memory that the offsets of `collect` refer to. */
  get responses(): Arena {
    return this.#slots.memory
  }

  /** Passes the offsets in `responses` of each pending datagram to `handle`. Each holds one message. */
  collect(handle: (start: number, end: number) => void): void {
    const slots = this.#slots
    for (;;) {
      const got = slots.receive(this.#fd, slots.count)
      if (got === eAgain) return
      if (got === eInterrupted || got === eNoBuffers) continue
      check('receiving from the kernel', got)
      for (let slot = 0; slot < got; slot++)
        handle(slot * slots.size, slot * slots.size + slots.lengthOf(slot))
      if (got < slots.count) return
    }
  }

  /** Waits for one datagram. */
  receive(): Uint8Array {
    for (;;) {
      const size = receiveInto(this.#fd, this.#memory.address, this.#memory.size, 0)
      if (size === eInterrupted || size === eNoBuffers) continue
      return this.#memory.bytes.subarray(0, check('receiving from the kernel', size))
    }
  }

  close(): void {
    close(this.#fd)
  }
}

// sys/epoll.h; struct epoll_event is packed on x86-64 only.
const epollCloexec = 0x80000
const epollAdd = 1
const epollIn = 1
const eventSize = process.arch === 'x64' ? 12 : 16
const eventData = eventSize - 8
// sys/eventfd.h: EFD_NONBLOCK, EFD_CLOEXEC
const eventFlags = 0x800 | 0x80000

/** The upcall sockets, and the descriptor that interrupts a wait for them. */
export class Receiver {
  readonly wakeFd: number
  /** Whether the last wait found rejected requests. */
  hasErrors = false
  /** The number of messages in the batch that is being handled. */
  together = 0
  /** The number of socket overflows. The kernel counts the lost packets. */
  overruns = 0
  readonly overrunsBySocket = new Map<number, number>()
  readonly #epoll: number
  readonly #refusals: number
  readonly #events: Arena = arena(4096)
  readonly #slots = new MessageSlots(limits.perVport, limits.messageSizeMax)
  /** The last view of each slot, cached because creating a view costs more than reading a message. */
  readonly #views: (Uint8Array | undefined)[] = []
  readonly #viewAt = new Int32Array(limits.perVport)
  readonly #viewSize = new Int32Array(limits.perVport)

  /** @param errorFd readable when the kernel has rejected a request */
  constructor(errorFd: number) {
    this.#refusals = errorFd
    this.#epoll = check('epoll_create1', epollCreate(epollCloexec))
    this.wakeFd = check('eventfd', eventfd(eventFlags))
    this.add(this.wakeFd)
    this.add(errorFd)
  }

  /** The memory that holds the received messages. */
  get memory(): Arena {
    return this.#slots.memory
  }

  /** Returns a view of part of a received message. It is valid until the next receive. */
  part(at: number, size: number): Uint8Array {
    const slot = Math.floor(at / limits.messageSizeMax)
    const known = this.#views[slot]
    if (known !== undefined && this.#viewAt[slot] === at && this.#viewSize[slot] === size)
      return known
    const view = this.#slots.memory.bytes.subarray(at, at + size)
    this.#views[slot] = view
    this.#viewAt[slot] = at
    this.#viewSize[slot] = size
    return view
  }

  /** Adds a socket. Closing the socket removes it. */
  add(fd: number): void {
    const { view, address } = this.#events
    view.setUint32(0, epollIn, true)
    view.setInt32(eventData, fd, true)
    view.setInt32(eventData + 4, 0, true)
    check('epoll_ctl', epollControl(this.#epoll, epollAdd, fd, address))
  }

  /** Returns the sockets with pending upcalls, without the wake descriptor. `readsWake` resets that descriptor. */
  ready(timeoutMs: number, readsWake: boolean): readonly number[] {
    const { address, view } = this.#events
    const count = epollWait(this.#epoll, address, limits.ready, timeoutMs)
    if (count < 0 && count !== eInterrupted) check('epoll_wait', count)
    const sockets: number[] = []
    let isWoken = false
    this.hasErrors = false
    for (let index = 0; index < count; index++) {
      const fd = view.getInt32(index * eventSize + eventData, true)
      if (fd === this.wakeFd) isWoken = true
      else if (fd === this.#refusals) this.hasErrors = true
      else sockets.push(fd)
    }
    if (readsWake && isWoken) read(this.wakeFd, address, 8)
    return sockets
  }

  /** Reads up to `count` messages from a socket, and passes the offsets of each to `handle`. */
  receive(fd: number, count: number, handle: (start: number, end: number) => void): number {
    const slots = this.#slots
    let got = slots.receive(fd, count)
    while (got === eNoBuffers || got === eInterrupted) {
      if (got === eNoBuffers) {
        this.overruns++
        this.overrunsBySocket.set(fd, (this.overrunsBySocket.get(fd) ?? 0) + 1)
      }
      got = slots.receive(fd, count)
    }
    if (got < 0) return 0
    this.together = got
    for (let slot = 0; slot < got; slot++) {
      const start = slot * slots.size
      handle(start, start + slots.lengthOf(slot))
    }
    return got
  }

  /** The wake descriptor stays open: another thread may be about to write to it. */
  close(): void {
    close(this.#epoll)
  }
}
