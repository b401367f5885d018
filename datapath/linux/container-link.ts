/**
 * The interfaces of a container's network namespace. A netlink socket belongs to the namespace in which it
 * was opened. The thread therefore enters the namespace, opens the socket, and returns before anything else
 * runs. Constants are from linux/rtnetlink.h and linux/if_link.h unless noted.
 */

import { closeSync, fstatSync, openSync, type Stats, statSync, writeFileSync } from 'node:fs'
import { networkOf, parseCidr, parseIp, parseIpv6 } from '../../packet/address.ts'
import { networkOf6, parseCidr6 } from '../../packet/address6.ts'
import { writeU32 } from '../../packet/bytes.ts'
import {
  type ContainerLinks,
  type ContainerRoute,
  type Link,
  LinkError,
  type NamespaceFile,
  type VethRequest,
} from '../link.ts'
import { ip6Bytes } from './ip6-bytes.ts'
import {
  destinationOf,
  dumpRoutes,
  protocolStatic,
  routeAttributes,
  routeHeader,
  routeMessages,
  routeScopes,
  routeTypes,
  rta,
  tableMain,
} from './kernel-route.ts'
import {
  findAttribute,
  flag,
  NetlinkError,
  NetlinkSocket,
  PayloadWriter,
  payloadU32,
} from './netlink.ts'
import { describeEnd, linkHeader, openLinks, routeProtocol } from './rtnetlink.ts'
import { setNamespace } from './syscall.ts'

const newLink = 16
const ifla = { info: 18, namespaceFd: 28 } as const
const infoKind = 1
const infoData = 2
const vethInfoPeer = 1 // linux/veth.h
const ifUp = 1 // linux/if.h
const rtax = { mtu: 2, advmss: 8 } as const
const onLink = 4 // RTNH_F_ONLINK, linux/rtnetlink.h
const cloneNewNet = 0x4000_0000 // linux/sched.h

/** Opens the namespace that a file refers to. @throws LinkError `ENOENT` or `EINVAL` */
export function openContainer(file: NamespaceFile): ContainerLinks {
  const fd = openNamespace(file)
  try {
    return inNamespace(fd, () => new NamespaceLinks(fd))
  } catch (error) {
    closeSync(fd)
    throw error
  }
}

/** Prefers the other process's descriptor, because the path may resolve to a different file here. */
function openNamespace(file: NamespaceFile): number {
  const { path } = file
  const names = 'fd' in file ? [`/proc/${file.pid}/fd/${file.fd}`, path] : [path]
  const isIt = ({ dev, ino }: Stats) =>
    !('fd' in file) || (dev === file.device && ino === file.inode)
  for (const name of names) {
    const stats = statSync(name, { throwIfNoEntry: false })
    // A namespace is a regular file of nsfs. Opening a pipe would block.
    if (stats?.isFile() !== true || !isIt(stats)) continue
    const opened = openSync(name, 'r')
    if (isIt(fstatSync(opened))) return opened
    closeSync(opened)
  }
  throw new LinkError('ENOENT', `network namespace ${path} does not exist`)
}

/** Runs synchronous work with the thread in another network namespace. */
function inNamespace<T>(fd: number, work: () => T): T {
  const own = openSync('/proc/thread-self/ns/net', 'r')
  try {
    const result = setNamespace(fd, cloneNewNet)
    if (result < 0) throw new LinkError('EINVAL', 'the file is not a network namespace')
    try {
      return work()
    } finally {
      // Staying in a container's namespace would make the agent mistake its links for the host's.
      if (setNamespace(own, cloneNewNet) < 0) process.abort()
    }
  } finally {
    closeSync(own)
  }
}

class NamespaceLinks implements ContainerLinks {
  readonly #fd: number
  readonly #links = openLinks()
  readonly #socket = new NetlinkSocket(routeProtocol)

  /** Called with the thread in the namespace. */
  constructor(fd: number) {
    this.#fd = fd
  }

  find(name: string): Link | undefined {
    return this.#links.find(name)
  }

