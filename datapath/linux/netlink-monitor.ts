/**
 * A subscription to netlink multicast groups. The kernel drops notifications that are not read in time, and the
 * monitor reports that, so that its owner can read the whole state again.
 */
import { decodeMessages, type NetlinkMessage } from './netlink.ts'
import {
  type Arena,
  arena,
  bind,
  check,
  close,
  eInterrupted,
  eNoBuffers,
  onReadable,
  receiveInto,
  setSocketOption,
  socket,
} from './syscall.ts'

// bits/socket.h, linux/netlink.h
const afNetlink = 16
const sockRawNonblockCloexec = 3 | 0x800 | 0x80000
const solSocket = 1
const receiveBuffer = 8
const forceReceiveBuffer = 33
const solNetlink = 270
const addMembership = 1

/** The buffer sizes of a monitor. */
export const limits = {
  /** The receive buffer size, enough for thousands of notifications. Only pending ones use memory. */
  waitingSize: 16 * 1024 * 1024,
  receiveSize: 1 << 16,
  /** The number of datagrams read in one poll. */
  datagrams: 65_536,
} as const

/** The groups to subscribe to, and the receiver of their notifications. */
export interface Subscription {
  readonly protocol: number
  /** Group numbers, such as RTNLGRP_LINK. */
  readonly groups: readonly number[]
  /** Receives a notification, whose payload it may keep. */
  message(message: NetlinkMessage): void
  /** Called after notifications were lost. All older pending notifications have been discarded. */
  lost(): void
  /** Overrides `limits.waitingSize` in tests. */
  readonly waitingSize?: number | undefined
}

/** Receives the notifications of the network namespace of the thread that opens it. */
export class NetlinkMonitor {
  #fd: number
  readonly #subscription: Subscription
  #stopWaking: (() => void) | undefined
  /** Whether notifications were lost, and the subscriber has not yet handled that. */
  #isLost = false

  /** @throws SystemCallError */
  constructor(subscription: Subscription) {
    this.#subscription = subscription
    const { protocol, groups, waitingSize = limits.waitingSize } = subscription
    this.#fd = check('socket(AF_NETLINK)', socket(afNetlink, sockRawNonblockCloexec, protocol))
    try {
      const address = new Uint8Array(12)
      address[0] = afNetlink
      check('bind(AF_NETLINK)', bind(this.#fd, address))
      if (setSocketOption(this.#fd, solSocket, forceReceiveBuffer, waitingSize) < 0)
        setSocketOption(this.#fd, solSocket, receiveBuffer, waitingSize)
      for (const group of groups)
        check('NETLINK_ADD_MEMBERSHIP', setSocketOption(this.#fd, solNetlink, addMembership, group))
    } catch (error) {
      close(this.#fd)
      throw error
    }
  }

  get fd(): number {
    return this.#fd
  }

  /**
   * Passes on the pending notifications. It never blocks, and takes none of the kernel's locks on interfaces.
   * @throws what the subscriber throws. The next poll then reports a loss.
   */
  poll(): void {
    const { bytes, address } = sharedArena()
    for (let count = 0; count < limits.datagrams; count++) {
      const size = receiveInto(this.#fd, address, limits.receiveSize, 0)
      if (size === eInterrupted) continue
      // The kernel reports a loss before the notifications that preceded it. Those would undo a new dump.
      if (size === eNoBuffers) this.#isLost = true
      else if (size < 0) break
      else if (!this.#isLost) this.#deliver(bytes.slice(0, size))
    }
    if (!this.#isLost) return
    this.#subscription.lost()
    this.#isLost = false
  }

  #deliver(datagram: Uint8Array): void {
    try {
      for (const message of decodeMessages(datagram)) this.#subscription.message(message)
    } catch (error) {
      this.#isLost = true
      throw error
    }
  }

  /** Calls `wake`, which must poll, from the event loop whenever notifications are pending. */
  onPending(wake: () => void): void {
    this.#stopWaking?.()
    this.#stopWaking = onReadable(this.#fd, wake)
  }

  close(): void {
    this.#stopWaking?.()
    close(this.#fd)
    // The number may soon belong to another socket, whose messages a late poll would take.
    this.#fd = -1
  }
}

let shared: Arena | undefined

function sharedArena(): Arena {
  shared ??= arena(limits.receiveSize)
  return shared
}
