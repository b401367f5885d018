/** The TCP or TLS connection to a switch, which either side may open. */
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { connect, createServer, type Server, type Socket } from 'node:net'
import { connect as connectTls, createServer as createTlsServer } from 'node:tls'
import type { Vtep } from '../topology/model.ts'
import { ovsdbPort } from '../topology/vtep.ts'
import { valueAt } from '../values/lookup.ts'
import { VtepError } from './error.ts'

/** The timeout for connecting and for the TLS handshake. */
const connectTimeoutMs = 10_000

/** The paths of PEM files. They are read for each connection, so replacing them needs no restart. */
export interface VtepKeys {
  readonly ca?: string | undefined
  readonly cert?: string | undefined
  readonly key?: string | undefined
}

interface Listener {
  readonly server: Server
  /** The pending accepts, by the address of the switch. */
  readonly waiting: Map<string, (outcome: Socket | Error) => void>
}

/** Opens connections to switches and accepts connections from them. */
export class Transport {
  readonly #keys: VtepKeys
  /** The listeners by TCP port. A listener is open only while a switch is expected to connect. */
  readonly #listeners = new Map<number, Listener>()

  constructor(keys: VtepKeys = {}) {
    this.#keys = keys
  }

  /** Connects to a switch, or waits for it to connect, until `signal` aborts. */
  async open(vtep: Vtep, signal: AbortSignal): Promise<Socket> {
    const { managementIp: host, managementPort: port = ovsdbPort } = vtep
    const keys = vtep.tls === true ? readKeys(this.#keys) : undefined
    if (vtep.connect === 'from') {
      const socket = await this.#accept(host, port, signal)
      return keys === undefined ? socket : acceptTls(socket, keys)
    }
    // Switch certificates rarely contain an address, so a signature of the CA is sufficient.
    const socket = keys
      ? connectTls({ host, port, ...keys, checkServerIdentity: () => undefined })
      : connect({ host, port })
    const timeoutError = new VtepError('CONNECTION', `no response in ${connectTimeoutMs / 1000} s`)
    const timer = setTimeout(() => socket.destroy(timeoutError), connectTimeoutMs)
    try {
      await once(socket, keys ? 'secureConnect' : 'connect', { signal })
      return socket.setNoDelay()
    } catch (error) {
      socket.destroy()
      throw error
    } finally {
      clearTimeout(timer)
    }
  }

  #accept(address: string, port: number, signal: AbortSignal): Promise<Socket> {
    signal.throwIfAborted()
    const { server, waiting } = this.#listeners.get(port) ?? this.#listen(port)
    return new Promise((resolve, reject) => {
      const abort = () =>
        settle(new VtepError('CONNECTION', 'the connection attempt was cancelled'))
      const settle = (outcome: Socket | Error) => {
        signal.removeEventListener('abort', abort)
        waiting.delete(address)
        if (waiting.size === 0) {
          this.#listeners.delete(port)
          server.close()
        }
        if (outcome instanceof Error) reject(outcome)
        else resolve(outcome)
      }
      waiting.set(address, settle)
      signal.addEventListener('abort', abort)
    })
  }

  #listen(port: number): Listener {
    const waiting: Listener['waiting'] = new Map()
    const server = createServer({ noDelay: true, pauseOnConnect: true }, (socket) => {
      const settle = valueAt(waiting, socket.remoteAddress)
      if (settle === undefined) socket.destroy()
      else settle(socket)
    })
    server.on('error', (error) => {
      for (const settle of [...waiting.values()]) settle(error)
    })
    const listener = { server: server.listen(port, '0.0.0.0'), waiting }
    this.#listeners.set(port, listener)
    return listener
  }
}

function readKeys({ ca, cert, key }: VtepKeys): Record<keyof VtepKeys, Buffer> {
  if (ca === undefined || cert === undefined || key === undefined)
    throw new VtepError(
      'CONNECTION',
      'TLS needs the settings MIDONET_VTEP_CA, MIDONET_VTEP_CERT and MIDONET_VTEP_KEY',
    )
  return { ca: readFileSync(ca), cert: readFileSync(cert), key: readFileSync(key) }
}

async function acceptTls(socket: Socket, keys: ReturnType<typeof readKeys>): Promise<Socket> {
  try {
    const server = createTlsServer({
      ...keys,
      requestCert: true,
      handshakeTimeout: connectTimeoutMs,
    })
    return await new Promise((resolve, reject) => {
      server.once('secureConnection', resolve)
      server.once('tlsClientError', (error, { authorizationError }) =>
        reject(new VtepError('CONNECTION', `TLS: ${authorizationError ?? error.message}`)),
      )
      server.emit('connection', socket)
    })
  } catch (error) {
    socket.destroy()
    throw error
  }
}