  createVeth({ name, peerName, mac, peerMac, mtu }: VethRequest): void {
    const payload = new PayloadWriter().bytes(linkHeader(0, ifUp, ifUp))
    describeEnd(payload, name, mac, mtu).nest(ifla.info, (info) =>
      info.attribute(infoKind, Buffer.from('veth')).nest(infoData, (data) =>
        data.nest(vethInfoPeer, (peer) => {
          describeEnd(peer.bytes(linkHeader(0)), peerName, peerMac, mtu)
          peer.attributeU32(ifla.namespaceFd, this.#fd)
        }),
      ),
    )
    const host = new NetlinkSocket(routeProtocol)
    try {
      const flags = flag.create | flag.exclusive
      guard(() => host.change(`create veth ${name}`, newLink, flags, payload.finish()))
    } finally {
      host.close()
    }
  }

  setMac(name: string, mac: string): void {
    const request = describeEnd(new PayloadWriter().bytes(linkHeader(0)), name, mac).finish()
    guard(() => this.#socket.change(`set the MAC address of ${name}`, newLink, 0, request))
  }

  setUp(name: string): void {
    this.#links.setUp(name)
  }

  addAddress(name: string, cidr: string): void {
    if (cidr.includes(':')) this.#write(`ipv6/conf/${name}/disable_ipv6`, '0')
    this.#links.addAddress(name, cidr)
  }

  addresses(name: string): readonly string[] {
    return [...this.#links.addresses(), ...this.#links.addresses6()]
      .filter((entry) => entry.interface === name)
      .map(({ cidr }) => cidr)
  }

  addRoute(name: string, route: ContainerRoute): boolean {
    const { index } = this.#require(name)
    const isDirect = route.gw === undefined || this.#isOnLink(name, route.gw)
    const payload = encodeRoute(route, index, isDirect ? 0 : onLink)
    const flags = flag.create | flag.exclusive
    try {
      guard(() =>
        this.#socket.change(`add route to ${route.dst}`, routeMessages.newRoute, flags, payload),
      )
      return true
    } catch (error) {
      if (error instanceof LinkError && error.code === 'EEXIST') return false
      throw error
    }
  }

  routes(name: string): readonly string[] {
    const { index } = this.#require(name)
    const ipv4 = this.#links.routes().filter((route) => route.interface === name)
    const isOut = (payload: Uint8Array) =>
      payloadU32(findAttribute(routeAttributes(payload), rta.outInterface)) === index
    const ipv6 = guard(() => dumpRoutes(this.#socket, 6))
      .filter(isOut)
      .map(destinationOf)
    return [...ipv4.map(({ dst }) => dst), ...ipv6]
  }

  close(): void {
    this.#links.close()
    this.#socket.close()
    closeSync(this.#fd)
  }

  #require(name: string): Link {
    const link = this.find(name)
    if (link !== undefined) return link
    throw new LinkError('ENODEV', `no interface ${name} in the network namespace`)
  }

  /** Returns whether an address is in one of the interface's subnets. */
  #isOnLink(name: string, address: string): boolean {
    const bits = address.includes(':') ? 128 : 32
    const value = addressValue(address)
    return this.addresses(name).some((cidr) => {
      const length = Number(cidr.split('/')[1])
      if (cidr.includes(':') !== (bits === 128)) return false
      const shift = BigInt(bits - length)
      return addressValue(cidr.split('/')[0] ?? '') >> shift === value >> shift
    })
  }

  #write(setting: string, value: string): void {
    inNamespace(this.#fd, () => {
      try {
        writeFileSync(`/proc/sys/net/${setting}`, value)
      } catch {
        // A kernel without IPv6 rejects the address itself, with a more specific error.
      }
    })
  }
}

function addressValue(text: string): bigint {
  return text.includes(':') ? (parseIpv6(text) ?? 0n) : BigInt(parseIp(text) ?? 0)
}

/** struct rtmsg and its attributes. */
function encodeRoute(route: ContainerRoute, index: number, flags: number): Uint8Array {
  const { gw, mtu, advmss, priority, table = tableMain } = route
  const ipv6 = parseCidr6(route.dst)
  const ipv4 = parseCidr(route.dst)
  const prefixLength = ipv6?.prefixLength ?? ipv4?.prefixLength
  if (prefixLength === undefined)
    throw new LinkError('EINVAL', `${route.dst} is not a valid network`)
  const scope =
    route.scope ??
    (gw === undefined && ipv6 === undefined ? routeScopes.link : routeScopes.universe)
  const routeClass = {
    table: table < 256 ? table : 0,
    protocol: protocolStatic,
    scope,
    type: routeTypes.unicast,
  }
  const payload = routeHeader(ipv6 === undefined ? 4 : 6, prefixLength, routeClass, flags)
  payload.attribute(
    rta.dst,
    ipv6 === undefined ? bytesOf(ipv4 === undefined ? 0 : networkOf(ipv4)) : bytes6Of(ipv6),
  )
  if (gw !== undefined) payload.attribute(rta.gateway, gatewayBytes(gw))
  payload.attributeU32(rta.outInterface, index).attributeU32(rta.table, table)
  if (priority !== undefined) payload.attributeU32(rta.priority, priority)
  if (mtu === undefined && advmss === undefined) return payload.finish()
  return payload
    .nest(rta.metrics, (metrics) => {
      if (mtu !== undefined) metrics.attributeU32(rtax.mtu, mtu)
      if (advmss !== undefined) metrics.attributeU32(rtax.advmss, advmss)
    })
    .finish()
}

function bytes6Of(cidr: { readonly address: bigint; readonly prefixLength: number }): Uint8Array {
  return ip6Bytes(networkOf6(cidr))
}

function gatewayBytes(text: string): Uint8Array {
  const ipv6 = text.includes(':') ? parseIpv6(text) : undefined
  if (ipv6 !== undefined) return ip6Bytes(ipv6)
  const ipv4 = parseIp(text)
  if (ipv4 === undefined) throw new LinkError('EINVAL', `${text} is not a valid address`)
  return bytesOf(ipv4)
}

function bytesOf(address: number): Uint8Array {
  const bytes = new Uint8Array(4)
  writeU32(bytes, 0, address)
  return bytes
}

/** Converts a netlink error to a LinkError. */
function guard<T>(run: () => T): T {
  try {
    return run()
  } catch (error) {
    if (!(error instanceof NetlinkError)) throw error
    throw new LinkError(error.code, error.message, { cause: error })
  }
}
