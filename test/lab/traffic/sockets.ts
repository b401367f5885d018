/** Node.js sockets in other network namespaces, for tests that act as several machines in one process. */
import { randomBytes } from 'node:crypto'
import { createSocket, type Socket as Datagrams } from 'node:dgram'
import { once } from 'node:events'
import { createServer, type Server, Socket } from 'node:net'
import type { ExecutionContext } from 'ava'
import { ip6Bytes } from '../../../datapath/linux/ip6-bytes.ts'
import { inNamespace } from '../../../datapath/linux/namespace.ts'
import { bind, check, setSocketOption, socket } from '../../../datapath/linux/syscall.ts'
import { parseIp, parseIpv6 } from '../../../packet/address.ts'
import { socketAddress } from '../../bench/socket-address.ts'

const afInet = 2
const afInet6 = 10
const socketTypes = { tcp: 1, udp: 2 } as const
/** Without it, a child process would keep the port of a socket that the test has closed. */
const closeOnExec = 0x8_0000
/** The level and name of SO_REUSEADDR, and of IP_FREEBIND, which also applies to IPv6 sockets. */
const reuseAddress = [1, 2] as const
const freeBind = [0, 15] as const

/** Returns a socket of the network namespace at `path`. The address need not be assigned yet. */
export function bindSocket(
  path: string,
  over: 'tcp' | 'udp',
  address: string,
  port: number,
): number {
  const isIpv6 = address.includes(':')
  const family = isIpv6 ? afInet6 : afInet
  const fd = inNamespace(path, () =>
    check('socket', socket(family, socketTypes[over] | closeOnExec, 0)),
  )
  // With SO_REUSEADDR, two UDP clients could get the same port.
  if (over === 'tcp' || port !== 0) setSocketOption(fd, ...reuseAddress, 1)
  setSocketOption(fd, ...freeBind, 1)
  // Both families have the port at the same offset.
  const name = Buffer.concat([socketAddress(isIpv6 ? 0 : (parseIp(address) ?? 0), port)], 28)
  name.writeUInt16LE(family)
  if (isIpv6) name.set(ip6Bytes(parseIpv6(address) ?? 0n), 8)
  check(`bind ${address}`, bind(fd, name))
  return fd
}

/** Returns a listening UDP socket of the network namespace at `path`. */
export async function bindDatagrams(
  path: string,
  address: string,
  port: number,
): Promise<Datagrams> {
  const fd = bindSocket(path, 'udp', address, port)
  const made = createSocket(address.includes(':') ? 'udp6' : 'udp4')
  const listening = once(made, 'listening')
  made.bind({ fd })
  await listening
  return made
}

/** The sockets of one network namespace. `close` closes all of them. */
export class Sockets {
  readonly #path: string
  readonly #anyAddress: string
  readonly #closers: (() => void)[] = []

  constructor(path: string, family: 4 | 6 = 4) {
    this.#anyAddress = family === 4 ? '0.0.0.0' : '::'
    this.#path = path
  }

  /** Starts a server that sends the client's address on one line, and then echoes its input. */
  async serve(port: number): Promise<Server> {
    const server = createServer((client) => {
      this.#keep(client).write(`${client.remoteAddress}:${client.remotePort}\n`)
      client.pipe(client)
    })
    this.#closers.push(() => server.close())
    await once(
      server.listen({ fd: bindSocket(this.#path, 'tcp', this.#anyAddress, port) }),
      'listening',
    )
    return server
  }

  /** Connects to such a server. It rejects if the server sends nothing within `withinMs`. */
  async connect(host: string, port: number, from = 0, withinMs = 30_000): Promise<Talk> {
    // Node.js would assume that the socket is connected and start reading.
    const options = { fd: bindSocket(this.#path, 'tcp', this.#anyAddress, from), manualStart: true }
    const client = this.#keep(new Socket(options)).connect({ host, port })
    try {
      const [line] = await once(client, 'data', { signal: AbortSignal.timeout(withinMs) })
      return new Talk(client, String(line).trim())
    } catch (error) {
      client.destroy()
      throw error
    }
  }

  async datagrams(port = 0): Promise<Datagrams> {
    const made = await bindDatagrams(this.#path, this.#anyAddress, port)
    this.#closers.push(() => made.close())
    return made
  }

  /** Replies to each datagram with the sender's address on one line, followed by the payload. */
  async serveDatagrams(port: number): Promise<void> {
    const server = await this.datagrams(port)
    server.on('message', (message, from) =>
      server.send([`${from.address}:${from.port}\n`, message], from.port, from.address),
    )
  }

  close(): void {
    for (const close of this.#closers.splice(0)) close()
  }

  #keep(socket: Socket): Socket {
    this.#closers.push(() => socket.destroy())
    return socket.on('error', () => socket.destroy())
  }
}

/** A connection to a server of `Sockets`. */
export class Talk {
  readonly socket: Socket
  /** `ADDRESS:PORT`, as the server sees this end. */
  readonly seenAs: string

  constructor(client: Socket, seenAs: string) {
    this.socket = client
    this.seenAs = seenAs
  }

  /** Returns true if the bytes are echoed unchanged and in time. */
  echoes(bytes = Buffer.from('still there'), withinMs = 60_000): Promise<boolean> {
    return new Promise((resolve) => {
      const parts: Buffer[] = []
      let size = 0
      const end = () => {
        clearTimeout(timer)
        this.socket.off('data', take).off('close', end)
        resolve(Buffer.concat(parts).equals(bytes))
      }
      const take = (part: Buffer) => {
        parts.push(part)
        size += part.length
        if (size >= bytes.length) end()
      }
      const timer = setTimeout(end, withinMs)
      this.socket.on('data', take).on('close', end).write(bytes)
    })
  }

  async end(): Promise<void> {
    await once(this.socket.end().resume(), 'close')
  }
}

/** Asserts that each connection still carries data in both directions. */
export async function assertEchoes(t: ExecutionContext, talks: readonly Talk[]): Promise<void> {
  const echoed = await Promise.all(talks.map((talk) => talk.echoes(randomBytes(20_000), 120_000)))
  t.not(talks.length, 0)
  t.deepEqual(echoed, new Array(talks.length).fill(true))
}

/** Queries a server of `serveDatagrams`, and returns the address it saw, the echo, and its source port. */
export async function askDatagram(
  from: Datagrams,
  host: string,
  port: number,
  bytes = Buffer.from('?'),
): Promise<{ readonly seenAs: string; readonly bytes: Buffer; readonly port: number }> {
  const answered = once(from, 'message', { signal: AbortSignal.timeout(30_000) })
  from.send(bytes, port, host)
  const [message, sender] = await answered
  const end = message.indexOf('\n')
  return {
    seenAs: String(message.subarray(0, end)),
    bytes: message.subarray(end + 1),
    port: sender.port,
  }
}
