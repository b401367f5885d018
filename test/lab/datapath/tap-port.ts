/** TAP devices as datapath ports. A test writes the frames that they receive and reads the frames that they send. */
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { Worker } from 'node:worker_threads'
import { NetlinkSocket } from '../../../datapath/linux/netlink.ts'
import { raiseLink, routeProtocol } from '../../../datapath/linux/rtnetlink.ts'
import {
  type Arena,
  arena,
  check,
  close,
  eAgain,
  interfaceIndex,
  ioctl,
  open,
  poll,
  read,
  unshare,
  write,
} from '../../../datapath/linux/syscall.ts'

const newNetwork = 0x4000_0000 // sched.h: CLONE_NEWNET
const headerSize = 10 // struct virtio_net_hdr

let memory: Arena | undefined

function scratch(): Arena {
  memory ??= arena(1 << 18)
  return memory
}

/** Moves only this thread to a new network namespace, which ends with the thread. */
export function enterFreshNetwork(): void {
  check('unshare', unshare(newNetwork))
  writeFileSync('/proc/sys/net/ipv6/conf/default/disable_ipv6', '1')
  writeFileSync('/proc/sys/net/ipv6/conf/all/disable_ipv6', '1')
}

/** A frame and the virtio header it came with. */
export interface TapFrame {
  readonly header: Uint8Array<ArrayBuffer>
  readonly frame: Uint8Array
}

export class TapPort {
  readonly name: string
  readonly #fd: number

  /** `offloads` are the TUN_F_… flags of the offloads that the reader supports. */
  constructor(name: string, offloads = 0) {
    this.name = name
    this.#fd = check('/dev/net/tun', open('/dev/net/tun', 2 | 0x800 | 0x80000))
    const { bytes, view, address } = scratch()
    bytes.fill(0, 0, 40)
    bytes.set(Buffer.from(name))
    view.setUint16(16, 0x5002, true)
    check('TUNSETIFF', ioctl(this.#fd, 0x400454ca, address))
    check('TUNSETOFFLOAD', ioctl(this.#fd, 0x400454d0, offloads))
    const links = new NetlinkSocket(routeProtocol)
    raiseLink(links, check('index', interfaceIndex(name)), { mtu: 9000, queueLength: 10_000 })
    links.close()
  }

  /** Injects a received frame. The virtio header describes its pending offloads. */
  send(frame: Uint8Array, header: Uint8Array = new Uint8Array(headerSize)): void {
    const { bytes, address } = scratch()
    bytes.set(header)
    bytes.set(frame, headerSize)
    check('write', write(this.#fd, address, headerSize + frame.length))
  }

  /**
   * Receives a frame again and again on another thread, for a minute at most. The caller may change the
   * returned `frame` meanwhile.
   */
  async repeat(first: Uint8Array): Promise<{ frame: Uint8Array; stop: () => Promise<number> }> {
    const bytes = new Uint8Array(new SharedArrayBuffer(headerSize + first.length))
    bytes.set(first, headerSize)
    const script = `const { workerData: { fd, bytes }, parentPort } = require('node:worker_threads')
      const { writeSync } = require('node:fs')
      parentPort.postMessage('started')
      for (const end = Date.now() + 60000; Date.now() < end; ) writeSync(fd, bytes)`
    const worker = new Worker(script, { eval: true, workerData: { fd: this.#fd, bytes } })
    await once(worker, 'message')
    return { frame: bytes.subarray(headerSize), stop: () => worker.terminate() }
  }

  /** Receives `count` copies of an IPv4 frame on another thread, with consecutive source addresses. */
  async flood(frame: Uint8Array, firstSource: number, count: number): Promise<void> {
    const script = `const { workerData: { fd, frame, firstSource, count } } = require('node:worker_threads')
      const { writeSync } = require('node:fs')
      const bytes = Buffer.concat([Buffer.alloc(${headerSize}), frame])
      for (let at = 0; at < count; at++) {
        bytes.writeUInt32BE(firstSource + at, ${headerSize} + 26)
        writeSync(fd, bytes)
      }`
    const workerData = { fd: this.#fd, frame, firstSource, count }
    await once(new Worker(script, { eval: true, workerData }), 'exit')
  }

  /** Returns the frames that the interface has sent since the previous call. */
  take(): readonly TapFrame[] {
    const { bytes, address, size } = scratch()
    const frames: TapFrame[] = []
    for (;;) {
      const count = read(this.#fd, address, size)
      if (count === eAgain) return frames
      check('read', count)
      frames.push({ header: bytes.slice(0, headerSize), frame: bytes.slice(headerSize, count) })
    }
  }

  /** Blocks until a frame is available or the timeout expires. */
  wait(timeoutMs: number): void {
    const { view, address } = scratch()
    // struct pollfd: fd, events, revents.
    view.setInt32(0, this.#fd, true)
    view.setUint32(4, 1, true)
    poll(address, 1, timeoutMs)
  }

  close(): void {
    close(this.#fd)
  }
}
