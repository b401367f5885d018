/** The client of the agent's API. It uses the local Unix socket, or TLS with a token. */

import { Agent, type ClientRequest, type IncomingMessage, request } from 'node:http'
import { readSmallFile } from '../files/input.ts'
import { decodeText } from '../text/decode.ts'
import { describeNonAscii, unquote } from '../text/typing.ts'
import type { Kind, ObjectOf } from '../topology/model.ts'
import { hasCode, readFailure } from '../values/error.ts'
import { fieldsOf } from '../values/fields.ts'
import { accessAdvice } from './agent-socket.ts'
import { CliError } from './error.ts'

/** A topology object in its JSON form. */
export interface Item {
  readonly id: string
  readonly [field: string]: unknown
}

/** One operation of a transaction. The value of a `patch` is a JSON merge patch (RFC 7396). */
export interface Change {
  readonly op: 'create' | 'put' | 'patch' | 'delete'
  readonly kind: string
  readonly id?: string
  readonly value?: Readonly<Record<string, unknown>>
  readonly cascade?: boolean
}

/** The number of objects of each kind that were deleted along with their owner. */
export type Dependents = Readonly<Record<string, number>>

/** The address of an agent and the credentials for it. */
export interface ClientSettings {
  readonly socketPath: string
  /** The `https://host:port` of a remote agent. It takes precedence over the socket. */
  readonly server?: string | undefined
  /** The files that contain the API token and the server's CA certificate. */
  readonly tokenFile?: string | undefined
  readonly caFile?: string | undefined
}

type Filters = Readonly<Record<string, string>>

const limits = { responseMs: 30_000, responseSizeMax: 256 * 1024 * 1024, pageSize: 10_000 } as const

/** A kind of object that version 0.3.0 has introduced. */
const requiredKind: Kind = 'hostQuery'

/** A client of one agent. It reuses its connection for consecutive requests. */
export class Client {
  readonly #settings: ClientSettings
  readonly #agent = new Agent({ keepAlive: true, maxSockets: 4 })
  #isAgentChecked = false

  constructor(settings: ClientSettings) {
    this.#settings = settings
  }

