/** The server for the calls of protocol.ts. It authenticates clients and validates their requests. */
import { X509Certificate } from 'node:crypto'
import { once } from 'node:events'
import type { IncomingMessage } from 'node:http'
import { createServer, type Server } from 'node:https'
import { text } from 'node:stream/consumers'
import type { TLSSocket } from 'node:tls'
import { ApiError } from '../api/error.ts'
import { errorMessage } from '../text/error.ts'
import type { Credentials } from './credentials.ts'
import { refuse } from './error.ts'
import { type Call, calls, limits, type RequestOf, type ResponseOf } from './protocol.ts'
import { ports } from './roster.ts'

const connectionsMax = 256

/** The other end of a call. */
export interface Caller {
  readonly address: string
  /** Present if the cluster's authority has signed the client's certificate, which may be expired or revoked. */
  readonly certificate: X509Certificate | undefined
}

/** The handlers of the calls. One that rejects with an ApiError of code `CONFLICT` refuses the call. */
export type Handlers = {
  readonly [C in Call]: (request: RequestOf<C>, caller: Caller) => Promise<ResponseOf<C>>
}

/** The listener on the service port. */
export class ClusterService {
  readonly #handlers: Handlers
  #server: Server | undefined
  #certificate = ''

  constructor(handlers: Handlers) {
    this.#handlers = handlers
  }

  /** Listens unless it already does, and takes over a renewed certificate. Rejects if the port is unavailable. */
  async serve(address: string, credentials: Credentials): Promise<void> {
    if (this.#certificate !== credentials.cert) this.#server?.setSecureContext(credentials)
    this.#certificate = credentials.cert
    if (this.#server !== undefined) return
    const { publicKey } = new X509Certificate(credentials.ca)
    const options = {
      requestCert: true,
      rejectUnauthorized: false,
      handshakeTimeout: limits.callMs,
    }
    const server = createServer({ ...credentials, ...options }, async (request, response) => {
      const socket = request.socket as TLSSocket
      const presented = socket.getPeerX509Certificate()
      const certificate = presented?.verify(publicKey) === true ? presented : undefined
      const caller = { address: socket.remoteAddress ?? '', certificate }
      const [status, value] = await this.#respond(request, caller)
      const body = JSON.stringify(value)
      const headers = { 'content-length': Buffer.byteLength(body), connection: 'close' }
      response.writeHead(status, headers).end(body)
    })
    server.maxConnections = connectionsMax
    // The limit is absolute, so that a slow client cannot occupy a connection.
    server.on('connection', (socket) => {
      const timer = setTimeout(() => socket.destroy(), limits.joinMs).unref()
      socket.once('close', () => clearTimeout(timer))
    })
    await once(server.listen(ports.service, address), 'listening')
    this.#server = server.on('error', () => {})
  }

  close(): void {
    this.#server?.close()
    this.#server?.closeAllConnections()
    this.#server = undefined
  }

  async #respond(request: IncomingMessage, caller: Caller): Promise<readonly [number, object]> {
    try {
      const call = (Object.keys(calls) as Call[]).find((one) => request.url === `/${one}`)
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
      return [isRefused ? 409 : 503, { message: errorMessage(error) }]
    }
  }
}
