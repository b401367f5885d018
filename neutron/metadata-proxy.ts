/**
 * A proxy for VM requests to 169.254.169.254, which adds the instance's identity and forwards them to nova's
 * metadata service. The identity comes from the source alias (topology/metadata.ts), never from the request's
 * content.
 */
import { createHmac } from 'node:crypto'
import http, { type IncomingMessage, type Server, type ServerResponse } from 'node:http'
import https from 'node:https'
import type { Socket } from 'node:net'
import { pipeline } from 'node:stream'
import createDebug from 'debug'
import { recordId } from '../api/neutron-objects/cloud.ts'
import { parseIp } from '../packet/address.ts'
import { readAlias } from '../topology/metadata.ts'
import type { Reader } from '../topology/store/store.ts'

const log = createDebug('midonet:neutron')

const limits = {
  connections: 1_024,
  /** The maximum number of connections from a single VM. */
  connectionsPerVm: 16,
  /** The only body that a VM posts is a password. */
  bodySize: 16 * 1024,
  requestMs: 10_000,
  responseMs: 30_000,
} as const

/** Nova's metadata service. */
export interface Nova {
  readonly url: string
  /** Nova's `metadata_proxy_shared_secret`. */
  readonly secret: string
  /** The CA certificates for HTTPS, if they are not the public ones. */
  readonly ca?: Buffer | undefined
  /** Receives the reason for each failed request, and undefined after each response. */
  readonly report: (failure: string | undefined) => void
}

/** Creates the proxy server. The caller starts listening. */
export function createMetadataProxy(reader: Reader, nova: Nova): Server {
  const bounds = { requestTimeout: limits.requestMs, headersTimeout: limits.requestMs }
  const server = http.createServer(bounds, (request, response) => {
    const { method = '', url = '', headers, socket } = request
    const identity = identify(reader, socket, nova.secret)
    if (identity === undefined)
      response.writeHead(404).end('the port does not belong to an instance\n')
    else if (!/^(GET|HEAD|POST)$/.test(method)) response.writeHead(405).end()
    else if (!/^\/[!-~]*$/.test(url) || 'transfer-encoding' in headers)
      response.writeHead(400).end()
    else if (Number(headers['content-length']) > limits.bodySize) response.writeHead(413).end()
    else forward(request, response, nova, identity)
  })
  server.maxConnections = limits.connections
  server.maxRequestsPerSocket = 100
  server.timeout = 2 * limits.responseMs
  const counts = new Map<number, number>()
  server.on('connection', (socket) => {
    const { tunnelKey } = aliasOf(socket)
    const count = (by: number) => {
      const sum = (counts.get(tunnelKey) ?? 0) + by
      if (sum === 0) counts.delete(tunnelKey)
      else counts.set(tunnelKey, sum)
      return sum
    }
    socket.once('close', () => count(-1))
    if (count(1) > limits.connectionsPerVm) socket.destroy()
  })
  return server
}

function aliasOf({ remoteAddress = '' }: Socket): ReturnType<typeof readAlias> {
  return readAlias(parseIp(remoteAddress.replace('::ffff:', '')) ?? 0)
}

/** Returns the headers that identify the requesting instance to nova. */
function identify(
  reader: Reader,
  socket: Socket,
  secret: string,
): Record<string, string> | undefined {
  const { tunnelKey, index } = aliasOf(socket)
  const id = reader.list('binding').find((binding) => binding.tunnelKey === tunnelKey)?.id ?? ''
  const port = reader.get('port', id)
  const address = port?.kind === 'bridge' ? port.stations?.[0]?.addresses[index] : undefined
  const given = reader.get('neutron', recordId('ports', id))?.given
  const instance = `${given?.device_id ?? ''}`
  const project = `${given?.project_id ?? ''}`
  // A port's owner can set the device id to any text.
  if (address === undefined || ![instance, project].every((id) => /^[\w-]+$/.test(id)))
    return undefined
  return {
    'X-Instance-ID': instance,
    'X-Instance-ID-Signature': createHmac('sha256', secret).update(instance).digest('hex'),
    'X-Tenant-ID': project,
    'X-Forwarded-For': address,
  }
}

function forward(
  request: IncomingMessage,
  response: ServerResponse,
  { url, ca, report }: Nova,
  identity: Readonly<Record<string, string>>,
): void {
  const base = new URL(url)
  const upstream = (base.protocol === 'https:' ? https : http).request(base, {
    method: request.method ?? 'GET',
    path: request.url ?? '/',
    headers: { ...identity, 'Content-Length': request.headers['content-length'] ?? 0 },
    signal: AbortSignal.timeout(limits.responseMs),
    agent: false,
    ca,
  })
  upstream.on('response', (upstreamResponse) => {
    report(undefined)
    for (const name of ['content-type', 'content-length'] as const)
      if (upstreamResponse.headers[name] !== undefined)
        response.setHeader(name, upstreamResponse.headers[name])
    response.statusCode = upstreamResponse.statusCode ?? 502
    pipeline(upstreamResponse, response, (error) => error && log('metadata: %s', error.message))
  })
  upstream.on('error', (error) => {
    // A VM that closes its connection aborts the request, which is not a fault of the service.
    if (!response.destroyed) report(error.message)
    if (response.headersSent) response.destroy()
    else response.writeHead(502).end("nova's metadata service is not responding\n")
  })
  response.once('close', () => upstream.destroy())
  request.pipe(upstream)
}
