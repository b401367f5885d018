/**
 * `tls-load CERTIFICATE NAME ADDRESS [PROXY]` makes TLS connections for a second, with one request each, and prints their
 * rate. curl would spend most of its time on a new OpenSSL context for each connection.
 */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { connect as connectTcp, type Socket } from 'node:net'
import { connect, createSecureContext } from 'node:tls'

const atOnce = 8
const warmUpMs = 300
const measuredMs = 1_000

const [certificate = '', servername = '', address = '', proxy] = process.argv.slice(2)
const secureContext = createSecureContext({ ca: readFileSync(certificate) })

async function open(): Promise<Socket> {
  const [host, port = 443] = (proxy ?? address).split(':')
  const socket = connectTcp({ host, port: Number(port), noDelay: true })
  await once(socket, 'connect')
  if (proxy === undefined) return socket
  socket.write(`CONNECT ${servername}:443 HTTP/1.1\r\nHost: ${servername}:443\r\n\r\n`)
  assert.match(String(await once(socket, 'data')), /^HTTP\/1\.1 200 /)
  return socket
}

async function request(): Promise<void> {
  const socket = connect({ socket: await open(), servername, secureContext })
  socket.write(`GET / HTTP/1.1\r\nHost: ${servername}\r\n\r\n`)
  assert.match(String(await once(socket, 'data')), /^HTTP\/1\.1 200 /)
  await once(socket.resume(), 'close')
}

const startMs = performance.now() + warmUpMs
let count = 0
await Promise.all(
  Array.from({ length: atOnce }, async () => {
    for (;;) {
      await request()
      if (performance.now() > startMs + measuredMs) return
      if (performance.now() > startMs) count++
    }
  }),
)
console.log((count * 1000) / measuredMs)
