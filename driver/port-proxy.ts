/** The TCP proxy for the connections to a published port that the kernel cannot forward. */
import { connect, type Socket } from 'node:net'
import createDebug from 'debug'
import { Offenders } from '../runtime/offenders.ts'
import { hasCode } from '../values/error.ts'
import type { PortCapacity } from './port-capacity.ts'
import { ProxySlots, type SlotUser, sourceOf } from './proxy-slots.ts'

const log = createDebug('midonet:driver')

const limits = {
  /** The idle time after which TCP keepalive probes check that the client of a proxied connection still exists. */
  keepAliveMs: 15_000,
  /** The idle time after which a connection ends whose container has finished sending. */
  halfClosedMs: 30_000,
} as const

/** The options of both sockets. The kernel buffers enough, so a paused socket should read as little as possible. */
export const socketOptions = { allowHalfOpen: true, noDelay: true, highWaterMark: 1 } as const

/** Resolves the target for a TCP connection to a published port on an address of the host. */
export type PortResolver = (
  address: string,
  hostPort: number,
) => Promise<{ readonly host: string; readonly port: number } | undefined>

interface Connection extends SlotUser {
  /** The sockets that have not closed yet. */
  readonly sockets: Set<Socket>
}

/** Proxies connections within a capacity. */
export class PortProxy {
  readonly #resolvePort: PortResolver
  readonly #full = new Offenders<number>()
  readonly #connections: ProxySlots
  readonly #stalled: ProxySlots

  constructor(capacity: PortCapacity, resolvePort: PortResolver) {
    const onFull = (port: number) => this.#full.note(port, performance.now())
    this.#resolvePort = resolvePort
    this.#connections = new ProxySlots(onFull, capacity.connections, capacity.connectionsPerPort)
    this.#stalled = new ProxySlots(onFull, capacity.stalled)
  }

  /** The host ports that have recently lost or been refused a connection for lack of room. */
  get crowded(): readonly number[] {
    return this.#full.list(performance.now())
  }

  /** Serves a client, whose socket must be paused. */
  accept(client: Socket): void {
    const { localPort: port = 0, remoteAddress = '' } = client
    const sockets = new Set<Socket>()
    const connection = {
      port,
      source: sourceOf(remoteAddress),
      sockets,
      reset() {
        reset(client)
        for (const socket of sockets) socket.destroy()
      },
    }
    this.#add(connection, client)
    if (!this.#connections.take(connection)) return
    this.#connect(connection, client).catch((error) => {
      log('cannot proxy a connection: %s', error)
      connection.reset()
    })
  }

  #add(connection: Connection, socket: Socket): void {
    connection.sockets.add(socket)
    socket.on('error', (error) => {
      // Closed connections and other programs also occupy local ports.
      if (hasCode(error, 'EADDRNOTAVAIL')) this.#full.note(connection.port, performance.now())
      connection.reset()
    })
    socket.on('close', () => {
      connection.sockets.delete(socket)
      if (connection.sockets.size === 0) this.#connections.release(connection)
    })
  }

  /** Resets a connection that has no target, such as one that arrives before its port is published. */
  async #connect(connection: Connection, client: Socket): Promise<void> {
    const { localAddress = '' } = client
    const target = await this.#resolvePort(localAddress.replace(/%.*/, ''), connection.port)
    if (client.destroyed || target === undefined) return connection.reset()
    client.setKeepAlive(true, limits.keepAliveMs)
    const container = connect({ ...target, ...socketOptions }, () => {
      this.#relay(connection, client, container)
      this.#relay(connection, container, client)
    })
    this.#add(connection, container)
    container.on('end', () =>
      client.setTimeout(limits.halfClosedMs, () => {
        // A reset would discard the data that the kernel has yet to deliver.
        for (const socket of connection.sockets) socket.destroy()
      }),
    )
  }

  /** Copies one direction. Data that the kernel does not accept at once stays in memory, and needs a slot. */
  #relay(connection: Connection, from: Socket, to: Socket): void {
    const direction = { ...connection }
    const onWritten = () => {
      if (to.writableLength > 0 && !to.destroyed) return
      this.#stalled.release(direction)
      from.resume()
    }
    from.on('data', (data) => {
      to.write(data, onWritten)
      if (to.writableLength === 0) return
      from.pause()
      this.#stalled.take(direction)
    })
    from.on('end', () => to.end())
    from.resume()
  }
}

function reset(socket: Socket): void {
  // Node cannot reset a socket that is sending its FIN, and would leave its descriptor open.
  const isEnding = socket.writableEnded && !socket.writableFinished && socket.writableLength === 0
  if (socket.destroyed || isEnding) socket.destroy()
  else socket.resetAndDestroy()
}
