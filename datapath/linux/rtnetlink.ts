/**
 * The interfaces, addresses and routes of the thread's network namespace, through rtnetlink. Constants are
 * from linux/rtnetlink.h and linux/if_link.h unless noted.
 */

import { readFileSync, writeFileSync, writeSync } from 'node:fs'
import { formatMac, parseCidr, parseMac } from '../../packet/address.ts'
import { parseCidr6 } from '../../packet/address6.ts'
import { writeU32, writeU48 } from '../../packet/bytes.ts'
import { errorMessage } from '../../values/error.ts'
import {
  type AddressOptions,
  type HostRoute,
  type InterfaceAddress,
  type Link,
  LinkError,
  type Links,
  type VethRequest,
} from '../link.ts'
import { listRoutes, routeToRemove, routeToSet } from './host-route.ts'
import { ip6Bytes } from './ip6-bytes.ts'
import { addressText, routeMessages } from './kernel-route.ts'
import {
  decodeAttributes,
  findAttribute,
  flag,
  NetlinkError,
  type NetlinkMessage,
  NetlinkSocket,
  PayloadWriter,
  payloadText,
  payloadU32,
} from './netlink.ts'
import { listReservations, reservationOf } from './reserved-route.ts'
import { settingFile } from './sysctl.ts'

/** NETLINK_ROUTE */
export const routeProtocol = 0

/** The RTM_* message types. */
export const message = {
  newLink: 16,
  delLink: 17,
  getLink: 18,
  newAddress: 20,
  delAddress: 21,
  getAddress: 22,
  ...routeMessages,
} as const
const ifla = {
  address: 1,
  name: 3,
  mtu: 4,
  link: 5,
  queueLength: 13,
  info: 18,
  stats64: 23,
  extMask: 29,
  peerNamespace: 37,
  xdp: 43,
  /** IFLA_TARGET_NETNSID: the namespace that a request is about. */
  namespace: 46,
}
const skipStats = 8 // RTEXT_FILTER_SKIP_STATS
const xdpAttached = 2
const infoKind = 1
const infoData = 2
const vethInfoPeer = 1 // linux/veth.h
// linux/if.h: IFF_UP, IFF_LOWER_UP
const ifUp = 1
const ifLowerUp = 0x1_0000
const ifa = { address: 1, local: 2, flags: 8 }
const inet = 2
const inet6 = 10
const flagNoDad = 0x02 // IFA_F_NODAD
const flagNoPrefixRoute = 0x200 // IFA_F_NOPREFIXROUTE

/** Opens the links of the thread's network namespace. @throws SystemCallError */
export function openLinks(): Links & { close(): void } {
  return new RouteLinks()
}

/** Links that are read from the kernel for each call. */
export class RouteLinks implements Links {
  readonly #socket = new NetlinkSocket(routeProtocol)

  list(): readonly Link[] {
    return this.#guard(() => listLinks(this.#socket))
  }

