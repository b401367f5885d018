/** The servers and clients of the history test in one network namespace. They run in the test's process. */
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { closeSync, openSync } from 'node:fs'
import { createServer, Socket } from 'node:net'
import { lookUp } from '../dns-upstream.ts'
import { bindSocket, Talk } from '../traffic/sockets.ts'
import type { Port } from './oracle.ts'

export const web: Port = { number: 80, protocol: 'tcp' }
/** The ports on which every server listens. */
export const ports: readonly Port[] = [
  web,
  { number: 81, protocol: 'tcp' },
  { number: 80, protocol: 'udp' },
]

/** A connection that has succeeded. */
export interface Reached {
  /** The ID of the station that has answered, which may have taken over the address of another. */
  readonly server: string
  /** The addresses of both ends, each in its own namespace. */
  readonly serverAddress: string
  readonly clientAddress: string
  readonly talk?: Talk
}

const dockerResolver = '127.0.0.11'

export class Station {
  readonly id: string
  /** Holds the namespace, so that a reused process ID can never direct a probe to another one. */
  #fd: number | undefined
  readonly #open = new Set<{ destroy(): void }>()

  constructor(id: string, namespace: string) {
    this.id = id
    this.#fd = openSync(namespace, 'r')
  }

  get isClosed(): boolean {
    return this.#fd === undefined
  }

  close(): void {
    for (const socket of this.#open) socket.destroy()
    this.#open.clear()
    if (this.#fd !== undefined) closeSync(this.#fd)
    this.#fd = undefined
  }

  /** Starts servers that greet with the station's ID. A TCP server then echoes its input. */
  serve(address: string): void {
    for (const { number, protocol } of ports) {
      const fd = bindSocket(this.#namespace, protocol, address, number)
      if (protocol === 'tcp') {
        const server = createServer((client) => {
          this.#keep(client).write(`${this.id} ${client.localAddress?.replace('::ffff:', '')}`)
          client.pipe(client)
        }).listen({ fd })
        this.#open.add({ destroy: () => server.close() })
      } else {
        const server = createSocket(address.includes(':') ? 'udp6' : 'udp4')
        server.on('message', (_, from) => server.send(this.id, from.port, from.address, () => {}))
        server.bind({ fd })
        this.#open.add({ destroy: () => server.close() })
      }
    }
  }

  /** Makes one attempt. A container can end at any time, so an error counts as a failed attempt. */
  reach(address: string, port: Port, withinMs: number, source?: string) {
    const from = source ?? (address.includes(':') ? '::' : '0.0.0.0')
    const attempt =
      port.protocol === 'tcp'
        ? this.#connect(from, address, port.number, withinMs)
        : this.#ask(from, address, port.number, withinMs)
    return attempt.catch(() => undefined)
  }

  /** Asks Docker's resolver for an IPv4 address. */
  async lookUp(name: string, withinMs: number): Promise<string | undefined> {
    return (await this.lookUpAll(name, withinMs))[0]
  }

  async lookUpAll(name: string, withinMs: number): Promise<readonly string[]> {
    if (this.isClosed) return []
    return (await lookUp(this.#namespace, dockerResolver, name, { withinMs })).addresses
  }

  get #namespace(): string {
    return `/proc/self/fd/${this.#fd}`
  }

  async #connect(from: string, host: string, port: number, withinMs: number): Promise<Reached> {
    // Node.js would assume that the socket is connected and start reading.
    const options = { fd: bindSocket(this.#namespace, 'tcp', from, 0), manualStart: true }
    const client = this.#keep(new Socket(options)).connect({ host, port })
    try {
      const [greeting] = await once(client, 'data', { signal: AbortSignal.timeout(withinMs) })
      const [server = '', serverAddress = ''] = String(greeting).split(' ')
      const clientAddress = client.localAddress ?? ''
      return { server, serverAddress, clientAddress, talk: new Talk(client, clientAddress) }
    } catch (error) {
      client.destroy()
      throw error
    }
  }

  async #ask(from: string, host: string, port: number, withinMs: number): Promise<Reached> {
    const fd = bindSocket(this.#namespace, 'udp', from, 0)
    const client = createSocket(host.includes(':') ? 'udp6' : 'udp4').on('error', () => {})
    const signal = AbortSignal.timeout(withinMs)
    try {
      client.bind({ fd })
      client.connect(port, host)
      await once(client, 'connect', { signal })
      client.send('?')
      const [server] = await once(client, 'message', { signal })
      return {
        server: String(server),
        serverAddress: host,
        clientAddress: client.address().address,
      }
    } finally {
      client.close()
    }
  }

  #keep(socket: Socket): Socket {
    this.#open.add(socket)
    return socket.on('error', () => socket.destroy()).on('close', () => this.#open.delete(socket))
  }
}
