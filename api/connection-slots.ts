/**
 * The connection slots of the TLS listener. A client without a token must not be able to occupy them, and a
 * client whose token is revoked must lose its requests.
 */
import type { IncomingMessage, ServerResponse } from 'node:http'
import type { Socket } from 'node:net'

/** The limit on unauthenticated connections. */
export const limits = {
  /** The number of connections without a token. Beyond it, the busiest source loses its oldest connection. */
  anonymous: 512,
} as const

/** Tracks the unauthenticated connections and the authenticated requests. */
export class ConnectionSlots {
  /** The sockets by source address and source port, oldest first. */
  readonly #anonymous = new Map<string, Map<number, Socket>>()
  #count = 0
  /** The requests that have passed the token check and are still in progress. */
  readonly #requests = new Set<IncomingMessage>()

  /** Registers a new TCP connection before its TLS handshake. */
  accept(socket: Socket): void {
    const { remoteAddress: address = '', remotePort: port = 0 } = socket
    this.#release(address, port)
    this.#anonymous.set(address, (this.#anonymous.get(address) ?? new Map()).set(port, socket))
    this.#count++
    socket.once('close', () => {
      if (this.#anonymous.get(address)?.get(port) === socket) this.#release(address, port)
    })
    if (this.#count > limits.anonymous) this.#evict()
  }

  /** Registers a request with a valid token, which protects its connection from eviction. */
  authenticate(request: IncomingMessage, response: ServerResponse): void {
    // The request has the TLS socket, which only its address and port relate to the TCP socket.
    this.#release(request.socket.remoteAddress ?? '', request.socket.remotePort ?? 0)
    this.#requests.add(request)
    response.once('close', () => this.#requests.delete(request))
  }

  /** Closes the connections of requests that are no longer permitted, such as watch streams. */
  revoke(isPermitted: (request: IncomingMessage) => boolean): void {
    for (const request of this.#requests) if (!isPermitted(request)) request.socket.destroy()
  }

  #evict(): void {
    const [address, sockets] = [...this.#anonymous].reduce((busiest, client) =>
      client[1].size > busiest[1].size ? client : busiest,
    )
    const [oldest] = sockets
    if (oldest === undefined) return
    this.#release(address, oldest[0])
    oldest[1].destroy()
  }

  #release(address: string, port: number): void {
    const sockets = this.#anonymous.get(address)
    if (sockets?.delete(port) !== true) return
    this.#count--
    if (sockets.size === 0) this.#anonymous.delete(address)
  }
}