  find(name: string): Link | undefined {
    const payload = linkNamed(name)
    return this.#guard(
      () => this.#socket.query(`find link ${name}`, message.getLink, payload).map(decodeLink)[0],
      // ERANGE: a name too long for any interface.
      ['ENODEV', 'ERANGE'],
    )
  }

  at(index: number): Link | undefined {
    return this.#guard(() => readLink(this.#socket, index), ['ENODEV', 'EINVAL'])
  }

  /** Returns the MAC address of a veth's peer in any namespace. */
  peerMacOf(index: number): number | undefined {
    return this.#guard(() => readPeerMac(this.#socket, index), ['ENODEV'])
  }

  createVeth({ name, peerName, mac, peerMac, mtu }: VethRequest): void {
    const payload = new PayloadWriter().bytes(linkHeader(0, ifUp, ifUp))
    describeEnd(payload, name, mac, mtu).nest(ifla.info, (info) =>
      info.attributeText(infoKind, 'veth').nest(infoData, (data) =>
        data.nest(vethInfoPeer, (peer) => {
          describeEnd(peer.bytes(linkHeader(0)), peerName, peerMac, mtu)
        }),
      ),
    )
    this.#change(
      `create veth ${name}`,
      message.newLink,
      flag.create | flag.exclusive,
      payload.finish(),
    )
  }

  remove(name: string): void {
    this.#change(`remove link ${name}`, message.delLink, 0, linkNamed(name), ['ENODEV', 'ERANGE'])
  }

  async removeInBackground(name: string): Promise<void> {
    await this.#socket.submit(message.delLink, linkNamed(name))
    // Only a request with a response shows why it fails.
    if (this.find(name) !== undefined) this.remove(name)
  }

  setUp(name: string): void {
    const payload = new PayloadWriter().bytes(linkHeader(0, ifUp, ifUp))
    this.#change(
      `set ${name} up`,
      message.newLink,
      0,
      payload.attributeText(ifla.name, name).finish(),
    )
  }

  setDown(name: string): void {
    const payload = new PayloadWriter().bytes(linkHeader(0, 0, ifUp))
    const request = payload.attributeText(ifla.name, name).finish()
    this.#change(`set ${name} down`, message.newLink, 0, request)
  }

  setMtu(name: string, mtu: number): void {
    const payload = new PayloadWriter().bytes(linkHeader(0)).attributeText(ifla.name, name)
    const request = payload.attributeU32(ifla.mtu, mtu).finish()
    this.#change(`set MTU ${mtu} of ${name}`, message.newLink, 0, request)
  }

  addAddress(name: string, cidr: string, { noPrefixRoute }: AddressOptions = {}): void {
    const payload = addressPayload(this.#index(name), cidr, noPrefixRoute)
    const flags = flag.create | flag.exclusive
    this.#change(`add ${cidr} to ${name}`, message.newAddress, flags, payload, ['EEXIST'])
  }

  removeAddress(name: string, cidr: string): void {
    const payload = addressPayload(this.#index(name), cidr)
    const harmless = ['EADDRNOTAVAIL']
    this.#change(`remove ${cidr} from ${name}`, message.delAddress, 0, payload, harmless)
  }

  addresses(): readonly InterfaceAddress[] {
    return this.#addresses(inet)
  }

  addresses6(): readonly InterfaceAddress[] {
    return this.#addresses(inet6)
  }

  setRoute(route: HostRoute): void {
    const payload = routeToSet(route, this.#indexOf(route))
    const flags = flag.create | flag.replace
    this.#change(`set route to ${route.dst}`, message.newRoute, flags, payload)
  }

  removeRoute(route: HostRoute): void {
    if (route.interface !== undefined && this.find(route.interface) === undefined) return
    const payload = routeToRemove(route, this.#indexOf(route))
    this.#change(`remove route to ${route.dst}`, message.delRoute, 0, payload, ['ESRCH'])
  }

  routes(): readonly HostRoute[] {
    return this.#guard(() => listRoutes(this.#socket, 4, this.nameOf()))
  }

  routes6(): readonly HostRoute[] {
    return this.#guard(() => listRoutes(this.#socket, 6, this.nameOf()))
  }

  setReserved(subnet: string, isReserved: boolean): void {
    const type = isReserved ? message.newRoute : message.delRoute
    const flags = isReserved ? flag.create : 0
    const name = `${isReserved ? 'reserve' : 'release'} subnet ${subnet}`
    this.#change(name, type, flags, reservationOf(subnet), ['EEXIST', 'ESRCH'])
  }

  reservedSubnets(): readonly string[] {
    return this.#guard(() => listReservations(this.#socket))
  }

  close(): void {
    this.#socket.close()
  }

  /** Returns the lookup of interface names for one dump. Most links have no address, so none are listed. */
  protected nameOf(): (index: number) => string | undefined {
    const names = new Map<number, string | undefined>()
    return (index) => {
      if (!names.has(index)) names.set(index, this.at(index)?.name)
      return names.get(index)
    }
  }

  #indexOf({ interface: name }: HostRoute): number | undefined {
    return name === undefined ? undefined : this.#index(name)
  }

  #addresses(family: number): readonly InterfaceAddress[] {
    const nameOf = this.nameOf()
    const request = new PayloadWriter().u8(family).u8(0).u8(0).u8(0).u32(0).finish()
    const replies = this.#guard(() =>
      this.#socket.dump('list addresses', message.getAddress, request),
    )
    return replies.flatMap(({ payload }) => {
      // A kernel without IPv6 responds with the addresses of all other families.
      const address = payload[0] === family ? decodeAddress(payload) : undefined
      const name = address && nameOf(address.index)
      return address && name !== undefined ? [{ interface: name, ...address.fields }] : []
    })
  }

  #index(name: string): number {
    const link = this.find(name)
    if (link === undefined) throw new LinkError('ENODEV', `no interface ${name}`)
    return link.index
  }

  #change(
    name: string,
    type: number,
    flags: number,
    payload: Uint8Array,
    harmless: readonly string[] = [],
  ): void {
    this.#guard(() => this.#socket.change(name, type, flags, payload), harmless)
  }

  /** Runs a request. Converts a netlink error to a LinkError, or ignores it if it is listed as harmless. */
  #guard<T>(run: () => T): T
  #guard<T>(run: () => T, harmless: readonly string[]): T | undefined
  #guard<T>(run: () => T, harmless: readonly string[] = []): T | undefined {
    try {
      return run()
    } catch (error) {
      if (!(error instanceof NetlinkError)) throw error
      if (harmless.includes(error.code)) return undefined
      throw new LinkError(error.code, error.message, { cause: error })
    }
  }
}

