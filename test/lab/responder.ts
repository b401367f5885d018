/** Servers in a network namespace that reply with a name, and clients that report which name replied. */
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { createServer, Socket } from 'node:net'
import { ip6Bytes } from '../../datapath/linux/ip6-bytes.ts'
import { inNamespace } from '../../datapath/linux/namespace.ts'
import { bind, check, setSocketOption, socket } from '../../datapath/linux/syscall.ts'
import { parseIp, parseIpv6 } from '../../packet/address.ts'
import { socketAddress } from '../bench/socket-address.ts'

/** The ports of the servers. */
export const ports = { tcp: [80, 81], udp: 81 } as const

const [afInet, afInet6, sockStream, sockDgram] = [2, 10, 1, 2]
/** SO_REUSEADDR, and IP_FREEBIND, which also applies to IPv6 sockets. */
const [solSocket, soReuseAddress, solIp, ipFreeBind] = [1, 2, 0, 15]

export class Responder {
  readonly #path: string
  readonly #closers: (() => void)[] = []

  private constructor(path: string) {
    this.#path = path
  }

  /** Serves TCP on all addresses. UDP is served on each of `addresses`, so that replies have the right source. */
  static async open(path: string, name: string, addresses: readonly string[]): Promise<Responder> {
    const responder = new Responder(path)
    for (const port of ports.tcp) {
      const server = createServer((client) => client.on('error', () => {}).end(name))
      // A failed test must not be kept alive by its servers.
      server.unref()
      responder.#closers.push(() => server.close())
      await once(server.listen({ fd: responder.#open(sockStream, '::', port) }), 'listening')
    }
    for (const address of new Set(addresses)) {
      const server = (await responder.#datagrams(address, ports.udp)).unref()
      responder.#closers.push(() => server.close())
      server.on('message', (_, from) => server.send(name, from.port, from.address, () => {}))
    }
    return responder
  }

  /** Returns the name of the server that replies in time, or undefined. */
  async probe(
    protocol: string,
    address: string,
    port: number,
    withinMs: number,
  ): Promise<string | undefined> {
    const any = address.includes(':') ? '::' : '0.0.0.0'
    const signal = AbortSignal.timeout(withinMs)
    if (protocol === 'tcp') {
      const options = { fd: this.#open(sockStream, any, 0), manualStart: true }
      const client = new Socket(options).on('error', () => {}).connect({ host: address, port })
      return firstOf(once(client, 'data', { signal })).finally(() => client.destroy())
    }
    const client = await this.#datagrams(any, 0)
    // A connected socket accepts only replies from the address and port to which it has sent.
    let resend: NodeJS.Timeout | undefined
    client.connect(port, address, (error?: Error) => {
      if (error) return client.emit('error', error)
      client.send('?')
      // Like TCP, the client retransmits, so that a single lost packet does not count as a denial.
      resend = setInterval(() => client.send('?'), 2_000)
      return undefined
    })
    return firstOf(once(client, 'message', { signal })).finally(() => {
      clearInterval(resend)
      client.close()
    })
  }

  close(): void {
    for (const close of this.#closers.splice(0)) close()
  }

  async #datagrams(address: string, port: number) {
    const made = createSocket(address.includes(':') ? 'udp6' : 'udp4').on('error', () => {})
    const listening = once(made, 'listening')
    made.bind({ fd: this.#open(sockDgram, address, port) })
    await listening
    return made
  }

  #open(type: number, address: string, port: number): number {
    const ipv6 = address.includes(':') ? parseIpv6(address) : undefined
    const family = ipv6 === undefined ? afInet : afInet6
    const fd = inNamespace(this.#path, () => check('socket', socket(family, type, 0)))
    // With SO_REUSEADDR, two UDP clients could get the same port.
    if (port !== 0) setSocketOption(fd, solSocket, soReuseAddress, 1)
    setSocketOption(fd, solIp, ipFreeBind, 1)
    const name =
      ipv6 === undefined
        ? socketAddress(parseIp(address) ?? 0, port)
        : Uint8Array.of(
            afInet6,
            0,
            port >> 8,
            port & 0xff,
            0,
            0,
            0,
            0,
            ...ip6Bytes(ipv6),
            0,
            0,
            0,
            0,
          )
    check(`bind ${address}`, bind(fd, name))
    return fd
  }
}

function firstOf(event: Promise<unknown[]>): Promise<string | undefined> {
  return event.then(
    ([data]) => String(data),
    () => undefined,
  )
}
