/**
 * An anonymous network namespace for the sockets of one of the agent's proxies. It disappears with the agent, and
 * contains nothing else, so workloads cannot use it to reach the host or its other services.
 */
import { parseIp, parseIpv6 } from '../../packet/address.ts'
import type { ContainerLinks, Links } from '../link.ts'
import { openContainer } from './container-link.ts'
import { ip6Bytes } from './ip6-bytes.ts'
import { inNamespace, inNewNamespace, openOwnNamespace } from './namespace.ts'
import { NetlinkSocket } from './netlink.ts'
import { innerName, parkLink, type ResumedLink, takeResumedLink } from './parked-link.ts'
import { linkHeader, message, openLinks, routeProtocol } from './rtnetlink.ts'
import { bind, check, close, connect, setSocketOption, socket } from './syscall.ts'

const families = { inet: 2, inet6: 10 } as const
const socketTypes = { tcp: 1, udp: 2 } as const
/** SOCK_CLOEXEC. A child process would otherwise keep the namespace alive. */
const closeOnExec = 0x80000
const nonBlocking = 0x800
const inProgress = -115
const socketLevel = 1
const reuseAddress = 2
const tcpLevel = 6
const maxSegment = 2
const noArp = 0x80 // IFF_NOARP, linux/if.h

export { innerName }

type HostLinks = Pick<Links, 'find' | 'remove' | 'setUp'>

/** The veth pair that connects a namespace to the datapath. */
export interface ServiceLink {
  /** The name of the host's end. */
  readonly name: string
  /** The MAC address and the IP address of the namespace's end. */
  readonly mac: string
  readonly cidr: string
  /** If absent, the namespace reaches only its subnets, and sends to them without resolving neighbors. */
  readonly gateway?: string
}

/** An address and a port. */
export interface SocketEnd {
  readonly address: string
  readonly port: number
}

/** A namespace with its veth pair. */
export class ServiceNamespace {
  readonly #host: HostLinks
  readonly #name: string
  readonly #fd: number
  #links: ReturnType<typeof openLinks> | undefined
  #resumed: ResumedLink | undefined
  #isParked = false

  /** Continues with the veth pair of a previous agent, or replaces it. @throws LinkError, SystemCallError */
  constructor(host: HostLinks, link: ServiceLink) {
    this.#host = host
    this.#name = link.name
    this.#resumed = takeResumedLink(link.name)
    this.#fd = this.#resumed?.namespace ?? inNewNamespace(openOwnNamespace)
    try {
      const inside = this.enter(() => openContainer({ path: '/proc/thread-self/ns/net' }))
      try {
        this.#connect(inside, link)
      } finally {
        inside.close()
      }
    } catch (error) {
      this.close()
      throw error
    }
  }

  /** The interfaces and addresses of the namespace. */
  get links(): Links {
    this.#links ??= this.enter(openLinks)
    return this.#links
  }

  /** Runs synchronous work in the namespace. @throws SystemCallError */
  enter<T>(work: () => T): T {
    return inNamespace(`/proc/self/fd/${this.#fd}`, work)
  }

  /** Returns the descriptor of a bound socket. Node.js would open it later, in the host's namespace. */
  bind(protocol: keyof typeof socketTypes, address: string, port: number): number {
    const family = address.includes(':') ? families.inet6 : families.inet
    const type = socketTypes[protocol] | closeOnExec | nonBlocking
    const fd = this.enter(() => check('socket', socket(family, type, 0)))
    try {
      if (protocol === 'tcp') setSocketOption(fd, socketLevel, reuseAddress, 1)
      check(`bind ${address}`, bind(fd, socketAddress(family, address, port)))
      return fd
    } catch (error) {
      close(fd)
      throw error
    }
  }

  /** Returns the descriptor of a TCP socket that has begun to connect. @throws SystemCallError */
  connect(from: SocketEnd, to: SocketEnd, mss: number): number {
    const family = to.address.includes(':') ? families.inet6 : families.inet
    const fd = this.bind('tcp', from.address, from.port)
    try {
      setSocketOption(fd, tcpLevel, maxSegment, mss)
      const result = connect(fd, socketAddress(family, to.address, to.port))
      if (result !== inProgress) check(`connect ${to.address}`, result)
      return fd
    } catch (error) {
      close(fd)
      throw error
    }
  }

  /** Delivers the packets that have arrived since the start of the agent. Call it when the sockets are bound. */
  deliverQueued(): void {
    const resumed = this.#resumed
    this.#resumed = undefined
    try {
      resumed?.replay()
    } finally {
      resumed?.close()
    }
  }

  /** Disconnects the namespace, and leaves the veth pair to the next agent. @throws NetlinkError, SystemCallError */
  park(): void {
    if (this.links.find(innerName) === undefined) return
    parkLink(this.#name, `/proc/self/fd/${this.#fd}`)
    this.#isParked = true
  }

  /** Removes the veth pair, unless it is parked. The namespace ends when its last socket is closed. */
  close(): void {
    try {
      if (!this.#isParked) this.#host.remove(this.#name)
    } finally {
      this.#resumed?.close()
      this.#links?.close()
      close(this.#fd)
    }
  }

  #connect(inside: ContainerLinks, { name, mac, cidr, gateway }: ServiceLink): void {
    if (inside.find(innerName) === undefined) {
      this.#host.remove(name)
      inside.createVeth({ name, peerName: innerName, peerMac: mac, mtu: 1500 })
    } else {
      inside.setMac(innerName, mac)
      this.#host.setUp(name)
    }
    if (gateway === undefined) this.enter(() => disableArp(inside.find(innerName)?.index ?? 0))
    inside.addAddress(innerName, cidr)
    inside.setUp(innerName)
    if (gateway !== undefined) inside.addRoute(innerName, { dst: '0.0.0.0/0', gw: gateway })
  }
}

/** Removes the veth pair that a previous agent has left, if no proxy needs it. */
export function discardResumedLink(host: HostLinks, name: string): void {
  const resumed = takeResumedLink(name)
  resumed?.close()
  if (resumed !== undefined) close(resumed.namespace)
  if (host.find(name) !== undefined) host.remove(name)
}

function disableArp(index: number): void {
  const route = new NetlinkSocket(routeProtocol)
  try {
    route.change('disable ARP', message.newLink, 0, linkHeader(index, noArp, noArp))
  } finally {
    route.close()
  }
}

/** struct sockaddr_in of linux/in.h, or struct sockaddr_in6 of linux/in6.h. */
function socketAddress(family: number, address: string, port: number): Uint8Array {
  const bytes = Buffer.alloc(family === families.inet ? 16 : 28)
  bytes.writeUInt16LE(family, 0)
  bytes.writeUInt16BE(port, 2)
  if (family === families.inet) bytes.writeUInt32BE(parseIp(address) ?? 0, 4)
  else bytes.set(ip6Bytes(parseIpv6(address) ?? 0n), 8)
  return bytes
}
