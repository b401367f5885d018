/**
 * Sockets in an endpoint's namespace. The server replies with the client's address and the byte count.
 *
 *   serve PORT                           serve TCP and UDP
 *   tcp | udp ADDRESS PORT BYTES MS      send BYTES and print the reply, or `silence` after MS
 */
import { createSocket, type Socket } from 'node:dgram'
import { connect, createServer } from 'node:net'

const [what = '', ...rest] = process.argv.slice(2)

function serve(port: number): void {
  const tcp = createServer({ allowHalfOpen: true }, (socket) => {
    let length = 0
    socket.on('data', (chunk) => {
      length += chunk.length
    })
    socket.on('end', () =>
      socket.end(`from ${socket.remoteAddress?.replace('::ffff:', '')} got ${length}\n`),
    )
    socket.on('error', () => socket.destroy())
  })
  // The socket is dual-stack if the kernel supports IPv6.
  tcp.once('error', () => tcp.listen(port, '0.0.0.0'))
  tcp.listen(port, '::')
  serveUdp(createSocket({ type: 'udp6', ipv6Only: true }), port)
  const udp = createSocket('udp4')
  udp.once('listening', () => process.stdout.write('ready\n'))
  serveUdp(udp, port)
}

function serveUdp(udp: Socket, port: number): void {
  udp.on('message', (message, { address, port: from }) =>
    udp.send(`from ${address} got ${message.length}\n`, from, address),
  )
  udp.on('error', () => udp.close())
  udp.bind(port)
}

function finish(text: string): never {
  process.stdout.write(text)
  process.exit(0)
}

function ask(address: string, port: number, bytes: number, patienceMs: number): void {
  setTimeout(() => finish('silence\n'), patienceMs)
  const payload = Buffer.alloc(bytes, 1)
  const failed = (error: Error) => finish(`error ${error.message}\n`)
  if (what === 'udp') {
    const socket = createSocket(address.includes(':') ? 'udp6' : 'udp4')
    socket.on('message', (message) => finish(String(message)))
    socket.on('error', failed)
    socket.send(payload, port, address)
    return
  }
  const socket = connect({ host: address, port })
  let answer = ''
  socket.on('data', (chunk) => {
    answer += chunk
  })
  socket.on('end', () => finish(answer))
  socket.on('error', failed)
  socket.end(payload)
}

if (what === 'serve') serve(Number(rest[0]))
else ask(rest[0] ?? '', Number(rest[1]), Number(rest[2]), Number(rest[3]))
