/** The API's optional TCP listener, which requires TLS and a token. */

import { readFileSync, statSync } from 'node:fs'
import { createServer, type Server } from 'node:https'
import type { AddressInfo, Socket } from 'node:net'
import createDebug from 'debug'
import express, { type Express } from 'express'
import { errorMessage } from '../values/error.ts'
import { ConnectionSlots } from './connection-slots.ts'
import { servePage } from './console-page.ts'
import { ApiError } from './error.ts'
import { limits as socketLimits } from './socket.ts'
import { readTokens, requireToken, scopeOf, sendAuthError } from './token.ts'

const log = createDebug('midonet:driver')

/** The address and the files of the listener. */
export interface TlsSettings {
  /** `host:port`, with an IPv6 address in brackets. Port 0 selects a free port. */
  readonly listen: string
  /** The paths of the PEM files and the token file (token.ts). `reload` reads them again. */
  readonly certificate: string
  readonly key: string
  readonly tokens: string
}

/** The running listener. */
export interface TlsServer {
  readonly port: number
  /** Reloads the certificate, the key and the tokens. If any is invalid, it throws and changes nothing. */
  reload(): void
  close(): Promise<void>
}

/** Opens the listener. @throws ApiError code `INVALID_OPTION`, which names the invalid file or setting */
export async function listenOnTls(settings: TlsSettings, api: Express): Promise<TlsServer> {
  const { host, port } = readListen(settings.listen)
  let tokens = readTokens(settings.tokens)
  const app = express()
  app.disable('x-powered-by')
  app.use(servePage())
  // An error handler below formats authentication errors like all other API errors.
  app.use(requireToken(() => tokens))
  const slots = new ConnectionSlots()
  app.use((request, response, next) => {
    slots.authenticate(request, response)
    next()
  })
  app.use(api)
  app.use(sendAuthError)
  const server = createServer({ ...readPair(settings), ...bounds }, app)
  server.maxConnections = socketLimits.connectionsMax
  server.on('connection', (socket: Socket) => slots.accept(socket))
  server.on('tlsClientError', (error) => log('tls: %s', error.message))
  await listen(server, host, port)
  const address = server.address() as AddressInfo
  return {
    port: address.port,
    reload() {
      const next = readTokens(settings.tokens)
      server.setSecureContext({ ...readPair(settings), minVersion: bounds.minVersion })
      tokens = next
      slots.revoke(({ headers }) => scopeOf(next, headers.authorization) !== undefined)
    },
    close: () => close(server),
  }
}

const bounds = {
  minVersion: 'TLSv1.2',
  handshakeTimeout: 10_000,
  maxHeaderSize: socketLimits.headerSizeMax,
  headersTimeout: socketLimits.headersMs,
  requestTimeout: socketLimits.requestMs,
} as const

function readListen(text: string): { readonly host: string; readonly port: number } {
  const found = /^(?:\[([0-9a-fA-F:.]+)\]|([^:[\]]+)):(\d{1,5})$/.exec(text)
  const port = Number(found?.[3])
  const host = found?.[1] ?? found?.[2]
  if (host !== undefined && port <= 65535) return { host, port }
  throw invalid(`apiListen must be host:port such as 0.0.0.0:8443 or [::]:8443, not ${text}`)
}

function readPair({ certificate, key }: TlsSettings): {
  readonly cert: Buffer
  readonly key: Buffer
} {
  const pair = { cert: read('apiCertificate', certificate), key: read('apiKey', key) }
  // Group access is allowed, because Debian assigns keys to the group ssl-cert.
  if ((statSync(key).mode & 0o007) !== 0)
    throw invalid(`apiKey: all users can access ${key}; run chmod o= ${key}`)
  return pair
}

function read(setting: string, path: string): Buffer {
  try {
    return readFileSync(path)
  } catch (error) {
    const reason = errorMessage(error)
    throw invalid(`${setting}: ${reason}`)
  }
}

function listen(server: Server, host: string, port: number): Promise<void> {
  return new Promise((resolve, reject) => {
    server.once('error', (error) => reject(invalid(`apiListen: ${error.message}`)))
    server.listen({ host, port }, () => {
      server.removeAllListeners('error')
      server.on('error', (error) => log('tls: %s', error))
      resolve()
    })
  })
}

function close(server: Server): Promise<void> {
  return new Promise((resolve) => {
    const timer = setTimeout(() => server.closeAllConnections(), socketLimits.closeMs)
    server.close(() => {
      clearTimeout(timer)
      resolve()
    })
    server.closeIdleConnections()
  })
}

function invalid(message: string): ApiError {
  return new ApiError('INVALID_OPTION', message)
}
