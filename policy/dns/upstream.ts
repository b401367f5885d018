/** Queries to upstream servers. Each has a random id, and its own socket with a random port (RFC 5452). */

import { randomInt } from 'node:crypto'
import { createSocket } from 'node:dgram'
import { readFileSync } from 'node:fs'
import { connect, isIP, Socket } from 'node:net'
import { LRUCache } from 'lru-cache'
import { dnsPort, isDnsProxyAddress } from '../../topology/policy/dns-proxy.ts'
import { errorMessage, hasCode } from '../../values/error.ts'
import {
  type Answer,
  buildQuery,
  type DnsQuery,
  framed,
  isFailure,
  rcodes,
  readAnswer,
  type Transport,
  types,
  withId,
  withoutFragments,
} from './message.ts'

/** The limits of upstream queries. */
export const limits = {
  /** As in the C library, further servers are ignored. */
  servers: 3,
  /** The time after which the next server is asked as well, or the only one again. */
  retryMs: 1_000,
  /** The time for which the answer of a later server waits for an earlier one, and for one that has been silent. */
  orderMs: 3_000,
  silentMs: 200,
  /** The time after which the agent's own question also goes over TCP, because a network may block UDP. */
  tcpMs: 200,
  /** The number of questions in a row without any response after which a server counts as silent. */
  silences: 3,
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
  return {
    servers: serversAt(valuesOf('nameserver').map(([address = '']) => address)),
    search: domainsOf(valuesOf('search', 'domain').at(-1) ?? []),
  }
}

/** Returns the usable servers at some addresses. The proxy never asks itself. */
export function serversAt(addresses: readonly string[]): readonly Server[] {
  return addresses
    .filter((address) => isIP(address) !== 0 && !isDnsProxyAddress(address))
    .slice(0, limits.servers)
    .map((address) => ({ address, port: dnsPort }))
}

/** Returns search domains in the form of the names in queries. */
export function domainsOf(texts: readonly string[]): readonly string[] {
  return texts
    .map((domain) => domain.toLowerCase().replace(/\.$/, ''))
    .filter((domain) => domain !== '')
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

/** Returns the socket of one query, which is connecting if it is of TCP, or undefined for a socket of the host. */
export type OpenSocket = (server: Server, transport: Transport) => number | undefined

/** The sockets of the queries, and the receivers of their failures. */
export interface UpstreamSettings {
  readonly open?: OpenSocket
  /** Called after each question that leaves all servers silent. */
  readonly onSilence?: () => void
  /** Called if this host has no resources to send a query. */
  readonly onShortage?: (error: Error) => void
}

/** A list of servers. As in the C library, an earlier server takes precedence in every query. */
export class Upstream {
  readonly servers: () => readonly Server[]
  readonly #settings: UpstreamSettings
  /** By server, the number of questions that it has left without a response since its last one. */
  readonly #silences = new LRUCache<string, number>({ max: 4 * limits.servers })

  constructor(servers: () => readonly Server[], settings: UpstreamSettings = {}) {
    this.servers = servers
    this.#settings = settings
  }

  /** Whether all servers have stopped responding. The cause may also be names that take them too long. */
  get isSilent(): boolean {
    const servers = this.servers()
    return (
      servers.length > 0 && servers.every((server) => this.#silencesOf(server) >= limits.silences)
    )
  }

  /**
   * Returns the final answer of the first server that has one, or undefined if none gives one in time. Without a
   * `client`, no container waits for it, so a failure does not count against the servers.
   */
  ask(
    name: string,
    type: number,
    transport: Transport = 'udp',
    client?: DnsQuery,
  ): Promise<Answer | undefined> {
    const build: QueryBuilder = (id, hasEdns) => buildQuery(id, name, type, hasEdns, client)
    return this.#exchange({ build, transport, isRelayed: false, isAwaited: !!client })
  }

  /**
   * Like `ask`, but sends a client's query over the client's transport, and changes only its id. The answer may be
   * truncated, or the first error if all servers fail, because it is the client that decides how to continue.
   */
  relay(
    query: Buffer,
    transport: Transport,
    servers?: readonly Server[],
  ): Promise<Answer | undefined> {
    // Only the first fragment of a reply to a container's address would return to the proxy.
    const sent = this.#settings.open === undefined ? query : withoutFragments(query)
    const build: QueryBuilder = (id) => withId(sent, id)
    return this.#exchange({ build, transport, isRelayed: true, isAwaited: true }, servers)
  }

  #exchange(question: Question, servers = this.servers()): Promise<Answer | undefined> {
    const attempts = servers.map(
      (server): Attempt => ({
        server,
        isSilent: this.#silencesOf(server) >= limits.silences,
        state: 'unasked',
      }),
    )
    return new Promise((resolve) => {
      const exchange = new Exchange(attempts, question, this.#settings.open, (answer) => {
        for (const { server, state, hasResponded, shortage } of attempts)
          if (shortage !== undefined) this.#settings.onShortage?.(shortage)
          else if (state !== 'unasked' && (hasResponded || question.isAwaited))
            this.#silences.set(keyOf(server), hasResponded ? 0 : this.#silencesOf(server) + 1)
        resolve(answer)
        if (answer === undefined && this.isSilent) this.#settings.onSilence?.()
      })
      exchange.start()
    })
  }

  /** Asks for the root's name servers, to which every working server responds at once, if only with a refusal. */
  async probe(): Promise<void> {
    await this.ask('', types.ns)
  }

  #silencesOf(server: Server): number {
    return this.#silences.get(keyOf(server)) ?? 0
  }

  /** Returns the addresses of a name in one family, or undefined if no server gives an answer. */
  async addressesOf(name: string, isIpv6: boolean): Promise<readonly string[] | undefined> {
    return (await this.ask(name, isIpv6 ? types.aaaa : types.a))?.addresses.map(({ text }) => text)
  }
}

