/**
 * The optional Docker API proxy, which adds the ports that Docker omits for the networks of a plugin.
 *
 * Only the head of a connection's first request is parsed. It gains `Connection: close`, so every request arrives
 * on a new connection, and all further bytes are relayed. An HTTP proxy library would re-frame the messages, but
 * attach and exec take over the connection, with or without an upgrade, and depend on half-closed sockets.
 */
import { once } from 'node:events'
import { STATUS_CODES } from 'node:http'
import { createServer, type Socket } from 'node:net'
import createDebug from 'debug'
import { keepSocket } from '../api/kept-socket.ts'
import { serveOnSocket } from '../api/socket.ts'
import type { Core, Feature } from '../core/core.ts'
import type { Settings } from '../core/settings.ts'
import type { Scope } from '../runtime/scope.ts'
import { errorMessage } from '../values/error.ts'
import { addPorts } from './ports.ts'
import { DockerSocket, readUntil, relayRequest, relayResponse } from './relay.ts'

const log = createDebug('midonet:proxy')

/** The limits of the proxy. A connection has no time limit after the head of its request. */
export const limits = {
  /** Docker has the same two limits on the head of a request. */
  headSizeMax: 1024 * 1024,
  headMs: 300_000,
  /** A larger inspect or list response is relayed unchanged. */
  responseSizeMax: 16 * 1024 * 1024,
  /** How long a client may continue to send after an error response. */
  lingerMs: 2_000,
} as const

/** Docker accepts a bare LF as the end of a line, as RFC 9112 allows. */
const headEnd = /\r?\n\r?\n/
const containerQuery = /^GET (\/v[\d.]+)?\/containers\/([^?\s]+\/)?json(\?\S*)? HTTP\/1\.[01]$/

/** Starts the proxy if the settings enable it. Docker may start later. @throws SocketError */
export async function startDockerProxy(
  scope: Scope,
  {
    settings,
    store,
    containers,
  }: Pick<Core, 'store' | 'containers'> & {
    readonly settings: Pick<Settings, 'dockerProxySocket' | 'dockerSocket'>
  },
): Promise<Feature> {
  const { dockerProxySocket, dockerSocket } = settings
  if (dockerProxySocket === undefined) return {}
  const fill = (body: string) => addPorts({ store, ...containers }, body)
  const clients = new Set<Socket>()
  const accept = (client: Socket) => {
    clients.add(client)
    client.on('error', (error) => log('client: %s', error))
    client.once('close', () => clients.delete(client))
    serve(client, dockerSocket, fill).catch((error) => reject(client, 503, errorMessage(error)))
  }
  const create = () => createServer({ allowHalfOpen: true }, accept)
  keepSocket(scope, 'docker-proxy-socket', await serveOnSocket(dockerProxySocket, create))
  // The server closes only after its clients.
  scope.onClose(() => {
    for (const client of clients) client.destroy()
  })
  return {}
}

/** Returns the body of a response with the ports added. */
type Fill = (body: string) => Promise<string>

async function serve(client: Socket, dockerSocket: string, fill: Fill): Promise<void> {
  const timer = setTimeout(() => client.destroy(), limits.headMs)
  const received = await readUntil(client, limits.headSizeMax, (bytes) =>
    headEnd.test(bytes.toString('latin1')),
  )
  clearTimeout(timer)
  const request = splitMessage(received)
  if (received.length === 0) return void client.destroy()
  if (request === undefined)
    return reject(client, 400, 'the request head is incomplete or larger than 1 MiB')
  const docker = new DockerSocket().on('error', (error) => log('Docker: %s', error))
  try {
    await once(docker.connect(dockerSocket), 'connect')
  } catch (error) {
    const problem = `cannot connect to Docker at ${dockerSocket}: ${errorMessage(error)}`
    return reject(client, 502, `${problem}; check that Docker is running`)
  }
  if (client.destroyed) return void docker.destroy()
  const isQuery = containerQuery.test(request.line)
  // The response to HTTP/1.0 is never chunked, so it needs no decoding.
  const line = isQuery ? request.line.replace(/1$/, '0') : request.line
  // The preface of HTTP/2, which gRPC clients send, also looks like the head of a request.
  const isHttp1 = / HTTP\/1\.[01]$/.test(line)
  const headers = closing(request.headers)
  docker.write(isHttp1 ? joinMessage({ line, headers, body: request.body }) : received)
  relayRequest(client, docker)
  if (isQuery) client.write(await readFilled(docker, fill))
  relayResponse(docker, client)
}

/** Reads the response to an inspect or list request and adds the ports. Any other response is unchanged. */
async function readFilled(docker: Socket, fill: Fill): Promise<Buffer> {
  const received = await readUntil(docker, limits.responseSizeMax)
  const response = received.length > limits.responseSizeMax ? undefined : splitMessage(received)
  if (response === undefined || !/^HTTP\/1\.[01] 200 /.test(response.line)) return received
  const body = Buffer.from(await fill(response.body.toString()))
  const kept = response.headers.filter((header) => !/^content-length:/i.test(header))
  const headers = closing([...kept, `Content-Length: ${body.length}`])
  return joinMessage({ line: response.line, headers, body })
}

/** Responds with an error in Docker's format, which clients display. */
function reject(client: Socket, status: number, problem: string): void {
  const message = `MidoNet's Docker API proxy: ${problem}`
  const body = Buffer.from(`${JSON.stringify({ message })}\n`)
  const headers = closing(['Content-Type: application/json', `Content-Length: ${body.length}`])
  const line = `HTTP/1.1 ${status} ${STATUS_CODES[status]}`
  // A client that is still sending would report a broken pipe instead of the response.
  client.end(joinMessage({ line, headers, body })).resume()
  setTimeout(() => client.destroy(), limits.lingerMs).unref()
}

/** An HTTP message. `body` contains the bytes that were received after the head. */
interface Message {
  readonly line: string
  readonly headers: readonly string[]
  readonly body: Buffer
}

function splitMessage(bytes: Buffer): Message | undefined {
  const text = bytes.toString('latin1', 0, 2 * limits.headSizeMax)
  const end = headEnd.exec(text)
  if (end === null) return undefined
  const [line = '', ...headers] = text.slice(0, end.index).split(/\r?\n/)
  return { line, headers, body: bytes.subarray(end.index + end[0].length) }
}

function joinMessage({ line, headers, body }: Message): Buffer {
  return Buffer.concat([Buffer.from([line, ...headers, '', ''].join('\r\n'), 'latin1'), body])
}

/** Marks a message as the last on its connection. `Connection: Upgrade` stays, and a successful upgrade prevails. */
function closing(headers: readonly string[]): readonly string[] {
  const kept = headers.filter((header) => !/^connection:\s*(keep-alive|close)\s*$/i.test(header))
  return [...kept, 'Connection: close']
}
