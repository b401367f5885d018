/**
 * The veth pair of a proxy between two agents. The stopping agent parks the namespace's end on the host. The other end
 * thus stays a port of the datapath, and its flows carry traffic before the next forwarding worker has started.
 *
 * The next agent resumes the link before it loads most of its code, and queues the frames until the proxy listens.
 * This file must therefore import little.
 */
import { readSync, writeSync } from 'node:fs'
import { hasCode } from '../../values/error.ts'
import { inNamespace, inNewNamespace, openOwnNamespace } from './namespace.ts'
import { NetlinkSocket, PayloadWriter } from './netlink.ts'
import { describeEnd, linkHeader, message, routeProtocol } from './rtnetlink.ts'
import { bind, check, close, interfaceIndex, setSocketOption, socket } from './syscall.ts'

const limits = {
  /** The kernel doubles it. That is room for about 5,000 queries. */
  queueBytes: 2 * 1024 * 1024,
  frameBytes: 128 * 1024,
} as const

/** The name of the namespace's end of its veth pair. */
export const innerName = 'eth0'
/** No flow sends to this address, so the host ignores the packets even if something sets a parked end up. */
const parkedMac = '02:a8:9c:de:39:00'
/** Returns the name of the namespace's end while it is parked. */
export const parkedNameOf = (name: string): string => `${name}-in`

const up = 1 // IFF_UP, linux/if.h
const namespaceFd = 28 // IFLA_NET_NS_FD, linux/if_link.h
/** AF_PACKET, and SOCK_RAW with SOCK_NONBLOCK and SOCK_CLOEXEC, of bits/socket.h. ETH_P_ALL of linux/if_ether.h. */
const packet = { family: 17, type: 3 | 0x800 | 0x80000, allProtocols: 3 } as const
/** PACKET_VNET_HDR and PACKET_IGNORE_OUTGOING of linux/if_packet.h, and SO_RCVBUFFORCE, each with its level. */
const options = { offloads: [263, 15], incomingOnly: [263, 23], queue: [1, 33] } as const

/** The links that have been resumed and that no proxy has taken yet, by the name of the host's end. */
const resumed = new Map<string, ResumedLink>()

/** Moves the end in a namespace to the host. `name` is the other end. @throws NetlinkError, SystemCallError */
export function parkLink(name: string, namespace: string): void {
  const host = openOwnNamespace()
  try {
    inNamespace(namespace, () => {
      const index = indexOf(innerName)
      changeLink(`set ${innerName} down`, linkHeader(index, 0, up))
      rename(index, parkedNameOf(name), parkedMac)
      move(index, host)
    })
  } finally {
    close(host)
  }
}

/** Moves a parked end into a new namespace, if there is one. @throws NetlinkError, SystemCallError */
export function resumeLink(name: string): void {
  const index = interfaceIndex(parkedNameOf(name))
  if (index < 0) return
  const namespace = inNewNamespace(openOwnNamespace)
  try {
    move(index, namespace)
    const queue = inNamespace(`/proc/self/fd/${namespace}`, () => {
      const inner = indexOf(parkedNameOf(name))
      rename(inner, innerName, parkedMac)
      changeLink(`set ${innerName} up`, linkHeader(inner, up, up))
      return openPacketSocket(inner, packet.allProtocols)
    })
    resumed.set(name, new ResumedLink(name, namespace, queue))
  } catch (error) {
    close(namespace)
    throw error
  }
}

/** Returns a resumed link once. The caller must close it and its namespace. */
export function takeResumedLink(name: string): ResumedLink | undefined {
  const link = resumed.get(name)
  resumed.delete(name)
  return link
}

/** A link with the frames that its end in the namespace has received. */
export class ResumedLink {
  /** The descriptor of the namespace. */
  readonly namespace: number
  readonly #name: string
  readonly #queue: number

  constructor(name: string, namespace: number, queue: number) {
    this.namespace = namespace
    this.#name = name
    this.#queue = queue
  }

  /** Sends the queued frames into the namespace again. @throws SystemCallError */
  replay(): void {
    const buffer = Buffer.allocUnsafe(limits.frameBytes)
    const frames: Buffer[] = []
    // The queue also receives the repeated frames, so it is read first. A flood must not prolong that.
    for (let left = limits.queueBytes; left > 0; ) {
      const size = attempt(() => readSync(this.#queue, buffer))
      if (size === 0) break
      frames.push(Buffer.from(buffer.subarray(0, size)))
      left -= size
    }
    const sender = openPacketSocket(indexOf(this.#name), 0)
    try {
      for (const frame of frames) attempt(() => writeSync(sender, frame))
    } finally {
      close(sender)
    }
  }

  /** Ends the queueing. */
  close(): void {
    close(this.#queue)
  }
}

/** Returns the size of a frame, or 0 if there is none or it is lost. Its client then repeats it. */
function attempt(transfer: () => number): number {
  try {
    return transfer()
  } catch (error) {
    if (hasCode(error, 'EAGAIN', 'ENOBUFS', 'ENETDOWN', 'EMSGSIZE', 'EINVAL')) return 0
    throw error
  }
}

/** Each frame has a virtio header, because the checksums of a local sender are still incomplete. */
function openPacketSocket(index: number, protocol: number): number {
  const fd = check('socket(AF_PACKET)', socket(packet.family, packet.type, 0))
  try {
    check('PACKET_VNET_HDR', setSocketOption(fd, ...options.offloads, 1))
    check('PACKET_IGNORE_OUTGOING', setSocketOption(fd, ...options.incomingOnly, 1))
    setSocketOption(fd, ...options.queue, limits.queueBytes)
    // struct sockaddr_ll, linux/if_packet.h
    const address = Buffer.alloc(20)
    address.writeUInt16LE(packet.family, 0)
    address.writeUInt16BE(protocol, 2)
    address.writeInt32LE(index, 4)
    check('bind(AF_PACKET)', bind(fd, address))
    return fd
  } catch (error) {
    close(fd)
    throw error
  }
}

function indexOf(name: string): number {
  return check(`index of ${name}`, interfaceIndex(name))
}

function rename(index: number, name: string, mac: string): void {
  const request = describeEnd(new PayloadWriter().bytes(linkHeader(index)), name, mac)
  changeLink(`rename a link to ${name}`, request.finish())
}

function move(index: number, namespace: number): void {
  const request = new PayloadWriter().bytes(linkHeader(index)).attributeU32(namespaceFd, namespace)
  changeLink('move a link to another namespace', request.finish())
}

/** Changes a link of the thread's current namespace. */
function changeLink(what: string, request: Uint8Array): void {
  const route = new NetlinkSocket(routeProtocol)
  try {
    route.change(what, message.newLink, 0, request)
  } finally {
    route.close()
  }
}