function keyOf({ address, port }: Server): string {
  return `${address} ${port}`
}

/** Receives the answer of one attempt, or undefined if it has failed, possibly with the error of its socket. */
type Receiver = (answer: Answer | undefined, error?: Error) => void

/** The errors of a socket that say nothing about its server. */
const shortages = ['EMFILE', 'ENFILE', 'ENOBUFS', 'ENOMEM', 'EADDRINUSE'] as const

/** Returns the message of one attempt. */
type QueryBuilder = (id: number, hasEdns: boolean) => Buffer

interface Question {
  readonly build: QueryBuilder
  /** The client's transport. A network may block the other. */
  readonly transport: Transport
  /** Whether the message is the client's own. */
  readonly isRelayed: boolean
  readonly isAwaited: boolean
}

/** The part of one server in an exchange. */
interface Attempt {
  readonly server: Server
  /** Whether the server has stopped responding. It is still asked, but hardly waited for. */
  readonly isSilent: boolean
  state: 'unasked' | 'asked' | 'failed' | 'answered'
  hasResponded?: boolean
  answer?: Answer
  /** The response with which the server has failed. */
  error?: Answer | undefined
  /** The error that has kept the query on this host. */
  shortage?: Error | undefined
}

/** The attempts for one question. Earlier attempts stay open, because a slow server may still answer. */
class Exchange {
  readonly #attempts: readonly Attempt[]
  readonly #question: Question
  readonly #open: OpenSocket | undefined
  readonly #done: Receiver
  readonly #closers: (() => void)[] = []
  readonly #startMs = performance.now()
  #retry: NodeJS.Timeout | undefined
  #patience: NodeJS.Timeout | undefined
  #isOver = false

  constructor(
    attempts: readonly Attempt[],
    question: Question,
    open: OpenSocket | undefined,
    done: Receiver,
  ) {
    this.#attempts = attempts
    this.#question = question
    this.#open = open
    this.#done = done
  }

  start(): void {
    this.#askNext()
    this.#retryLater()
    this.#decide()
  }

  /** Asks the next server, and after a silent one also the server that follows it. */
  #askNext(): void {
    for (const attempt of this.#attempts) {
      if (attempt.state === 'answered') return
      if (attempt.state !== 'unasked') continue
      attempt.state = 'asked'
      this.#send(attempt, this.#question.transport, true)
      if (!this.#question.isAwaited) {
        const timer = setTimeout(() => this.#send(attempt, 'tcp', true, true), limits.tcpMs)
        this.#closers.push(() => clearTimeout(timer))
      }
      if (!attempt.isSilent) return
    }
  }

