/**
 * The connection slots of the TLS listener. A client without a token must not be able to occupy them, and a
 * client whose token is revoked must lose its requests.
 */
import type { IncomingMessage, ServerResponse } from 'node:http'
import type { Socket } from 'node:net'

export const limits = {
  /** Connections that have not presented a token yet. A further one evicts one of the busiest source. */
  anonymous: 512,
} as const

export class ConnectionSlots {
  /** By source address, then by source port; the oldest first. */
  readonly #anonymous = new Map<string, Map<number, Socket>>()
  #count = 0
  /** Requests that have passed the token check and are still being answered. */
  readonly #requests = new Set<IncomingMessage>()

  /** Takes a new TCP connection, before its TLS handshake. */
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

  /** Notes a request with a valid token. Its connection is not evicted any more. */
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
    const [address, sockets] = [...this.#anonymous].reduce((busiest, one) =>
      one[1].size > busiest[1].size ? one : busiest,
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
