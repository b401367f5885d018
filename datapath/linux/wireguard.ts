/**
 * The kernel's WireGuard devices, through generic netlink. Constants are from linux/wireguard.h. Keys are in
 * base64, as the `wg` command prints them.
 */
import { formatSocketAddress, parseSocketAddress } from '../../packet/socket-address.ts'
import { findFamily, findOptionalFamily, genericProtocol } from './generic-netlink.ts'
import { bytesOf } from './host-route.ts'
import { addressText, families } from './kernel-route.ts'
import {
  type Attribute,
  decodeAttributes,
  findAttribute,
  flag,
  PayloadWriter,
  payloadU32,
  withSocket,
} from './netlink.ts'
import { linkHeader, message, routeProtocol } from './rtnetlink.ts'

/** The UDP port on which hosts exchange encrypted packets. It avoids those of wg-quick, Calico and Cilium. */
export const wireGuardPort = 51_872

/** The configuration of a peer. */
export interface PeerSettings {
  readonly publicKey: string
  /**
   * The IPv4 subnets that the peer may send from, and that are routed to it. Undefined keeps those that the kernel
   * has. The kernel removes all subnets before it adds the new ones, and drops packets in between.
   */
  readonly allowed: readonly string[] | undefined
  /** The peer's address and port. In a change, undefined keeps the one that the kernel has. */
  readonly endpoint: string | undefined
  readonly keepaliveS: number
}

/** A peer as the kernel reports it. */
export interface PeerState extends PeerSettings {
  readonly allowed: readonly string[]
  /** The time of the last handshake in seconds since 1970, or 0 if there has been none. */
  readonly handshakeS: number
  readonly receivedBytes: number
  readonly sentBytes: number
}

/** A device as the kernel reports it, without its private key. */
export interface DeviceState {
  readonly publicKey: string | undefined
  readonly port: number
  readonly peers: readonly PeerState[]
}

/** One change of a device. */
export type DeviceChange =
  | { readonly kind: 'key'; readonly privateKey: string }
  | { readonly kind: 'port'; readonly port: number }
  | { readonly kind: 'peer'; readonly peer: PeerSettings }
  | { readonly kind: 'remove'; readonly publicKey: string }

const familyName = 'wireguard'
const command = { get: 0, set: 1 } as const
const deviceAttr = { name: 2, privateKey: 3, publicKey: 4, port: 6, peers: 8 } as const
const peerAttr = {
  publicKey: 1,
  flags: 3,
  endpoint: 4,
  keepalive: 5,
  handshake: 6,
  received: 7,
  sent: 8,
  allowed: 9,
} as const
const peerFlag = { remove: 1, replaceAllowed: 2 } as const
const allowedAttr = { family: 1, address: 2, length: 3 } as const
// linux/if_link.h
const ifla = { name: 3, mtu: 4, info: 18, infoKind: 1 } as const
const nothing = new Uint8Array()

/** Returns true if the kernel has WireGuard or can load it. The kernel loads the host's module, even for a plugin. */
export function hasWireGuard(): boolean {
  return withSocket(genericProtocol, (socket) => findOptionalFamily(socket, familyName) !== 0)
}

/** Creates a device, which is down and has no key. @throws NetlinkError */
export function createWireGuard(name: string, mtu: number): void {
  const payload = new PayloadWriter().bytes(linkHeader(0)).attributeText(ifla.name, name)
  payload.attributeU32(ifla.mtu, mtu)
  payload.nest(ifla.info, (info) => info.attributeText(ifla.infoKind, familyName))
  const flags = flag.create | flag.exclusive
  withSocket(routeProtocol, (socket) =>
    socket.change(`create ${name}`, message.newLink, flags, payload.finish()),
  )
}

/** Reads a device and its peers. @throws NetlinkError */
export function readWireGuard(name: string): DeviceState {
  const request = header(command.get, name).finish()
  const replies = withSocket(genericProtocol, (socket) =>
    socket.dump(`read ${name}`, findFamily(socket, familyName), request),
  )
  return decodeDevice(replies.map(({ payload }) => payload))
}

/** Applies changes in order. Each is one request, so the number of peers is not limited. @throws NetlinkError */
export function changeWireGuard(name: string, changes: readonly DeviceChange[]): void {
  if (changes.length === 0) return
  withSocket(genericProtocol, (socket) => {
    const family = findFamily(socket, familyName)
    for (const change of changes)
      socket.change(`set the ${change.kind} of ${name}`, family, 0, encodeChange(name, change))
  })
}

/** Writes struct genlmsghdr and the name of the device. */
function header(number: number, name: string): PayloadWriter {
  return new PayloadWriter().u8(number).u8(1).u16(0).attributeText(deviceAttr.name, name)
}