/** Disables IPv6 on an interface that only forwards, so that the kernel originates no packets there. */
export function disableIpv6(name: string): void {
  try {
    writeFileSync(settingFile(`net/ipv6/conf/${name}/disable_ipv6`), '1')
  } catch {
    // The kernel has no IPv6 or /proc is read-only. At worst the interface sends harmless IPv6 packets.
  }
}

/**
 * Turns off large receive offload, whose merged packets cannot be forwarded. The kernel does that when forwarding is
 * turned on, and leaves it off, as it does for the port of a Linux bridge.
 */
export function disableLro(name: string): void {
  const file = settingFile(`net/ipv4/conf/${name}/forwarding`)
  try {
    if (readFileSync(file, 'utf8').trim() !== '0') return
    for (const value of ['1', '0']) writeFileSync(file, value)
  } catch (error) {
    // The port works without this, and few cards have the offload on. The worker cannot use console.error.
    const remedy = `run ethtool -K ${name} lro off`
    writeSync(2, `midonet: warning: cannot turn off LRO (${errorMessage(error)}); ${remedy}\n`)
  }
}

/** Returns tx_dropped from the rtnl_link_stats64 of a link message. */
export function decodeTransmitDrops({ payload }: NetlinkMessage): number {
  const stats = findAttribute(decodeAttributes(payload.subarray(16)), ifla.stats64)
  if (stats === undefined || stats.length < 64) return 0
  return Number(new DataView(stats.buffer, stats.byteOffset).getBigUint64(56, true))
}

/** Returns all links of the socket's namespace. @throws NetlinkError */
export function listLinks(socket: NetlinkSocket): readonly Link[] {
  // The kernel would add up the IPv6 counters of all CPUs for each link.
  const request = new PayloadWriter().bytes(linkHeader(0)).attributeU32(ifla.extMask, skipStats)
  return socket.dump('list links', message.getLink, request.finish()).map(decodeLink)
}

/** Returns the raw link message, for `decodeTransmitDrops`. */
export function queryLink(socket: NetlinkSocket, index: number): NetlinkMessage | undefined {
  return socket.query('read link', message.getLink, linkHeader(index))[0]
}

/** Returns whether a link runs an XDP program. @throws NetlinkError */
export function hasXdpProgram(socket: NetlinkSocket, index: number): boolean {
  const payload = queryLink(socket, index)?.payload
  const xdp = payload && findAttribute(decodeAttributes(payload.subarray(16)), ifla.xdp)
  return xdp !== undefined && (findAttribute(decodeAttributes(xdp), xdpAttached)?.[0] ?? 0) !== 0
}

/** Sets a link up with an MTU and a transmit queue of `queueLength` packets. @throws NetlinkError */
export function raiseLink(
  socket: NetlinkSocket,
  index: number,
  change: { readonly mtu?: number; readonly queueLength?: number } = {},
): void {
  const payload = new PayloadWriter().bytes(linkHeader(index, ifUp, ifUp))
  if (change.mtu !== undefined) payload.attributeU32(ifla.mtu, change.mtu)
  if (change.queueLength !== undefined) payload.attributeU32(ifla.queueLength, change.queueLength)
  socket.change(`set link ${index} up`, message.newLink, 0, payload.finish())
}

/** Returns a link, or undefined if it does not exist. @throws NetlinkError */
export function readLink(socket: NetlinkSocket, index: number): Link | undefined {
  const reply = queryLink(socket, index)
  return reply && decodeLink(reply)
}

/** Returns the MAC address of a veth's peer in any namespace, or undefined if it cannot be read. */
export function readPeerMac(socket: NetlinkSocket, index: number): number | undefined {
  const [link] = socket.query('read link', message.getLink, linkHeader(index))
  if (link === undefined || decodeLink(link).kind !== 'veth') return undefined
  const attributes = decodeAttributes(link.payload.subarray(16))
  const request = new PayloadWriter().bytes(linkHeader(decodeLink(link).peerIndex ?? 0))
  const namespace = payloadU32(findAttribute(attributes, ifla.peerNamespace))
  if (namespace !== undefined) request.attributeU32(ifla.namespace, namespace)
  const [peer] = socket.query('read peer', message.getLink, request.finish())
  const address = peer && findAttribute(decodeAttributes(peer.payload.subarray(16)), ifla.address)
  return address?.length === 6 ? macNumber(address) : undefined
}

