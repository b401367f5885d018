/** Queries to the host's resolvers. Each has a random id, and its own socket with a random port (RFC 5452). */
import { randomInt } from 'node:crypto'
import { createSocket } from 'node:dgram'
import { readFileSync } from 'node:fs'
import { connect, isIP } from 'node:net'
import { errorMessage, hasCode } from '../../text/error.ts'
import { dnsPort } from '../../topology/policy/dns-proxy.ts'
import { dnsProxyAddress, dnsProxyAddress6 } from '../../topology/policy/list.ts'
import { type Answer, buildQuery, framed, isFinal, rcodes, readAnswer } from './message.ts'

/** The limits of upstream queries. */
export const limits = {
  /** As in the C library, further servers are ignored. */
  servers: 3,
  /** The time after which the next server is asked as well, or the only one again. */
  retryMs: 1_000,
  /** Docker's resolver waits 4 s for the proxy. */
  totalMs: 3_500,
  /** The age at which the configuration is read again. */
  configMs: 1_000,
} as const

/** A DNS server. */
export interface Server {
  readonly address: string
  readonly port: number
}

/** The parts of resolv.conf(5) that the proxy uses. */
export interface ResolverSettings {
  readonly servers: readonly Server[]
  /** The search domains in lower case. Containers inherit them. */
  readonly search: readonly string[]
  /** The reason why the file cannot be read. The other fields are then those of the last reading. */
  readonly failure?: string
}