  /**
   * Rejects an agent before version 0.3.0, which would ignore parts of requests. All requests but that for the status
   * do this first. The status has the version, but it waits for Docker, so the kinds of objects serve instead.
   * @throws CliError
   */
  async checkAgent(): Promise<void> {
    if (this.#isAgentChecked) return
    const { kinds } = fieldsOf((await this.#send('GET', '/v1')).value)
    if (Array.isArray(kinds) && !kinds.includes(requiredKind))
      throw new CliError(
        'REFUSED',
        'the running agent is older than version 0.3.0, which this command requires; upgrade the agent and restart it',
      )
    this.#isAgentChecked = true
  }

  /** Lists all objects of a kind whose fields match the filters. @throws CliError */
  list(kind: string, filters: Filters = {}): Promise<Item[]> {
    return this.#listPages(kind, filters)
  }

  /** Like `list`, with the type of a kind. The agent has validated the objects. @throws CliError */
  objects<K extends Kind>(kind: K, filters: Filters = {}): Promise<ObjectOf<K>[]> {
    return this.#listPages(kind, filters)
  }

  async #listPages<Value>(kind: string, filters: Filters): Promise<Value[]> {
    const query = new URLSearchParams({ ...filters, limit: String(limits.pageSize) })
    const items: Value[] = []
    let path: string | undefined = `/v1/${kind}?${query}`
    while (path !== undefined) {
      const { value, next } = await this.#request('GET', path)
      items.push(...(value as Value[]))
      path = next
    }
    return items
  }

  /** Returns the object with this id, or undefined if it does not exist. */
  async find(kind: string, id: string): Promise<Item | undefined> {
    const [item] = await this.list(kind, { id })
    return item
  }

  /** Applies all operations atomically and returns the resulting objects. @throws CliError */
  async transact(operations: readonly Change[]): Promise<readonly (Item | undefined)[]> {
    const { value } = await this.#request('POST', '/v1/transaction', { operations })
    return (value as { results: { value?: Item }[] }).results.map((result) => result.value)
  }

  /** Deletes an object and the objects that it owns. @throws CliError */
  async removeCascading(kind: string, id: string): Promise<Dependents> {
    const operations: readonly Change[] = [{ op: 'delete', kind, id, cascade: true }]
    const { value } = await this.#request('POST', '/v1/transaction', { operations })
    return (value as { results: { dependents?: Dependents }[] }).results[0]?.dependents ?? {}
  }

  /** Returns Docker's names by port, bridge and router id. The result is empty if the request fails. */
  async names(): Promise<Readonly<Record<string, string>>> {
    try {
      return (await this.call('GET', '/names')) as Readonly<Record<string, string>>
    } catch (error) {
      if (error instanceof CliError) return {}
      throw error
    }
  }

  /** Calls an API route other than the object collections, such as `/trace`. */
  async call(
    method: 'GET' | 'POST' | 'PUT' | 'DELETE',
    path: string,
    body?: unknown,
  ): Promise<unknown> {
    return (await this.#request(method, path, body)).value
  }

  /** Posts a request whose response has one JSON value per line, and passes each on as it arrives. */
  async stream(path: string, body: unknown, receiver: (value: unknown) => void): Promise<void> {
    const { createInterface } = await import('node:readline')
    await this.#request('POST', path, body, async (incoming) => {
      if (incoming.statusCode !== 200) return receive(incoming)
      const lines = createInterface({ input: incoming })
      // An agent that ends in the middle leaves the stream without its last value.
      incoming.on('error', () => lines.close())
      lines.on('error', () => {})
      lines.on('line', (line) => {
        try {
          receiver(parse(line))
        } catch {
          incoming.destroy()
        }
      })
      await new Promise((resolve) => lines.once('close', resolve))
      return { value: undefined, next: undefined }
    })
  }

  close(): void {
    this.#agent.destroy()
  }

  async #request(
    method: string,
    path: string,
    body?: unknown,
    read = receive,
  ): Promise<ApiResponse> {
    // An agent that is starting responds only to this request.
    if (!path.startsWith('/status')) await this.checkAgent()
    return this.#send(method, path, body, false, read)
  }