/** struct ifinfomsg */
export function linkHeader(index: number, flags = 0, change = 0): Uint8Array {
  return new PayloadWriter().u8(0).u8(0).u16(0).u32(index).u32(flags).u32(change).finish()
}

function linkNamed(name: string): Uint8Array {
  return new PayloadWriter().bytes(linkHeader(0)).attributeText(ifla.name, name).finish()
}

/** Writes the attributes of one end of a new veth pair. Without `mac`, the kernel chooses an address. */
export function describeEnd(
  writer: PayloadWriter,
  name: string,
  mac: string | undefined,
  mtu?: number,
): PayloadWriter {
  writer.attributeText(ifla.name, name)
  if (mtu !== undefined) writer.attributeU32(ifla.mtu, mtu)
  if (mac === undefined) return writer
  const bytes = new Uint8Array(6)
  writeU48(bytes, 0, demand(parseMac(mac), `${mac} is not a valid MAC address`))
  return writer.attribute(ifla.address, bytes)
}

/** Decodes struct ifaddrmsg and its attributes, of either family. */
export function decodeAddress(
  payload: Uint8Array,
): { readonly index: number; readonly fields: Omit<InterfaceAddress, 'interface'> } | undefined {
  const attributes = decodeAttributes(payload.subarray(8))
  const address = addressText(
    findAttribute(attributes, ifa.local) ?? findAttribute(attributes, ifa.address),
  )
  if (address === undefined) return undefined
  const cidr = `${address}/${payload[1] ?? 0}`
  const flags = payloadU32(findAttribute(attributes, ifa.flags)) ?? 0
  return {
    index: payloadU32(payload.subarray(4)) ?? 0,
    fields: { cidr, ...((flags & flagNoPrefixRoute) !== 0 && { noPrefixRoute: true }) },
  }
}

/** A link has about forty attributes. */
const linkAttributes = new Set([
  ifla.address,
  ifla.name,
  ifla.mtu,
  ifla.link,
  ifla.info,
  ifla.peerNamespace,
])

/** Decodes struct ifinfomsg and its attributes. */
export function decodeLink({ payload }: NetlinkMessage): Link {
  const view = new DataView(payload.buffer, payload.byteOffset, payload.byteLength)
  const attributes = decodeAttributes(payload.subarray(16), linkAttributes)
  const info = findAttribute(attributes, ifla.info)
  const kind =
    info === undefined ? undefined : payloadText(findAttribute(decodeAttributes(info), infoKind))
  const address = findAttribute(attributes, ifla.address)
  const isVeth = kind === 'veth'
  return {
    index: view.getInt32(4, true),
    name: payloadText(findAttribute(attributes, ifla.name)) ?? '',
    mac: address?.length === 6 ? formatMac(macNumber(address)) : '',
    mtu: payloadU32(findAttribute(attributes, ifla.mtu)) ?? 0,
    up: (view.getUint32(8, true) & ifUp) !== 0,
    carrier: (view.getUint32(8, true) & ifLowerUp) !== 0,
    kind,
    peerIndex: isVeth ? payloadU32(findAttribute(attributes, ifla.link)) : undefined,
    peerElsewhere: isVeth && findAttribute(attributes, ifla.peerNamespace) !== undefined,
  }
}

/** struct ifaddrmsg, of either family. */
function addressPayload(index: number, cidr: string, noPrefixRoute = false): Uint8Array {
  const ipv6 = parseCidr6(cidr)
  const ipv4 =
    ipv6 ?? demand(parseCidr(cidr), `${cidr} is not a valid address with a prefix length`)
  const bytes = ipv6 === undefined ? ipBytes(Number(ipv4.address)) : ip6Bytes(ipv6.address)
  const payload = new PayloadWriter().u8(ipv6 === undefined ? inet : inet6).u8(ipv4.prefixLength)
  // The address is unique, so duplicate address detection is skipped.
  const flags = ipv6 === undefined ? 0 : flagNoDad
  payload.u8(flags).u8(0).u32(index)
  if (noPrefixRoute) payload.attributeU32(ifa.flags, flags | flagNoPrefixRoute)
  return payload.attribute(ifa.local, bytes).attribute(ifa.address, bytes).finish()
}

function macNumber(bytes: Uint8Array): number {
  return bytes.reduce((value, byte) => value * 256 + byte, 0)
}

function ipBytes(address: number): Uint8Array {
  const bytes = new Uint8Array(4)
  writeU32(bytes, 0, address)
  return bytes
}

function demand<T>(value: T | undefined, message: string): T {
  if (value === undefined) throw new LinkError('EINVAL', message)
  return value
}