/** Parses the text of a resolv.conf file. */
export function parseResolvConf(text: string): ResolverSettings {
  const lines = text.split('\n').map((line) =>
    line
      .replace(/[#;].*/, '')
      .trim()
      .split(/\s+/),
  )
  const valuesOf = (...keys: string[]) =>
    lines.filter(([key = '']) => keys.includes(key)).map((words) => words.slice(1))
  const servers = valuesOf('nameserver')
    .map(([address = '']) => ({ address, port: dnsPort }))
    .filter(({ address }) => isIP(address) !== 0)
    .filter(({ address }) => address !== dnsProxyAddress && address !== dnsProxyAddress6)
  const search = valuesOf('search', 'domain').at(-1) ?? []
  return {
    servers: servers.slice(0, limits.servers),
    search: search.map((one) => one.toLowerCase().replace(/\.$/, '')).filter((one) => one !== ''),
  }
}

/** Returns a reader of a resolv.conf file that follows its changes. A missing file names no server. */
export function followResolvConf(path: string): () => ResolverSettings {
  let config = parseResolvConf('')
  let nextMs = Number.NEGATIVE_INFINITY
  return () => {
    if (performance.now() < nextMs) return config
    try {
      config = parseResolvConf(readFileSync(path, 'latin1'))
    } catch (error) {
      config = hasCode(error, 'ENOENT')
        ? parseResolvConf('')
        : { ...config, failure: errorMessage(error) }
    }
    // An empty file may be in the middle of a rewrite.
    nextMs = performance.now() + (config.servers.length === 0 ? 0 : limits.configMs)
    return config
  }
}

/** The host's resolvers. */
export class Upstream {
  readonly config: () => ResolverSettings
  /** The server that is asked first, so that a dead one does not delay every query, and the end of that period. */
  #preferred: { readonly server: Server; readonly endMs: number } | undefined

  constructor(config: () => ResolverSettings) {
    this.config = config
  }

  /** Returns the first final answer, or undefined if no server gives one in time. */
  ask(name: string, type: number): Promise<Answer | undefined> {
    const servers = this.#ordered()
    return new Promise((resolve) => {
      const exchange = new Exchange(servers, name, type, (answer, server) => {
        if (server !== undefined && server !== servers[0])
          this.#preferred = { server, endMs: performance.now() + preferenceMs }
        resolve(answer)
      })
      exchange.askNext()
    })
  }

  #ordered(): readonly Server[] {
    const { servers } = this.config()
    // The first server may know names that the others do not, so it gets another chance.
    if (this.#preferred === undefined || performance.now() > this.#preferred.endMs) return servers
    const { address, port } = this.#preferred.server
    const rank = (one: Server) => Number(one.address !== address || one.port !== port)
    return servers.toSorted((a, b) => rank(a) - rank(b))
  }
}

const preferenceMs = 30_000

/** Receives the answer of one attempt, or undefined if it has failed. */
type Receiver = (answer: Answer | undefined) => void

/** The attempts for one question. Earlier attempts stay open, because a slow server may still answer first. */
class Exchange {
  /** The servers that have not failed, in the order in which they are asked next. */
  #servers: readonly Server[]
  readonly #question: readonly [name: string, type: number]
  readonly #done: (answer?: Answer, server?: Server) => void
  readonly #closers: (() => void)[] = []
  readonly #endMs = performance.now() + limits.totalMs
  #timer: NodeJS.Timeout | undefined
  #isOver = false

  constructor(
    servers: readonly Server[],
    name: string,
    type: number,
    done: (answer?: Answer, server?: Server) => void,
  ) {
    this.#servers = servers
    this.#question = [name, type]
    this.#done = done
  }

  askNext(): void {
    const [server, ...others] = this.#servers
    const leftMs = this.#endMs - performance.now()
    clearTimeout(this.#timer)
    if (server === undefined || leftMs <= 0) {
      this.#finish()
      return
    }
    this.#servers = [...others, server]
    const next = leftMs > limits.retryMs ? () => this.askNext() : () => this.#finish()
    this.#timer = setTimeout(next, Math.min(leftMs, limits.retryMs))
    this.#attempt(server, askOverUdp, true)
  }

  #attempt(server: Server, transport: typeof askOverUdp, hasEdns: boolean): void {
    const query = buildQuery(randomInt(0x1_0000), ...this.#question, hasEdns)
    let isReceived = false
    const close = transport(server, query, (answer) => {
      if (this.#isOver || isReceived) return
      isReceived = true
      if (answer !== undefined && isFinal(answer)) this.#finish(answer, server)
      else if (answer?.isTruncated === true && transport === askOverUdp)
        this.#attempt(server, askOverTcp, hasEdns)
      else if (answer?.rcode === rcodes.formErr && hasEdns) this.#attempt(server, transport, false)
      else if (this.#servers.includes(server)) {
        this.#servers = this.#servers.filter((one) => one !== server)
        this.askNext()
      }
    })
    this.#closers.push(close)
  }

  #finish(answer?: Answer, server?: Server): void {
    this.#isOver = true
    clearTimeout(this.#timer)
    this.#done(answer, server)
    // The container's answer is sent first.
    setImmediate(() => {
      for (const close of this.#closers.splice(0)) close()
    })
  }
}

/** Sends a query and returns a function that closes its socket. `receive` is never called synchronously. */
function askOverUdp({ address, port }: Server, query: Buffer, receive: Receiver): () => void {
  const family = address.includes(':') ? 6 : 4
  const socket = createSocket({
    type: `udp${family}`,
    lookup: (text, _, found) => found(null, text, family),
  })
  const fail = () => queueMicrotask(() => receive(undefined))
  socket.on('error', fail)
  socket.on('message', (message) => {
    // A forged datagram must not end the wait for the real answer.
    const answer = readAnswer(message, query)
    if (answer !== undefined) receive(answer)
  })
  socket.once('connect', () => socket.send(query, (error) => error && fail()))
  socket.connect(port, address)
  return () => socket.close()
}

function askOverTcp({ address, port }: Server, query: Buffer, receive: Receiver): () => void {
  const socket = connect({ host: address, port, noDelay: true })
  let received = Buffer.alloc(0)
  socket.on('error', () => socket.destroy())
  socket.on('close', () => receive(undefined))
  socket.on('data', (part) => {
    received = Buffer.concat([received, part])
    if (received.length < 2 || received.length < 2 + received.readUInt16BE(0)) return
    receive(readAnswer(received.subarray(2, 2 + received.readUInt16BE(0)), query))
    socket.destroy()
  })
  socket.write(framed(query))
  return () => socket.destroy()
}
