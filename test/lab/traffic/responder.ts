/** Servers in a network namespace that reply with a name, and clients that report which name replied. */
import { once } from 'node:events'
import { createServer, Socket } from 'node:net'
import { bindDatagrams, bindSocket } from './sockets.ts'

/** The ports of the servers. */
export const ports = { tcp: [80, 81], udp: 81 } as const

export class Responder {
  /** The reason for which the last TCP connection to each `address port` got no reply. */
  readonly failures = new Map<string, string>()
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
      await once(server.listen({ fd: bindSocket(path, 'tcp', '::', port) }), 'listening')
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
      const options = { fd: bindSocket(this.#path, 'tcp', any, 0), manualStart: true }
      const client = new Socket(options).on('error', () => {}).connect({ host: address, port })
      const [reply, startMs] = [once(client, 'data', { signal }), performance.now()]
      // An error also clears `client.connecting`.
      let state = 'before the handshake'
      client.once('connect', () => {
        state = 'after the handshake'
      })
      reply.catch(({ code }) => {
        const ms = Math.round(performance.now() - startMs)
        this.failures.set(`${address} ${port}`, `${code} in ${ms} ms, ${state}`)
      })
      return firstOf(reply).finally(() => client.destroy())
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
    return (await bindDatagrams(this.#path, address, port)).on('error', () => {})
  }
}

function firstOf(event: Promise<unknown[]>): Promise<string | undefined> {
  return event.then(
    ([data]) => String(data),
    () => undefined,
  )
}
