/** The open connections of the port proxy. The agent has a relay, and so has each process of handover.ts. */
import { connect, Socket } from 'node:net'
import { idleMs } from '../../packet/connection-life.ts'
import { hasCode } from '../../values/error.ts'
import { fieldsOf } from '../../values/fields.ts'
import type { PortCapacity } from './capacity.ts'
import { ProxySlots, type SlotUser, sourceOf } from './slots.ts'

const limits = {
  /** The idle time after which TCP keepalive probes check that the client of a proxied connection still exists. */
  keepAliveMs: 15_000,
  /** The idle time within which a client must take the last data of a container that is gone. */
  goneMs: 30_000,
} as const

/** The options of both sockets. The kernel buffers enough, so a paused socket should read as little as possible. */
export const socketOptions = { allowHalfOpen: true, noDelay: true, highWaterMark: 1 } as const

/** The reason to end connections: their container no longer admits the client, or has left the network. */
export type Ending = 'denied' | 'gone'

/** Open connections, grouped by their admission: a text that names what the verdict on them depends on. */
export interface Admitted {
  readonly admissions: Iterable<string>
  end(admission: string, ending: Ending): void
}

/** One socket of a connection that another process continues. A socket that has closed has no descriptor. */
export interface DetachedSocket {
  readonly fd: number | undefined
  /** The data for this socket that the kernel does not have yet. */
  readonly unsent: Uint8Array
}

/** A connection that another process continues. */
export interface DetachedConnection extends Pick<Connection, 'port' | 'source' | 'admission'> {
  readonly client: DetachedSocket
  readonly container: DetachedSocket
}

interface Connection extends SlotUser {
  readonly admission: string
  readonly client: Socket
  readonly container: Socket
  isGone: boolean
}

/** Copies data between clients and containers, within a capacity. */
export class Relay implements Admitted {
  readonly #onFull: (port: number) => void
  readonly #slots: ProxySlots
  readonly #stalled: ProxySlots
  readonly #connections = new Map<string, Set<Connection>>()
  /** The write that each stalled socket has not completed. */
  readonly #writing = new WeakMap<Socket, Uint8Array>()

  /** `onFull` receives each host port that loses or is refused a connection for lack of room. */
  constructor(capacity: PortCapacity, onFull: (port: number) => void) {
    this.#onFull = onFull
    this.#slots = new ProxySlots(onFull, capacity.connections, capacity.connectionsPerPort)
    this.#stalled = new ProxySlots(onFull, capacity.stalled)
  }

  get admissions(): Iterable<string> {
    return this.#connections.keys()
  }

