/**
 * The two TAP devices between the kernel and the agent, for upcalls and for `execute`. They disappear with
 * the process. Flows outlive it, but packets that need an upcall are dropped until a new agent starts.
 *
 * Each frame is preceded by a struct virtio_net_hdr (linux/virtio_net.h), which describes its pending
 * offloads. See `Offload` in datapath.ts for the fields.
 */
import { DatapathError, type Upcall } from '../datapath.ts'
import type { NetlinkSocket } from '../linux/netlink.ts'
import { disableIpv6, raiseLink } from '../linux/rtnetlink.ts'
import {
  type Arena,
  arena,
  bind,
  check,
  close,
  eAgain,
  errnoName,
  interfaceIndex,
  ioctl,
  open,
  read,
  setSocketOption,
  socket,
  writeVector,
} from '../linux/syscall.ts'
import {
  executeMark,
  portsMax,
  upcallHeader,
  upcallMagic,
  upcallsReserved,
  upcallsShared,
} from './layout.ts'

// fcntl.h: O_RDWR, O_NONBLOCK, O_CLOEXEC
const openFlags = 2 | 0x800 | 0x80000
// linux/if_tun.h: TUNSETIFF, TUNSETPERSIST, TUNSETOFFLOAD; IFF_TAP, IFF_NO_PI, IFF_VNET_HDR;
// TUN_F_CSUM, TUN_F_TSO4, TUN_F_TSO6, TUN_F_TSO_ECN; TUN_F_USO4 and TUN_F_USO6 since 6.2
const setInterface = 0x400454ca
const setPersistent = 0x400454cb
const setOffload = 0x400454d0
const tapFlags = 0x0002 | 0x1000 | 0x4000
const offloads = 0x0f
const offloadsUdp = 0x60

/** The size of struct virtio_net_hdr. */
export const virtioHeaderSize = 10
/** The maximum MTU of a TAP device, so that `execute` can send any frame of any vport. */
const mtuMax = 65_521
/** Room for what upcall.ts admits and for recirculated packets of `execute`. The kernel allows 32,767. */
export const queueLength = upcallsShared + portsMax * upcallsReserved + 4096
const tagSize = 4
const frameMax = 1 << 18

/** A TAP device that exists while its descriptor is open. */
export interface Tap {
  readonly fd: number
  readonly index: number
}

/** Creates a TAP device, or takes over one that `keepTap` has left. @throws DatapathError */
export function openTap(links: NetlinkSocket, name: string): Tap {
  const fd = open('/dev/net/tun', openFlags)
  if (fd < 0) throw tunRefusal(fd)
  try {
    const request = scratch()
    request.bytes.fill(0, 0, 40)
    request.bytes.set(Buffer.from(name))
    request.view.setUint16(16, tapFlags, true)
    const made = ioctl(fd, setInterface, request.address)
    if (made < 0) throw refusal(name, made)
    check(`TUNSETPERSIST ${name}`, ioctl(fd, setPersistent, 0))
    if (ioctl(fd, setOffload, offloads | offloadsUdp) < 0)
      check(`TUNSETOFFLOAD ${name}`, ioctl(fd, setOffload, offloads))
    disableIpv6(name)
    const index = check(`index of ${name}`, interfaceIndex(name))
    raiseLink(links, index, { mtu: mtuMax, queueLength })
    return { fd, index }
  } catch (error) {
    close(fd)
    throw error
  }
}

/** Lets a device outlive its descriptor. That fails only if the device has been deleted. */
export function keepTap({ fd }: Tap): void {
  ioctl(fd, setPersistent, 1)
}

function tunRefusal(result: number): DatapathError {
  const code = errnoName(-result)
  const advice =
    code === 'EACCES' || code === 'EPERM'
      ? 'run as root with CAP_BPF and CAP_NET_ADMIN'
      : 'load the tun module, or give the container that device'
  return new DatapathError(code, `/dev/net/tun: ${code}: ${advice}`)
}

function refusal(name: string, result: number): DatapathError {
  const code = errnoName(-result)
  if (code === 'EBUSY')
    return new DatapathError(code, `${name} is in use: another agent is running; stop it first`)
  if (code === 'EPERM')
    return new DatapathError(
      code,
      `creating ${name}: EPERM: run as root with CAP_BPF and CAP_NET_ADMIN`,
    )
  return new DatapathError(code, `creating ${name}: ${code}`)
}

let small: Arena | undefined

function scratch(): Arena {
  small ??= arena(4096)
  return small
}

/** An upcall whose flow key has not been parsed yet. */
export interface RawUpcall {
  readonly inPort: number
  readonly reason: Upcall['reason']
  /** 0 if the packet did not arrive through a tunnel. */
  readonly tunnelId: number
  readonly tunnelSrc: number
  /** The recirculation state, or 0 on the first pass. */
  readonly recircState: number
  readonly packet: Uint8Array
  readonly offload: Uint8Array | undefined
}

/** Reads upcalls from their TAP device. */
export class UpcallReader {
  readonly #fd: number
  readonly #memory: Arena = arena(frameMax)

  constructor(fd: number) {
    this.#fd = fd
  }

