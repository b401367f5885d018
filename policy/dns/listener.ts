/** The sockets of one container. No other container shares them, so its floods and its limits affect only itself. */
import { createSocket, type Socket as Datagrams } from 'node:dgram'
import { createServer, type Server, type Socket } from 'node:net'
import { errorMessage } from '../../text/error.ts'
import { framed, limits as messageLimits } from './message.ts'

/** The limits of one container's traffic. */
export const limits = {
  /** Queries and TCP connections per second. Further ones are dropped. */
  rate: 1_000,
  /** At this rate, the sockets are closed for the rest of the second, so that the kernel does the dropping. */
  floodRate: 2_000,
  connections: 32,
  /** The time within which a connection must complete its next query. */
  idleMs: 10_000,
  /** The answers that a connection may leave unread. */
  unsentBytes: 256 * 1024,
} as const

/** The dependencies of a listener. */
export interface ListenerDependencies {
  /** The local addresses, of either family. */
  readonly addresses: readonly string[]
  /** Returns the descriptor of a bound socket. */
  bind(protocol: 'udp' | 'tcp', address: string): number
  respond(message: Buffer, transport: 'udp' | 'tcp'): Promise<Buffer | undefined>
  /** Reports that the sockets cannot be used any more. */
  failed(error: unknown): void
  /** Reports the failure of one query or connection. */
  warn(reason: string): void
}

/** Receives the queries of one container over UDP and TCP. */
export class Listener {
  readonly #dependencies: ListenerDependencies
  readonly #datagrams = new Map<string, Datagrams>()
  readonly #servers: Server[] = []
  readonly #connections = new Set<Socket>()
  #secondEndMs = 0
  #count = 0
  #reopening: NodeJS.Timeout | undefined

  /** The sockets receive as soon as this returns. @throws SystemCallError */
  constructor(dependencies: ListenerDependencies) {
    this.#dependencies = dependencies
    this.#open()
  }

  close(): void {
    clearTimeout(this.#reopening)
    for (const socket of this.#datagrams.values()) socket.close()
    this.#datagrams.clear()
    for (const server of this.#servers.splice(0)) server.close()
    for (const connection of this.#connections) connection.destroy()
  }

  #open(): void {
    try {
      for (const address of this.#dependencies.addresses) {
        this.#openUdp(address)
        const server = createServer({ allowHalfOpen: true, noDelay: true }, (one) =>
          this.#accept(one),
        )
        server.on('error', (error) => this.#dependencies.warn(error.message))
        this.#servers.push(server)
        server.listen({ fd: this.#dependencies.bind('tcp', address), backlog: limits.connections })
      }
    } catch (error) {
      this.close()
      throw error
    }
  }

  #openUdp(address: string): void {
    const family = address.includes(':') ? 6 : 4
    const socket = createSocket({
      type: `udp${family}`,
      lookup: (text, _, found) => found(null, text, family),
    })
    this.#datagrams.set(address, socket)
    socket.on('error', (error) => this.#dependencies.warn(error.message))
    socket.on('message', (message, from) => {
      if (!this.#admit() || from.port === 0) return
      void this.#respond(message, 'udp').then((response) => {
        if (response) this.#datagrams.get(address)?.send(response, from.port, from.address)
      })
    })
    socket.bind({ fd: this.#dependencies.bind('udp', address) })
  }

  #respond(message: Buffer, transport: 'udp' | 'tcp'): Promise<Buffer | undefined> {
    return this.#dependencies.respond(message, transport).catch((error: unknown) => {
      this.#dependencies.warn(errorMessage(error))
      return undefined
    })
  }

  #accept(socket: Socket): void {
    socket.on('error', () => socket.destroy())
    if (!this.#admit() || this.#connections.size >= limits.connections) {
      socket.destroy()
      return
    }
    this.#connections.add(socket)
    const idle = setTimeout(() => socket.destroy(), limits.idleMs)
    let received: Buffer = Buffer.alloc(0)
    let unanswered = 0
    const endIfDone = () => socket.readableEnded && unanswered === 0 && socket.end()
    const take = async (message: Buffer) => {
      idle.refresh()
      unanswered++
      const response = await this.#respond(message, 'tcp')
      unanswered--
      if (response === undefined || socket.writableLength > limits.unsentBytes) socket.destroy()
      else if (socket.writable) socket.write(framed(response))
      endIfDone()
    }
    socket.on('data', (part) => {
      received = Buffer.concat([received, part])
      // A part without a whole query counts too, or a client could send byte by byte at any rate.
      if (!hasMessage(received) && !this.#admit()) socket.destroy()
      while (received.length >= 2 && !socket.destroyed) {
        const end = 2 + received.readUInt16BE(0)
        if (end > 2 + messageLimits.udpSize) socket.destroy()
        else if (received.length < end) return
        else if (this.#admit()) void take(received.subarray(2, end))
        else socket.destroy()
        received = received.subarray(end)
      }
    })
    socket.on('end', endIfDone)
    socket.on('close', () => {
      clearTimeout(idle)
      this.#connections.delete(socket)
    })
  }

  /** Counts a query or a connection, and returns whether it is within the rate. */
  #admit(): boolean {
    const nowMs = performance.now()
    if (nowMs >= this.#secondEndMs) {
      this.#secondEndMs = nowMs + 1000
      this.#count = 0
    }
    if (++this.#count === limits.floodRate) {
      this.close()
      this.#reopening = setTimeout(() => this.#reopen(), this.#secondEndMs - nowMs + 1)
    }
    if (this.#count === limits.rate + 1)
      this.#dependencies.warn(`its queries beyond ${limits.rate} per second are dropped`)
    return this.#count <= limits.rate
  }

  #reopen(): void {
    this.#secondEndMs = 0
    try {
      this.#open()
    } catch (error) {
      this.#dependencies.failed(error)
    }
  }
}

function hasMessage(received: Buffer): boolean {
  return received.length >= 2 && received.length >= 2 + received.readUInt16BE(0)
}