  /** Connects a client, whose socket must be paused, to a container. */
  open(client: Socket, admission: string, target: { host: string; port: number }): void {
    const { localPort: port = 0, remoteAddress = '' } = client
    // The connect call follows in the next tick, so it does not happen for a connection without a slot.
    const container = connect({ host: target.host, port: target.port, ...socketOptions })
    const connection = this.#add(
      { port, source: sourceOf(remoteAddress), admission },
      client,
      container,
    )
    if (connection === undefined) return
    client.setKeepAlive(true, limits.keepAliveMs)
    container.on('connect', () => {
      this.#copy(connection, client, container)
      this.#copy(connection, container, client)
    })
  }

  end(admission: string, ending: Ending): void {
    for (const connection of this.#connections.get(admission) ?? []) {
      const { client, container, isGone } = connection
      if (ending === 'denied') connection.reset()
      else if (container.readableEnded && client.writableLength === 0) close(connection)
      else if (!isGone) client.setTimeout(limits.goneMs)
      connection.isGone = true
    }
  }

  /**
   * Gives up all connections. `take` must duplicate their descriptors before it returns, because the event loop would
   * otherwise move more data.
   */
  detach<Result>(take: (connections: readonly DetachedConnection[]) => Result): Result {
    const all = [...this.#connections.values()].flatMap((group) => [...group])
    const detached = all.map(({ port, source, admission, client, container }) => ({
      port,
      source,
      admission,
      client: this.#detachSocket(client, container),
      container: this.#detachSocket(container, client),
    }))
    try {
      return take(detached)
    } finally {
      for (const connection of all) close(connection)
    }
  }

  /** Continues a connection of another relay. The kernel repeats an end of file that the other relay has read. */
  adopt({ client, container, ...origin }: DetachedConnection): void {
    const connection = this.#add(origin, socketOf(client), socketOf(container))
    if (connection === undefined) return
    this.#copy(connection, connection.client, connection.container, container.unsent)
    this.#copy(connection, connection.container, connection.client, client.unsent)
  }

  #detachSocket(to: Socket, from: Socket): DetachedSocket {
    // Node has no public interface for the descriptor, or for the progress of a write.
    const { fd, writeQueueSize } = fieldsOf(Reflect.get(to, '_handle'))
    if (typeof fd !== 'number' || fd < 0) return { fd: undefined, unsent: new Uint8Array() }
    const writing = this.#writing.get(to) ?? new Uint8Array()
    const unsent = [writing.subarray(writing.length - Number(writeQueueSize))]
    from.removeAllListeners('data')
    while (from.readableLength > 0) unsent.push(from.read())
    return { fd, unsent: Buffer.concat(unsent) }
  }

  /** Returns undefined if there is no room for the connection, which is then reset. */
  #add(
    origin: Pick<Connection, 'port' | 'source' | 'admission'>,
    client: Socket,
    container: Socket,
  ): Connection | undefined {
    const { port, admission } = origin
    const connection: Connection = {
      ...origin,
      client,
      container,
      isGone: false,
      reset() {
        reset(client)
        container.destroy()
      },
    }
    const group = this.#connections.get(admission) ?? new Set<Connection>()
    this.#connections.set(admission, group.add(connection))
    client.on('timeout', () => close(connection))
    for (const socket of [client, container]) {
      socket.on('error', (error) => {
        // Closed connections and other programs also occupy local ports.
        if (hasCode(error, 'EADDRNOTAVAIL')) this.#onFull(port)
        connection.reset()
      })
      socket.on('close', () => {
        if (!client.destroyed || !container.destroyed || !group.delete(connection)) return
        this.#slots.release(connection)
        if (group.size === 0) this.#connections.delete(admission)
      })
    }
    return this.#slots.take(connection) ? connection : undefined
  }

  /** Copies one direction. Data that the kernel does not accept at once stays in memory, and needs a slot. */
  #copy(connection: Connection, from: Socket, to: Socket, unsent?: Uint8Array): void {
    const { port, source, client } = connection
    const direction = { port, source, reset: connection.reset }
    const onWritten = () => {
      if (to.writableLength > 0 && !to.destroyed) return
      this.#writing.delete(to)
      this.#stalled.release(direction)
      from.resume()
    }
    const write = (data: Uint8Array) => {
      // The next container with the same address must not receive this.
      if (connection.isGone && from === client) return connection.reset()
      to.write(data, onWritten)
      if (to.writableLength === 0) return
      from.pause()
      this.#writing.set(to, data)
      this.#stalled.take(direction)
    }
    const end = () => {
      to.end()
      if (!connection.isGone) client.setTimeout(idleMs.tcpHalfClosed)
    }
    from.on('data', write).on('end', end).resume()
    if (unsent?.length) write(unsent)
    if (from.destroyed) end()
  }
}

function socketOf({ fd }: DetachedSocket): Socket {
  return fd === undefined ? new Socket().destroy() : new Socket({ fd, ...socketOptions })
}

/** Unlike a reset, this lets the kernel deliver the data that it has. */
function close({ client, container }: Connection): void {
  client.destroy()
  container.destroy()
}

/** Ends a connection with a TCP reset. */
export function reset(socket: Socket): void {
  // Node cannot reset a socket that is sending its FIN, and would leave its descriptor open.
  const isEnding = socket.writableEnded && !socket.writableFinished && socket.writableLength === 0
  if (socket.destroyed || isEnding) socket.destroy()
  else socket.resetAndDestroy()
}