  async #send(
    method: string,
    path: string,
    body?: unknown,
    isRetry = false,
    read = receive,
  ): Promise<ApiResponse> {
    const text = body === undefined ? undefined : JSON.stringify(body)
    const sent = await this.#open(method, path, isRetry)
    return new Promise((resolve, reject) => {
      sent.on('response', (incoming: IncomingMessage) => {
        read(incoming).then(resolve, reject)
      })
      sent.setTimeout(limits.responseMs, () =>
        sent.destroy(new CliError('UNREACHABLE', 'the agent did not respond; check its log')),
      )
      sent.on('error', (error) => {
        // The agent closed the connection before it had read this request, so a retry is safe.
        const isUnread =
          hasCode(error, 'EPIPE') || (sent.reusedSocket && hasCode(error, 'ECONNRESET'))
        if (isUnread && !isRetry) resolve(this.#send(method, path, body, true, read))
        else reject(unreachable(this.#settings, error))
      })
      sent.end(text)
    })
  }

  /** A retry uses a new connection, because the other idle connections have probably expired too. */
  async #open(method: string, path: string, isRetry: boolean): Promise<ClientRequest> {
    const { server, socketPath, tokenFile, caFile } = this.#settings
    const headers = { 'content-type': 'application/json' }
    if (server === undefined)
      return request({ socketPath, path, method, headers, agent: isRetry ? false : this.#agent })
    const url = urlOf(server, path)
    if (url?.protocol !== 'https:')
      throw new CliError('UNREACHABLE', `invalid server URL ${server}; use https://HOST:PORT`)
    // The https module loads slowly, and few commands need it.
    const https = await import('node:https')
    const token = tokenFile === undefined ? '' : readSecret(tokenFile)
    const ca = caFile === undefined ? {} : { ca: readOption('--ca-file', caFile) }
    return https.request(url, {
      ...ca,
      ...(isRetry && { agent: false }),
      method,
      headers: { ...headers, ...(token !== '' && { authorization: `Bearer ${token}` }) },
    })
  }
}

interface ApiResponse {
  readonly value: unknown
  readonly next: string | undefined
}

/** Builds the request URL. A bare `host:port` implies https. */
function urlOf(server: string, path: string): URL | undefined {
  const base = server.includes('://') ? server : `https://${server}`
  return URL.canParse(path, base) ? new URL(path, base) : undefined
}

function readOption(option: string, path: string): string {
  try {
    return decodeText(readSmallFile(path))
  } catch (error) {
    throw new CliError('REFUSED', `cannot read ${option} ${path}: ${readFailure(error)}`)
  }
}

/** Reads the last word of the first entry, so that a line from the agent's token file also works. */
function readSecret(path: string): string {
  const lines = readOption('--token-file', path).split(/\r\n?|\n/)
  const first = lines.find((line) => line.trim() !== '' && !line.trim().startsWith('#')) ?? ''
  const token = unquote(first.split(/\s#/)[0]?.trim().split(/\s+/).at(-1) ?? '')
  const foreign = describeNonAscii(token)
  if (foreign === undefined) return token
  const where = `${path}: line ${lines.indexOf(first) + 1}`
  throw new CliError(
    'REFUSED',
    `${where}: the token contains ${foreign}; use only printable ASCII characters`,
  )
}

async function receive(incoming: IncomingMessage): Promise<ApiResponse> {
  const parts: Buffer[] = []
  let size = 0
  for await (const part of incoming) {
    size += part.length
    if (size > limits.responseSizeMax)
      throw new CliError('UNREACHABLE', "the agent's response exceeds 256 MiB")
    parts.push(part)
  }
  const text = Buffer.concat(parts).toString()
  const value = parse(text)
  if ((incoming.statusCode ?? 500) < 300)
    return { value, next: /<([^>]+)>; rel="next"/.exec(String(incoming.headers.link))?.[1] }
  const { message, code, operation } = fieldsOf(value) as {
    message?: string
    code?: string
    operation?: number
  }
  throw new CliError(
    'REFUSED',
    message?.replace(
      /send the header Authorization.*/,
      'pass a file with a valid token to --token-file',
    ) ?? `the agent returned HTTP status ${incoming.statusCode}`,
    {
      cause: code,
      operation,
    },
  )
}

function parse(text: string): unknown {
  try {
    return text === '' ? undefined : JSON.parse(text)
  } catch (error) {
    throw new CliError('UNREACHABLE', "the agent's response is not valid JSON", { cause: error })
  }
}

function unreachable({ socketPath, server }: ClientSettings, error: Error): Error {
  if (error instanceof CliError) return error
  const code = 'code' in error ? error.code : undefined
  const isUntrusted = /^(DEPTH_ZERO_SELF|SELF_SIGNED|UNABLE_TO_)/.test(String(code))
  const remedy = isUntrusted ? "; pass the server's CA certificate with --ca-file" : ''
  const what =
    server !== undefined
      ? `${server}: ${error.message}${remedy}`
      : code === 'ENOENT' || code === 'ECONNREFUSED'
        ? `the agent is not running (cannot connect to ${socketPath}); start it with: midonet agent`
        : code === 'EACCES'
          ? `permission denied for ${socketPath}; ${accessAdvice}`
          : `the connection to the agent failed (${error.message}); check its log`
  return new CliError('UNREACHABLE', what, { cause: error })
}