  #retryLater(): void {
    const leftMs = this.#startMs + limits.totalMs - performance.now()
    const retry = () => {
      for (const attempt of this.#attempts)
        if (attempt.state === 'asked' && this.#question.transport !== 'tcp')
          this.#send(attempt, 'udp', true)
      this.#askNext()
      this.#retryLater()
    }
    const giveUp = () => this.#finish(this.#attempts.find(({ answer }) => answer)?.answer)
    this.#retry =
      leftMs > limits.retryMs ? setTimeout(retry, limits.retryMs) : setTimeout(giveUp, leftMs)
  }

  /** The failure of a spare query does not end its attempt. */
  #send(attempt: Attempt, transport: Transport, hasEdns: boolean, isSpare = false): void {
    if (this.#isOver || attempt.state !== 'asked') return
    const query = this.#question.build(randomInt(0x1_0000), hasEdns)
    let isReceived = false
    const receive: Receiver = (answer, error) => {
      if (this.#isOver || isReceived || attempt.state !== 'asked') return
      isReceived = true
      if (isSpare && answer === undefined) return
      attempt.hasResponded ||= answer !== undefined
      if (shortages.some((code) => hasCode(error, code))) attempt.shortage = error
      const isOwn = !this.#question.isRelayed
      // Some clients use the records that fit, also where TCP is blocked. The others ask again over TCP themselves.
      const isUsable = this.#question.isAwaited && transport === 'udp' && !!answer?.answerCount
      const isPartial = isOwn && answer?.isTruncated === true && !isUsable
      if (isPartial && transport === 'udp') return this.#send(attempt, 'tcp', hasEdns)
      if (isOwn && answer?.rcode === rcodes.formErr && hasEdns)
        return this.#send(attempt, transport, false)
      if (answer === undefined || isPartial || isFailure(answer))
        Object.assign(attempt, { state: 'failed', error: answer })
      else Object.assign(attempt, { state: 'answered', answer })
      this.#askNext()
      this.#decide()
    }
    try {
      const fd = this.#open?.(attempt.server, transport)
      const ask = transport === 'tcp' ? askOverTcp : askOverUdp
      this.#closers.push(ask(attempt.server, fd, query, receive))
    } catch (error) {
      queueMicrotask(() => receive(undefined, error instanceof Error ? error : undefined))
    }
  }

  /** Ends the exchange with the first answer in the order of the servers, once the earlier ones have had their time. */
  #decide(): void {
    const open = this.#attempts.filter(({ state }) => state !== 'failed')
    const at = open.findIndex(({ state }) => state === 'answered')
    const answer = open[at]?.answer
    clearTimeout(this.#patience)
    if (open.length === 0 || at === 0) this.#finish(answer)
    else if (at > 0) {
      const waitMs = open.slice(0, at).every(({ isSilent }) => isSilent)
        ? limits.silentMs
        : limits.orderMs
      this.#patience = setTimeout(
        () => this.#finish(answer),
        Math.max(0, this.#startMs + waitMs - performance.now()),
      )
    }
  }

  #finish(answer: Answer | undefined): void {
    this.#isOver = true
    clearTimeout(this.#retry)
    clearTimeout(this.#patience)
    const failed = this.#question.isRelayed ? this.#attempts.find(({ error }) => error) : undefined
    this.#done(answer ?? failed?.error)
    // The container's answer is sent first.
    setImmediate(() => {
      for (const close of this.#closers.splice(0)) close()
    })
  }
}

/** Sends a query and returns a function that closes its socket. `receive` is never called synchronously. */
function askOverUdp(
  { address, port }: Server,
  fd: number | undefined,
  query: Buffer,
  receive: Receiver,
): () => void {
  const family = address.includes(':') ? 6 : 4
  const socket = createSocket({
    type: `udp${family}`,
    lookup: (text, _, found) => found(null, text, family),
  })
  const fail = (error: Error) => queueMicrotask(() => receive(undefined, error))
  socket.on('error', fail)
  socket.on('message', (message) => {
    // A forged datagram must not end the wait for the real answer.
    const answer = readAnswer(message, query)
    if (answer !== undefined) receive(answer)
  })
  socket.once('connect', () => socket.send(query, (error) => error && fail(error)))
  if (fd !== undefined) socket.bind({ fd })
  socket.connect(port, address)
  return () => socket.close()
}

function askOverTcp(
  { address, port }: Server,
  fd: number | undefined,
  query: Buffer,
  receive: Receiver,
): () => void {
  const socket =
    fd === undefined ? connect({ host: address, port, noDelay: true }) : new Socket({ fd })
  let received = Buffer.alloc(0)
  socket.on('error', (error) => receive(undefined, error))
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
