/**
 * The sockets of a DNS server. The proxy has separate ones for each container, so that its floods and its limits affect
 * only itself. The clients of the forwarder share theirs, and each has its own quota.
 */
import { createSocket, type Socket as Datagrams } from 'node:dgram'
import { createServer, type Server, type Socket } from 'node:net'
import { realClock } from '../../runtime/clock.ts'
import { poll } from '../../runtime/wait.ts'
import { errorMessage } from '../../values/error.ts'
import { framed, limits as messageLimits } from './message.ts'

/** The limits of one container's traffic. */
export const limits = {
  /** Queries and TCP connections per second. Further ones are dropped. */
  rate: 1_000,
  /** The answers from the cache that count as one query. */
  cachedPerQuery: 5,
  /** At this rate, the sockets are closed for the rest of the second, so that the kernel does the dropping. */
  floodRate: 2_000,
  connections: 32,
  /** The connections of all clients that share the sockets. */
  sharedConnections: 1_024,
  /** The time within which a connection must complete its next query. */
  idleMs: 10_000,
  /** The answers that a connection may leave unread. */
  unsentBytes: 256 * 1024,
  /** The time for which a stopping agent waits for the answers to the queries that it has received. */
  finishMs: 500,
} as const

/** The part of its limits that one client has used. */
export class Quota {
  connections = 0
  readonly #warn: (reason: string) => void
  readonly #onFlood: ((leftMs: number) => void) | undefined
  readonly #now: () => number
  #secondEndMs = 0
  #count = 0
  #cached = 0
  #state: 'within' | 'dropping' | 'flooding' = 'within'

  /** `onFlood` receives the rest of the second in which the client has reached the flood rate. */
  constructor(
    warn: (reason: string) => void,
    onFlood?: (leftMs: number) => void,
    now = () => performance.now(),
  ) {
    this.#warn = warn
    this.#onFlood = onFlood
    this.#now = now
  }

  /** Counts a query or a connection, and returns whether it is within the rate. */
  admit(): boolean {
    const nowMs = this.#now()
    if (nowMs >= this.#secondEndMs) {
      this.#secondEndMs = nowMs + 1000
      this.#count = 0
      this.#cached = 0
      this.#state = 'within'
    }
    const used = ++this.#count + this.#cached / limits.cachedPerQuery
    if (used > limits.rate && this.#state === 'within') {
      this.#state = 'dropping'
      this.#warn(`its queries beyond ${limits.rate} per second are dropped`)
    }
    if (used >= limits.floodRate && this.#state === 'dropping') {
      this.#state = 'flooding'
      this.#onFlood?.(this.#secondEndMs - nowMs)
    }
    return used <= limits.rate
  }

  /** Records that the cache has answered an admitted query. */
  noteCached(): void {
    this.#count--
    this.#cached++
  }

  hasFreeConnection(): boolean {
    if (this.connections < limits.connections) return true
    this.#warn(`its TCP connections beyond ${limits.connections} are closed`)
    return false
  }

  /** Starts a new second. */
  renew(): void {
    this.#secondEndMs = 0
  }
}

/** The dependencies of a listener. */
export interface ListenerDependencies {
  /** The local addresses, of either family. */
  readonly addresses: readonly string[]
  /** Returns the descriptor of a bound socket. */
  bind(protocol: 'udp' | 'tcp', address: string): number
  /** Calls `onCached` if the answer comes from a cache. */
  respond(
    message: Buffer,
    transport: 'udp' | 'tcp',
    source: string,
    onCached: () => void,
  ): Promise<Buffer | undefined>
  /** Set if several clients share the sockets. A source without a quota is ignored. */
  readonly quotaOf?: (source: string) => Quota | undefined
  /** Reports that the sockets cannot be used any more. */
  failed(error: unknown): void
  /** Reports the failure of one query or connection. */
  warn(reason: string): void
  /** Replaces `warn` for a limit of the only client. */
  limited?(reason: string): void
}

