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
  '/console/apply',
  '/path',
  '/policy/suggestion',
  '/policy/project-suggestion',
]

/** The token of one listener. */
interface Access {
  token: string
}

const newToken = () => randomBytes(24).toString('base64url')

/** Opens the listener on demand. */
export class LoopbackConsole {
  readonly #api: Express
  #open: { readonly server: Server; readonly port: number; readonly access: Access } | undefined

  constructor(api: Express) {
    this.#api = api
  }

  /** Returns the console's URL, including the token. Port 0 selects a free port. @throws ApiError code `CONFLICT` */
  async open(port: number): Promise<string> {
    if (!this.#open?.server.listening || ![0, this.#open.port].includes(port)) {
      const access = { token: newToken() }
      const server = this.#serve(access).listen(port, '127.0.0.1').unref()
      await once(server, 'listening').catch((cause) => {
        throw new ApiError('CONFLICT', `${cause.message}; choose another --port`, { cause })
      })
      this.#open?.server.close().closeAllConnections()
      this.#open = { server, port: Number(fieldsOf(server.address()).port), access }
    }
    return `http://127.0.0.1:${this.#open.port}/#token=${this.#open.access.token}`
  }

  #serve(access: Access): Server {
    const app = express().disable('x-powered-by')
    const { headersMs: headersTimeout, requestMs: requestTimeout } = socketLimits
    const server = createServer({ headersTimeout, requestTimeout }, app)
    server.maxConnections = socketLimits.connectionsMax
    const idle = setTimeout(() => server.close(), idleMs).unref()
    app.use(
      servePage(),
      requireToken(() => [{ digest: digestOf(access.token), scope: 'write' }]),
    )
    // The printed URL stays in the terminal and in the browser's history.
    app.post('/console/sign-out', (_, response) => {
      access.token = newToken()
      response.json({})
    })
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
