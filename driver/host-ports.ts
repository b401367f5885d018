/**
 * Reservation of published host ports with sockets.
 *
 * Packets for a published port are redirected before they reach a socket. Without the reservation, Docker's
 * built-in drivers or another program could bind the port and would then receive no traffic.
 *
 * The kernel cannot redirect connections to [::1], so these sockets accept and proxy them.
 */
import { createSocket } from 'node:dgram'
import { readFileSync } from 'node:fs'
import { connect, createServer, type Socket } from 'node:net'
import { pipeline } from 'node:stream'
import createDebug from 'debug'
import type { Publication } from '../topology/model.ts'
import { everyAddress, everyIpv6, loopback6, reachOf } from '../topology/published.ts'

const log = createDebug('midonet:driver')

/** Limits on the sockets that reserve ports. */
export const limits = {
  /** The fraction of the agent's file descriptor limit that reservations may use. */
  share: 0.25,
  /** The maximum number of concurrent connections to a port on [::1]. */
  connectionsMax: 256,
} as const

/** Resolves the address and port through which the host reaches a published TCP port. */
export type WayTo = (
  hostPort: number,
) => Promise<{ readonly host: string; readonly port: number } | undefined>

/** A socket address. `address` may be the wildcard address of its family. */
interface Place {
  readonly protocol: 'tcp' | 'udp'
  readonly address: string
  readonly port: number
}

interface Held {
  close(): void
}

/** The set of reserved host ports. */
export class HostPorts {
  readonly #wayTo: WayTo
  readonly #held = new Map<string, Held>()
  readonly #max = Math.floor(openFilesMax() * limits.share)

  constructor(wayTo: WayTo = async () => undefined) {
    this.#wayTo = wayTo
  }

  get size(): number {
    return this.#held.size
  }

  /** Reserves the ports of a mapping. On failure, reserves nothing and returns the reason in Docker's wording. */
  async take(publication: Publication): Promise<string | undefined> {
    const taken: string[] = []
    for (const place of placesOf(publication)) {
      const key = keyOf(place)
      if (this.#held.has(key)) continue
      const held = await hold(place, this.#wayTo)
      if (typeof held === 'string') {
        // A host without IPv6 has no IPv6 ports to reserve.
        if (place.address === everyIpv6 && held !== reasons.EADDRINUSE) continue
        for (const one of taken) this.#release(one)
        const { protocol, address, port } = place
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
  keep(published: readonly Publication[]): void {
    const needed = new Set(published.flatMap((one) => placesOf(one).map(keyOf)))
    for (const key of this.#held.keys()) if (!needed.has(key)) this.#release(key)
  }

  close(): void {
    for (const key of this.#held.keys()) this.#release(key)
  }

  #release(key: string): void {
    this.#held.get(key)?.close()
    this.#held.delete(key)
  }
}

function keyOf({ protocol, address, port }: Place): string {
  return `${protocol} ${address} ${port}`
}

/** Returns the socket addresses to reserve for a mapping. Node has no SCTP sockets. */
function placesOf(publication: Publication): readonly Place[] {
  const { protocol, hostAddress, hostPort: port } = publication
  if (protocol === 'sctp') return []
  const { ipv4, ipv6, address } = reachOf(hostAddress)
  if (address !== undefined) return [{ protocol, address, port }]
  // UDP to [::1] is not proxied. Without a socket, its sender gets an immediate error.
  const isSix = ipv6 && (hostAddress === everyIpv6 || protocol === 'tcp')
  return [
    ...(ipv4 ? [{ protocol, address: everyAddress, port }] : []),
    ...(isSix ? [{ protocol, address: everyIpv6, port }] : []),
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
function hold({ protocol, address, port }: Place, wayTo: WayTo): Promise<Held | string> {
  const ipv6Only = address.includes(':')
  return new Promise((resolve) => {
    const refuse = (error: Error) => resolve(reasonOf(error))
    if (protocol === 'udp') {
      const socket = createSocket({ type: ipv6Only ? 'udp6' : 'udp4', ipv6Only })
      socket.once('error', refuse)
      socket.bind({ address, port, exclusive: true }, () => {
        socket.unref()
        resolve(socket)
      })
      return
    }
    const server = createServer({ allowHalfOpen: true }, (client) => {
      proxy(client, () => wayTo(port)).catch((error) => log('port %d: %s', port, error))
    })
    server.maxConnections = limits.connectionsMax
    server.once('error', refuse)
    server.listen({ host: address, port, ipv6Only, exclusive: true }, () => {
      server.unref()
      resolve(server)
    })
  })
}

/** Proxies a connection to [::1]. Any other connection arrives only while its port is not published. */
async function proxy(client: Socket, find: () => ReturnType<WayTo>): Promise<void> {
  client.on('error', () => undefined)
  const way = client.remoteAddress === loopback6 ? await find() : undefined
  if (way === undefined || client.destroyed) {
    client.resetAndDestroy()
    return
  }
  const container = connect({ ...way, allowHalfOpen: true })
  container.once('error', () => client.resetAndDestroy())
  const done = () => undefined
  pipeline(client, container, done)
  pipeline(container, client, done)
}

/** Returns the soft limit on open files, which Node has raised to the hard limit. */
function openFilesMax(): number {
  try {
    const line = /^Max open files\s+(\d+|unlimited)/m.exec(
      readFileSync('/proc/self/limits', 'utf8'),
    )
    const count = Number(line?.[1])
    return Number.isNaN(count) ? 65_536 : count
  } catch {
    return 1024
  }
}
