/** An HTTP server that can delay its response, and its client, in any network namespace. */
import { EventEmitter, once } from 'node:events'
import { createServer, Socket } from 'node:net'
import { text } from 'node:stream/consumers'
import { bindSocket } from '../traffic/sockets.ts'

/** The time after which a connection counts as hanging. */
const hangMs = 20_000

/** Emits the path of each delayed request, with the function that responds to it. */
const arrivals = new EventEmitter()
let delayed = 0

/** Serves the page `reached ADDRESS` on all addresses of a namespace. Returns the function that ends the server. */
export async function servePages(namespace: string, port: number): Promise<() => void> {
  const open = new Set<Socket>()
  const server = createServer({ allowHalfOpen: true }, (client) => {
    open.add(client)
    client.on('close', () => open.delete(client)).on('error', () => client.destroy())
    const address = client.localAddress?.replace('::ffff:', '')
    const respond = () => client.end(`HTTP/1.0 200 OK\r\n\r\nreached ${address}\n`)
    client.once('data', (request) => {
      if (!arrivals.emit(String(request).split(' ')[1] ?? '', respond)) respond()
    })
  })
  await once(server.listen({ fd: bindSocket(namespace, 'tcp', '::', port) }), 'listening')
  return () => {
    server.close()
    for (const client of open) client.destroy()
  }
}

/** The place of a client, and the address of its server. */
export interface Path {
  readonly namespace: string
  readonly host: string
  readonly port: number
}

/** Returns the response, or the error. */
export function fetchPage(path: Path, url = '/'): Promise<string> {
  const { socket, response } = request(path, url)
  return unlessHanging(socket, response)
}

/** Sends a request whose response the server delays. Returns a function that releases it, and acts like `fetchPage`. */
export async function openPage(path: Path, isHalfClosed: boolean): Promise<() => Promise<string>> {
  const url = `/delayed/${delayed++}`
  const arrival = once(arrivals, url)
  const { socket, response } = request(path, url)
  if (isHalfClosed) socket.end()
  const first = await unlessHanging(socket, Promise.race([arrival, response]))
  return async () => {
    if (typeof first === 'string') return `at its start: ${first}`
    first[0]()
    return unlessHanging(socket, response)
  }
}

function request({ namespace, host, port }: Path, url: string) {
  const fd = bindSocket(namespace, 'tcp', host.includes(':') ? '::' : '0.0.0.0', 0)
  // Node.js would assume that the socket is connected and start reading.
  const options = { fd, manualStart: true }
  const socket = new Socket(options).connect({ host, port })
  socket.write(`GET ${url} HTTP/1.0\r\n\r\n`)
  return { socket, response: text(socket).catch(String) }
}

function unlessHanging<T>(socket: Socket, result: Promise<T>): Promise<T> {
  const timer = setTimeout(() => socket.destroy(new Error('no response')), hangMs)
  return result.finally(() => clearTimeout(timer))
}