  /** Returns the next upcall, valid until the next call. `none`: the queue is empty. `noise`: a foreign packet. */
  next(): RawUpcall | 'none' | 'noise' {
    const size = read(this.#fd, this.#memory.address, this.#memory.size)
    if (size === eAgain) return 'none'
    return decodeUpcall(this.#memory.bytes.subarray(0, check('reading an upcall', size))) ?? 'noise'
  }

  /** Returns the native address of a packet if it is in the read buffer. */
  addressOf(packet: Uint8Array): number | undefined {
    if (packet.buffer !== this.#memory.bytes.buffer) return undefined
    return this.#memory.address + packet.byteOffset
  }
}

/**
 * Strips the upcall header in place. The device has inserted any out-of-band VLAN tag at byte 12 of the
 * header, so this moves the tag to byte 12 of the frame.
 */
export function decodeUpcall(bytes: Uint8Array): RawUpcall | undefined {
  const start = virtioHeaderSize + upcallHeader.size
  if (bytes.length < start + 14) return undefined
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  if (view.getUint32(virtioHeaderSize + upcallHeader.magic, true) !== upcallMagic) return undefined
  const inPort = view.getUint32(virtioHeaderSize + upcallHeader.inPort, true)
  const reason = bytes[virtioHeaderSize + upcallHeader.reason] === 0 ? 'miss' : 'action'
  const isTagged = bytes[virtioHeaderSize + upcallHeader.tagged] !== 0
  const tunnelAt = virtioHeaderSize + (isTagged ? tagSize : 0)
  const tunnelId = view.getUint32(tunnelAt + upcallHeader.tunnelId, true)
  const tunnelSrc = view.getUint32(tunnelAt + upcallHeader.tunnelSrc, true)
  const recircState = view.getUint32(tunnelAt + upcallHeader.recircState, true)
  if (isTagged) {
    const tagAt = virtioHeaderSize + 12
    const tag = bytes.slice(tagAt, tagAt + tagSize)
    bytes.copyWithin(start, start + tagSize, start + tagSize + 12)
    bytes.set(tag, start + 12)
  }
  const offload = decodeOffload(bytes, view)
  return {
    inPort,
    reason,
    tunnelId,
    tunnelSrc,
    recircState,
    packet: bytes.subarray(start),
    offload,
  }
}

/** Returns the virtio header, with its offsets reduced by the size of the upcall header. */
function decodeOffload(bytes: Uint8Array, view: DataView): Uint8Array | undefined {
  const needsChecksum = (view.getUint8(0) & 1) !== 0
  const isSegmented = view.getUint8(1) !== 0
  if (!needsChecksum && !isSegmented) return undefined
  const headerSize = view.getUint16(2, true)
  view.setUint16(2, Math.max(0, headerSize - upcallHeader.size), true)
  if (needsChecksum) view.setUint16(6, view.getUint16(6, true) - upcallHeader.size, true)
  return bytes.subarray(0, virtioHeaderSize)
}

// bits/socket.h, linux/if_packet.h: AF_PACKET, SOCK_RAW and SOCK_CLOEXEC, SOL_PACKET,
// PACKET_VNET_HDR; asm-generic/socket.h: SO_SNDBUF, SO_MARK
const afPacket = 17
const rawCloexec = 3 | 0x80000
const solPacket = 263
const packetVnetHeader = 15
const solSocket = 1
const sendBuffer = 7
const mark = 36

/** Sends packets through the interface whose egress hook runs the `execute` program. */
export class PacketSender {
  readonly #fd: number
  readonly #memory: Arena = arena(4096 + frameMax)

  /** @throws SystemCallError */
  constructor(interfaceNumber: number) {
    // Protocol 0: this socket receives nothing.
    this.#fd = check('socket(AF_PACKET)', socket(afPacket, rawCloexec, 0))
    check('PACKET_VNET_HDR', setSocketOption(this.#fd, solPacket, packetVnetHeader, 1))
    check('SO_MARK', setSocketOption(this.#fd, solSocket, mark, executeMark))
    setSocketOption(this.#fd, solSocket, sendBuffer, 1 << 22)
    // struct sockaddr_ll, linux/if_packet.h: family, protocol, ifindex at 4.
    const address = new Uint8Array(20)
    const view = new DataView(address.buffer)
    view.setUint16(0, afPacket, true)
    view.setInt32(4, interfaceNumber, true)
    check('bind(AF_PACKET)', bind(this.#fd, address))
  }

  /** Sends a packet. `at` is its address if it is already in native memory. */
  send(
    packet: Uint8Array,
    offload: Readonly<Uint8Array> | undefined,
    at: number | undefined,
  ): number {
    const { bytes, view, address } = this.#memory
    const headerAt = 64
    const packetAt = 4096
    if (offload === undefined) bytes.fill(0, headerAt, headerAt + virtioHeaderSize)
    else bytes.set(offload.subarray(0, virtioHeaderSize), headerAt)
    if (at === undefined) bytes.set(packet, packetAt)
    // Two of struct iovec.
    view.setBigUint64(0, BigInt(address + headerAt), true)
    view.setBigUint64(8, BigInt(virtioHeaderSize), true)
    view.setBigUint64(16, BigInt(at ?? address + packetAt), true)
    view.setBigUint64(24, BigInt(packet.length), true)
    return writeVector(this.#fd, address, 2)
  }

  close(): void {
    close(this.#fd)
  }
}
