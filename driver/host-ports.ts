/**
 * Reservation of published host ports with sockets.
 *
 * Packets for a published port are redirected before they reach a socket. Without the reservation, Docker's
 * built-in drivers or another program could bind the port and would then receive no traffic.
 *
 * The kernel cannot redirect connections to [::1], or IPv6 connections to a container without IPv6, so these sockets
 * accept them for the proxy (port-proxy/).
 */

import { createSocket } from 'node:dgram'
import { createServer, type Socket } from 'node:net'
import type { PortMapping } from '../topology/model.ts'
import { everyAddress, everyIpv6, scopeOf } from '../topology/published.ts'
import { socketOptions } from './port-proxy/relay.ts'

/** A socket address. `address` may be the wildcard address of its family. */
interface SocketAddress {
  readonly protocol: 'tcp' | 'udp'
  readonly address: string
  readonly port: number
}

interface Reservation {
  close(): void
}

/** The set of reserved host ports. */
export class HostPorts {
  readonly #accept: (client: Socket) => void
  readonly #held = new Map<string, Reservation>()
  readonly #deferred = new Map<string, readonly PortMapping[]>()
  readonly #max: number

  /** Holds up to `max` sockets. `accept` receives their clients, paused. */
  constructor(max: number, accept: (client: Socket) => void) {
    this.#max = max
    this.#accept = accept
  }

  get size(): number {
    return this.#held.size
  }

  /** By endpoint, the mappings that get the IPv6 wildcard once their container runs (reconcile/deferred-ipv6.ts). */
  get deferred(): ReadonlyMap<string, readonly PortMapping[]> {
    return this.#deferred
  }

  /** Replaces the deferred mappings of an endpoint. */
  deferIpv6(endpoint: string, mappings: readonly PortMapping[]): void {
    if (mappings.length === 0) this.#deferred.delete(endpoint)
    else this.#deferred.set(endpoint, mappings)
  }

  /** Reserves the ports of a mapping. On failure, reserves nothing and returns the reason in Docker's wording. */
  async reserve(mapping: PortMapping): Promise<string | undefined> {
    const taken: string[] = []
    for (const socketAddress of socketAddressesOf(mapping)) {
      const key = keyOf(socketAddress)
      if (this.#held.has(key)) continue
      const held = await bindSocket(socketAddress, this.#accept)
      if (typeof held === 'string') {
        // A host without IPv6 has no IPv6 ports to reserve.
        if (socketAddress.address === everyIpv6 && held !== reasons.EADDRINUSE) continue
        for (const key of taken) this.#release(key)
        const { protocol, address, port } = socketAddress
        const where = address.includes(':') ? `6 [${address}]` : `4 ${address}`
        return `listen ${protocol}${where}:${port}: bind: ${held}`
      }
      if (this.#held.size >= this.#max) held.close()
      else {
        this.#held.set(key, held)
        taken.push(key)
      }
    }
    return undefined
  }

  /** Releases every port that the given mappings do not need. */
  retainOnly(published: readonly PortMapping[]): void {
    const needed = new Set(
      published.flatMap((publication) => socketAddressesOf(publication).map(keyOf)),
    )
    for (const key of this.#held.keys()) if (!needed.has(key)) this.#release(key)
  }

  /** Releases the ports of one mapping. */
  release(mapping: PortMapping): void {
    for (const socketAddress of socketAddressesOf(mapping)) this.#release(keyOf(socketAddress))
  }

  close(): void {
    for (const key of this.#held.keys()) this.#release(key)
  }

  #release(key: string): void {
    this.#held.get(key)?.close()
    this.#held.delete(key)
  }
}

function keyOf({ protocol, address, port }: SocketAddress): string {
  return `${protocol} ${address} ${port}`
}

/** Returns the socket addresses to reserve for a mapping. Node has no SCTP sockets. */
function socketAddressesOf(mapping: PortMapping): readonly SocketAddress[] {
  const { protocol, hostAddress, hostPort: port } = mapping
  if (protocol === 'sctp') return []
  const { ipv4, ipv6, address } = scopeOf(hostAddress)
  if (address !== undefined) return [{ protocol, address, port }]
  // UDP is not proxied. Without a socket, its sender gets an immediate error.
  const needsIpv6 = ipv6 && (hostAddress === everyIpv6 || protocol === 'tcp')
  return [
    ...(ipv4 ? [{ protocol, address: everyAddress, port }] : []),
    ...(needsIpv6 ? [{ protocol, address: everyIpv6, port }] : []),
  ]
}

const reasons = {
  EADDRINUSE: 'address already in use',
  EADDRNOTAVAIL: 'cannot assign requested address',
  EACCES: 'permission denied',
} as const

function reasonOf(error: Error): string {
  const code = 'code' in error ? String(error.code) : ''
  return Object.entries(reasons).find(([name]) => name === code)?.[1] ?? (code || error.message)
}

/** Binds a port. Returns the socket, or the reason for the failure. */
function bindSocket(
  { protocol, address, port }: SocketAddress,
  accept: (client: Socket) => void,
): Promise<Reservation | string> {
  const ipv6Only = address.includes(':')
  return new Promise((resolve) => {
    const fail = (error: Error) => resolve(reasonOf(error))
    if (protocol === 'udp') {
      const socket = createSocket({ type: ipv6Only ? 'udp6' : 'udp4', ipv6Only })
      socket.once('error', fail)
      socket.bind({ address, port, exclusive: true }, () => {
        socket.unref()
        resolve(socket)
      })
      return
    }
    const server = createServer({ ...socketOptions, pauseOnConnect: true }, accept)
    server.once('error', fail)
    server.listen({ host: address, port, ipv6Only, exclusive: true }, () => {
      server.unref()
      resolve(server)
    })
  })
}
