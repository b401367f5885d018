/** The server for the calls of protocol.ts. It authenticates clients and validates their requests. */

import { X509Certificate } from 'node:crypto'
import { once } from 'node:events'
import type { IncomingMessage } from 'node:http'
import { createServer, type Server } from 'node:https'
import type { Socket } from 'node:net'
import { text } from 'node:stream/consumers'
import type { TLSSocket } from 'node:tls'
import { ApiError } from '../api/error.ts'
import { canonicalAddress } from '../topology/cidr.ts'
import { errorMessage } from '../values/error.ts'
import type { Credentials } from './credentials.ts'
import { refuse } from './error.ts'
import { type Call, calls, limits, type RequestOf, type ResponseOf } from './protocol.ts'
import { ports } from './roster.ts'

/** The open connections, and those from one address, which must not take all. */
const connectionsMax = { all: 256, each: 32 } as const

/** The other end of a call. */
export interface Caller {
  readonly address: string
  /** Present if the cluster's authority has signed the client's certificate, which may be expired or revoked. */
  readonly certificate: X509Certificate | undefined
  /** The public key that the client has proved to own, whoever has signed it. */
  readonly publicKey: string | undefined
}

/** The handlers of the calls. One that rejects with an ApiError of code `CONFLICT` refuses the call. */
export type Handlers = {
  readonly [C in Call]: (request: RequestOf<C>, caller: Caller) => Promise<ResponseOf<C>>
}

/** The listener on the service port. */
export class ClusterService {
  readonly #handlers: Handlers
  readonly #onRefusal: (text: string) => void
  /** The number of open connections by address. */
  readonly #open = new Map<string, number>()
  #server: Server | undefined
  #credentials: Credentials | undefined

  constructor(handlers: Handlers, onRefusal: (text: string) => void) {
    this.#onRefusal = onRefusal
    this.#handlers = handlers
  }

  /** Listens unless it already does, and takes over a renewed certificate. Rejects if the port is unavailable. */
  async serve(address: string, credentials: Credentials): Promise<void> {
    if (this.#credentials?.cert !== credentials.cert) this.#server?.setSecureContext(credentials)
    this.#credentials = credentials
    if (this.#server !== undefined) return
    const options = {
      requestCert: true,
      rejectUnauthorized: false,
      handshakeTimeout: limits.callMs,
    }
    const server = createServer({ ...credentials, ...options }, async (request, response) => {
      const caller = this.#callerOf(request.socket as TLSSocket)
      const [status, value] = await this.#respond(request, caller)
      const body = JSON.stringify(value)
      const headers = { 'content-length': Buffer.byteLength(body), connection: 'close' }
      response.writeHead(status, headers).end(body)
    })
    server.maxConnections = connectionsMax.all
    server.on('connection', (socket: Socket) => this.#bound(socket))
    await once(server.listen(ports.service, address), 'listening')
    this.#server = server.on('error', () => {})
  }

  close(): void {
    this.#server?.close()
    this.#server?.closeAllConnections()
    this.#server = undefined
  }

  #bound(socket: Socket): void {
    const address = socket.remoteAddress ?? ''
    const count = (this.#open.get(address) ?? 0) + 1
    if (count > connectionsMax.each) {
      this.#onRefusal(`refused a connection from ${address}, which has too many open`)
      return void socket.destroy()
    }
    this.#open.set(address, count)
    // The limit is absolute, so that a slow client cannot occupy a connection.
    const timer = setTimeout(() => socket.destroy(), limits.joinMs).unref()
    socket.once('close', () => {
      clearTimeout(timer)
      const left = (this.#open.get(address) ?? 1) - 1
      if (left === 0) this.#open.delete(address)
      else this.#open.set(address, left)
    })
  }

  #callerOf(socket: TLSSocket): Caller {
    const presented = socket.getPeerX509Certificate()
    const authority = new X509Certificate(this.#credentials?.ca ?? '').publicKey
    return {
      address: canonicalAddress(socket.remoteAddress ?? ''),
      certificate: presented?.verify(authority) === true ? presented : undefined,
      publicKey: presented && String(presented.publicKey.export({ type: 'spki', format: 'pem' })),
    }
  }

  async #respond(request: IncomingMessage, caller: Caller): Promise<readonly [number, object]> {
    const call = (Object.keys(calls) as Call[]).find((name) => request.url === `/${name}`)
    try {
      if (call === undefined) refuse('this host does not know the call; upgrade it')
      if (!(Number(request.headers['content-length']) <= limits.bodyBytes))
        refuse('the request is too large')
      // The message of a syntax error would quote the request, which may contain a token.
      const body = await text(request)
        .then(JSON.parse)
        .catch(() => undefined)
      const { data } = calls[call][0].safeParse(body)
      if (data === undefined) refuse('the request is invalid; use the same version on both hosts')
      // TypeScript cannot relate the handler to the request of its call.
      const handler = this.#handlers[call] as (body: object, from: Caller) => Promise<object>
      return [200, await handler(data, caller)]
    } catch (error) {
      const isRefused = error instanceof ApiError && error.code === 'CONFLICT'
      if (isRefused)
        this.#onRefusal(
          `refused the call ${call ?? 'of another version'} from ${caller.address}: ${error.message}`,
        )
      return [isRefused ? 409 : 503, { message: errorMessage(error) }]
    }
  }
}