/** Builds the request for a change. */
export function encodeChange(name: string, change: DeviceChange): Uint8Array {
  const payload = header(command.set, name)
  const peer = (publicKey: string, flags: number, fill?: (writer: PayloadWriter) => void) =>
    payload.nest(deviceAttr.peers, (list) =>
      list.nest(0, (nested) => {
        nested.attribute(peerAttr.publicKey, Buffer.from(publicKey, 'base64'))
        nested.attributeU32(peerAttr.flags, flags)
        fill?.(nested)
      }),
    )
  switch (change.kind) {
    case 'key':
      return payload
        .attribute(deviceAttr.privateKey, Buffer.from(change.privateKey, 'base64'))
        .finish()
    case 'port':
      return payload.attribute(deviceAttr.port, u16(change.port)).finish()
    case 'remove':
      return peer(change.publicKey, peerFlag.remove).finish()
    case 'peer':
      return peer(
        change.peer.publicKey,
        change.peer.allowed ? peerFlag.replaceAllowed : 0,
        (nested) => describePeer(nested, change.peer),
      ).finish()
  }
}

function describePeer(writer: PayloadWriter, peer: PeerSettings): void {
  const endpoint = parseSocketAddress(peer.endpoint ?? '')
  if (endpoint !== undefined) {
    // struct sockaddr_in or sockaddr_in6
    const isIpv6 = endpoint.address.includes(':')
    const address = Buffer.alloc(isIpv6 ? 28 : 16)
    address.writeUInt16LE(families[isIpv6 ? 6 : 4], 0)
    address.writeUInt16BE(endpoint.port, 2)
    address.set(bytesOf(endpoint.address), isIpv6 ? 8 : 4)
    writer.attribute(peerAttr.endpoint, address)
  }
  writer.attribute(peerAttr.keepalive, u16(peer.keepaliveS))
  const { allowed } = peer
  if (allowed === undefined) return
  writer.nest(peerAttr.allowed, (list) => {
    for (const [address = '', length] of allowed.map((subnet) => subnet.split('/')))
      list.nest(0, (nested) => {
        nested.attribute(allowedAttr.family, u16(families[4]))
        nested.attribute(allowedAttr.address, bytesOf(address))
        nested.attribute(allowedAttr.length, Uint8Array.of(Number(length)))
      })
  })
}

/** Decodes the messages of a dump. A peer may continue in the next message, with more allowed subnets. */
export function decodeDevice(payloads: readonly Uint8Array[]): DeviceState {
  const attributes = payloads.flatMap((payload) => decodeAttributes(payload.subarray(4)))
  const lists = attributes.filter(({ type }) => type === deviceAttr.peers)
  const peers = new Map<string, PeerState>()
  for (const { payload } of lists.flatMap((list) => decodeAttributes(list.payload))) {
    const peer = decodePeer(decodeAttributes(payload))
    const start = peers.get(peer.publicKey)
    const whole = start && { ...start, allowed: [...start.allowed, ...peer.allowed] }
    peers.set(peer.publicKey, whole ?? peer)
  }
  const publicKey = findAttribute(attributes, deviceAttr.publicKey)
  return {
    publicKey: publicKey && Buffer.from(publicKey).toString('base64'),
    port: numberOf(findAttribute(attributes, deviceAttr.port)),
    peers: [...peers.values()],
  }
}

function decodePeer(attributes: readonly Attribute[]): PeerState {
  const field = (type: number) => findAttribute(attributes, type) ?? nothing
  return {
    publicKey: Buffer.from(field(peerAttr.publicKey)).toString('base64'),
    allowed: decodeAttributes(field(peerAttr.allowed)).map(({ payload }) => {
      const peerFields = decodeAttributes(payload)
      const length = numberOf(findAttribute(peerFields, allowedAttr.length))
      return `${addressText(findAttribute(peerFields, allowedAttr.address))}/${length}`
    }),
    endpoint: decodeEndpoint(field(peerAttr.endpoint)),
    keepaliveS: numberOf(field(peerAttr.keepalive)),
    handshakeS: payloadU32(field(peerAttr.handshake)) ?? 0,
    receivedBytes: numberOf(field(peerAttr.received)),
    sentBytes: numberOf(field(peerAttr.sent)),
  }
}

function decodeEndpoint(bytes: Uint8Array): string | undefined {
  const address = addressText(bytes[0] === families[6] ? bytes.slice(8, 24) : bytes.slice(4, 8))
  return address && formatSocketAddress({ address, port: (bytes[2] ?? 0) * 256 + (bytes[3] ?? 0) })
}

/** Decodes a little-endian number of any size. */
function numberOf(bytes: Uint8Array = nothing): number {
  return bytes.reduceRight((value, byte) => value * 256 + byte, 0)
}

function u16(value: number): Uint8Array {
  return Uint8Array.of(value & 0xff, value >>> 8)
}