/** Receives queries over UDP and TCP. */
export class Listener {
  readonly #dependencies: ListenerDependencies
  readonly #datagrams = new Map<string, Datagrams>()
  readonly #servers: Server[] = []
  readonly #connections = new Set<Socket>()
  readonly #quotaOf: (source: string) => Quota | undefined
  #reopening: NodeJS.Timeout | undefined
  #unanswered = 0
  #isFinishing = false

  /** The sockets receive as soon as this returns. @throws SystemCallError */
  constructor(dependencies: ListenerDependencies) {
    const own: Quota = new Quota(
      (reason) => (dependencies.limited ?? dependencies.warn)(reason),
      (leftMs) => {
        this.close()
        this.#reopening = setTimeout(() => this.#reopen(own), leftMs + 1)
      },
    )
    this.#dependencies = dependencies
    this.#quotaOf = dependencies.quotaOf ?? (() => own)
    this.#open()
  }

  /**
   * Answers the received queries, and closes the connections. Further datagrams are ignored, so their clients repeat
   * them to the next agent.
   */
  async finish(): Promise<void> {
    this.#isFinishing = true
    const isDone = () =>
      this.#unanswered === 0 && [...this.#connections].every(({ bytesRead }) => bytesRead > 0)
    await poll({ clock: realClock }, { everyMs: 2, withinMs: limits.finishMs }, isDone)
    for (const connection of this.#connections) connection.destroy()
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
        const server = createServer({ allowHalfOpen: true, noDelay: true }, (socket) =>
          this.#accept(socket),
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
      if (this.#isFinishing || !this.#quotaOf(from.address)?.admit() || from.port === 0) return
      void this.#respond(message, 'udp', from.address).then((response) => {
        if (response) this.#datagrams.get(address)?.send(response, from.port, from.address)
      })
    })
    socket.bind({ fd: this.#dependencies.bind('udp', address) })
  }

  #respond(message: Buffer, transport: 'udp' | 'tcp', source: string): Promise<Buffer | undefined> {
    const onCached = () => this.#quotaOf(source)?.noteCached()
    this.#unanswered++
    return this.#dependencies
      .respond(message, transport, source, onCached)
      .catch((error: unknown) => {
        this.#dependencies.warn(errorMessage(error))
        return undefined
      })
      .finally(() => this.#unanswered--)
  }

  #accept(socket: Socket): void {
    socket.on('error', () => socket.destroy())
    const { remoteAddress: source = '' } = socket
    const quota = this.#quotaOf(source)
    const isFull = this.#connections.size >= limits.sharedConnections
    if (isFull) this.#dependencies.warn(`${limits.sharedConnections} TCP connections are open`)
    if (!quota?.admit() || !quota.hasFreeConnection() || isFull) {
      socket.destroy()
      return
    }
    quota.connections++
    this.#connections.add(socket)
    const idle = setTimeout(() => socket.destroy(), limits.idleMs)
    let received: Buffer = Buffer.alloc(0)
    let unanswered = 0
    const endIfDone = () => socket.readableEnded && unanswered === 0 && socket.end()
    const take = async (message: Buffer) => {
      idle.refresh()
      unanswered++
      const response = await this.#respond(message, 'tcp', source)
      unanswered--
      if (response === undefined || socket.writableLength > limits.unsentBytes) socket.destroy()
      else if (socket.writable) socket.write(framed(response))
      endIfDone()
    }
    socket.on('data', (part) => {
      received = Buffer.concat([received, part])
      // A part without a whole query counts too, or a client could send byte by byte at any rate.
      if (!hasMessage(received) && !quota.admit()) socket.destroy()
      while (received.length >= 2 && !socket.destroyed) {
        const end = 2 + received.readUInt16BE(0)
        if (end > 2 + messageLimits.udpSize) socket.destroy()
        else if (received.length < end) return
        else if (quota.admit()) void take(received.subarray(2, end))
        else socket.destroy()
        received = received.subarray(end)
      }
    })
    socket.on('end', endIfDone)
    socket.on('close', () => {
      clearTimeout(idle)
      quota.connections--
      this.#connections.delete(socket)
    })
  }

  #reopen(quota: Quota): void {
    quota.renew()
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
