/**
 * A DNS server in a container's network namespace that resolves the containers that its runtime does not. With
 * Docker, these are the containers on other hosts:
 *
 *   query to 127.0.0.11:53 ─┬─ for a remote container ──▶ the agent's socket
 *                           └─ all others ──────────────▶ Docker's DNS server
 *
 * The kernel separates the queries (redirect.ts), so no other name depends on the agent.
 */
import { createSocket, type Socket } from 'node:dgram'
import { once } from 'node:events'
import { setImmediate } from 'node:timers/promises'
import createDebug from 'debug'
import dns from 'dns-packet'
import type { Sandboxes } from '../sandboxes.ts'
import { fromDocker, type Redirect } from './redirect.ts'

const log = createDebug('midonet:driver')

const limits = {
  /** The TTL is short because a name disappears with its container. */
  ttlS: 5,
  /** RFC 1035, 4.2.1. */
  messageSize: 512,
  /** The maximum queries per second from a container. Further queries are dropped. */
  queriesPerSecond: 1_000,
} as const

const serverFailure = 2

/** IPv4 and IPv6 addresses by lower-case name. */
export type NameTable = ReadonlyMap<string, readonly string[]>

/** A failure to redirect queries to the server. The message includes the output of nft. */
export class NameServerError extends Error {
  override readonly name = 'NameServerError'
  readonly code = 'NAME_FILTER'
}

/** The DNS server of a single container. */
export class NameServer {
  readonly sandbox: string
  readonly #sandboxes: Sandboxes
  readonly #redirect: Redirect
  #socket: Socket | undefined
  #names: NameTable = new Map()
  #later: NameTable | undefined
  /** The names that the kernel redirects to this server, or undefined before the table is installed. */
  #filtered: string | undefined
  #rate = { second: 0, count: 0 }

  constructor(sandboxes: Sandboxes, sandbox: string, redirect: Redirect = fromDocker) {
    this.#sandboxes = sandboxes
    this.#redirect = redirect
    this.sandbox = sandbox
  }

  /** Replaces the names that the server resolves. An empty table removes the redirect. Rejects on failure. */
  async serve(names: NameTable, later?: NameTable): Promise<void> {
    if (names.size > 0 || this.#redirect.takesAllNames) this.#socket ??= await this.#listen()
    this.#later = later
    const filtered = [...names.keys()].join()
    try {
      if (filtered === this.#filtered) return
      // The queries for a removed name arrive here until the kernel has the new table.
      this.#names = new Map([...this.#names, ...names])
      const filter = this.#redirect.filter([...names.keys()], this.#socket?.address().port ?? 0)
      const { code, stderr } = await this.#sandboxes.enter(this.sandbox, () =>
        this.#sandboxes.nft(filter),
      )
      if (code !== 0) throw new NameServerError(`nft: ${stderr.split('\n')[0] || 'not installed'}`)
      this.#filtered = filtered
      await setImmediate()
    } finally {
      this.#names = names
    }
  }

  /** Closes the socket, which would otherwise keep the namespace of a removed container alive. */
  close(): void {
    this.#socket?.close()
    this.#socket = undefined
  }

  async #listen(): Promise<Socket> {
    // Node creates the socket after the address lookup, which must finish before the thread leaves the
    // namespace.
    const family = this.#redirect.address.includes(':') ? 6 : 4
    const socket = createSocket({
      type: `udp${family}`,
      lookup: (address, _, found) => found(null, address, family),
    })
    socket.on('error', (error) => log('name server in %s: %s', this.sandbox, error))
    socket.on('message', (question, { address, port }) => {
      const response =
        port !== 0 && this.#isWithinRate()
          ? respondToQuery(question, this.#names, this.#later)
          : undefined
      if (response !== undefined) socket.send(response, port, address)
    })
    try {
      const listening = once(socket, 'listening')
      this.#sandboxes.enter(this.sandbox, () => socket.bind(0, this.#redirect.address))
      await listening
      return socket.unref()
    } catch (error) {
      socket.close()
      throw error
    }
  }

  #isWithinRate(): boolean {
    const second = Math.floor(performance.now() / 1000)
    if (second !== this.#rate.second) this.#rate = { second, count: 0 }
    return ++this.#rate.count <= limits.queriesPerSecond
  }
}

/** Returns the response to a DNS message, or undefined if it is not a query. The addresses in `later` come last. */
export function respondToQuery(
  message: Buffer,
  names: NameTable,
  later?: NameTable,
): Buffer | undefined {
  const { id = 0, type: kind, flags: queryFlags = 0, questions = [] } = decode(message) ?? {}
  const [question] = questions
  if (kind !== 'query' || question === undefined || questions.length > 1) return undefined
  const { name, type } = question
  const addresses = names.get(name.toLowerCase())
  const recordsOf = (listed: readonly string[] = []) =>
    listed
      .map(
        (data) =>
          ({ name, type: data.includes(':') ? 'AAAA' : 'A', ttl: limits.ttlS, data }) as const,
      )
      .filter((record) => record.type === type)
  const all = recordsOf(addresses)
  const last = all.length === 0 ? [] : recordsOf(later?.get(name.toLowerCase()))
  // Clients use the first record. Rotating by the random query id spreads them over a service's containers.
  const first = id % (all.length || 1)
  // Docker may now own a name that was just removed. SERVFAIL makes the client retry instead of caching.
  const outcome = addresses === undefined ? serverFailure : dns.AUTHORITATIVE_ANSWER
  const flags = (queryFlags & dns.RECURSION_DESIRED) | dns.RECURSION_AVAILABLE | outcome
  const answers: dns.Answer[] = []
  const response = { id, type: 'response', flags, questions, answers } as const
  // Records that do not fit are omitted without the TC flag, because a retry over TCP would reach Docker.
  for (const record of [...all.slice(first), ...all.slice(0, first), ...last]) {
    if (dns.encodingLength({ ...response, answers: [...answers, record] }) > limits.messageSize)
      break
    answers.push(record)
  }
  return dns.encode(response)
}

function decode(message: Buffer): dns.Packet | undefined {
  try {
    return message.length > limits.messageSize ? undefined : dns.decode(message)
  } catch {
    return undefined
  }
}
