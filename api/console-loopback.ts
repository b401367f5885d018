/** The console's loopback listener. Any local user can connect to it, so it requires a token issued to root. */
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { createServer, type Server } from 'node:http'
import express, { type Express } from 'express'
import { fieldsOf } from '../values/fields.ts'
import { servePage } from './console-page.ts'
import { ApiError } from './error.ts'
import { limits as socketLimits } from './socket.ts'
import { digestOf, requireToken, sendAuthError } from './token.ts'

/** After this time without a request, the port is closed and the token expires. */
const idleMs = 12 * 3_600_000
/** The only API routes that the console uses. */
const consoleRoutes = [
  '/console/view',
  '/console/container',
  '/console/policies',
  '/console/preview',
  '/path',
  '/policy/suggestion',
  '/policy/project-suggestion',
  '/v1/transaction',
]

/** Opens the listener on demand. */
export class LoopbackConsole {
  readonly #api: Express
  #open: { readonly server: Server; readonly url: URL } | undefined

  constructor(api: Express) {
    this.#api = api
  }

  /** Returns the console's URL, including the token. Port 0 selects a free port. @throws ApiError code `CONFLICT` */
  async open(port: number): Promise<string> {
    if (this.#open?.server.listening && [0, Number(this.#open.url.port)].includes(port))
      return this.#open.url.href
    const token = randomBytes(24).toString('base64url')
    const server = this.#serve(token).listen(port, '127.0.0.1').unref()
    await once(server, 'listening').catch((cause) => {
      throw new ApiError('CONFLICT', `${cause.message}; choose another --port`, { cause })
    })
    this.#open?.server.close().closeAllConnections()
    const url = new URL(`http://127.0.0.1:${fieldsOf(server.address()).port}/#token=${token}`)
    this.#open = { server, url }
    return url.href
  }

  #serve(token: string): Server {
    const app = express().disable('x-powered-by')
    const { headersMs: headersTimeout, requestMs: requestTimeout } = socketLimits
    const server = createServer({ headersTimeout, requestTimeout }, app)
    server.maxConnections = socketLimits.connectionsMax
    const idle = setTimeout(() => server.close(), idleMs).unref()
    const tokens = [{ digest: digestOf(token), scope: 'write' as const }]
    app.use(
      servePage(),
      requireToken(() => tokens),
    )
    app.use((request, _, next) => {
      if (!consoleRoutes.includes(request.path))
        throw new ApiError('FORBIDDEN', 'this port serves the console only')
      idle.refresh()
      next()
    })
    app.use(this.#api, sendAuthError)
    return server
  }
}
