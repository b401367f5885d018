/**
 * Client and server for the comparison with Docker's bridge driver. The server replies with the client's
 * address.
 *
 *    serve NAME PORT…                  TCP and UDP, including broadcasts and 239.1.2.3
 *    tcp | udp ADDRESS PORT [SOURCE]   connects from a source port; prints the reply, the error, or `silence`
 */
import { createSocket } from 'node:dgram'
import { connect, createServer } from 'node:net'

const silenceMs = 1_000 * Number(process.env.T)
const [what = '', first = '', ...rest] = process.argv.slice(2)

/** Formats a client address. An ephemeral port is omitted, because it is random. */
function saw(address = '', port = 0): string {
  return `${first} saw ${address}${port < 1024 ? `:${port}` : ''}\n`
}

function serve(ports: readonly number[]): void {
  let left = ports.length * 2
  const ready = () => {
    if (--left === 0) process.stdout.write('ready\n')
  }
  for (const port of ports) {
    const tcp = createServer((socket) => {
      socket.on('error', () => socket.destroy())
      socket.end(saw(socket.remoteAddress, socket.remotePort))
    })
    tcp.listen(port, '0.0.0.0', ready)
    const udp = createSocket('udp4')
    udp.on('message', (_, from) => udp.send(saw(from.address, from.port), from.port, from.address))
    udp.on('error', () => undefined)
    udp.bind(port, '0.0.0.0', () => {
      // Only containers receive multicast. Other namespaces may have no multicast route.
      if (first === 'web') udp.addMembership('239.1.2.3')
      ready()
    })
  }
}

function finish(text: string): never {
  process.stdout.write(text)
  process.exit(0)
}

function ask(port: number, source: number): void {
  setTimeout(() => finish('silence\n'), silenceMs)
  const failed = (error: NodeJS.ErrnoException) => finish(`${error.code}\n`)
  if (what === 'tcp') {
    const socket = connect({ host: first, port, localPort: source })
    socket.on('data', (text) => finish(String(text)))
    socket.on('error', failed)
    return
  }
  const socket = createSocket('udp4')
  socket.on('message', (text) => finish(String(text)))
  socket.on('error', failed)
  socket.bind(source, () => {
    socket.setBroadcast(true)
    socket.send('hello', port, first)
  })
}

if (what === 'serve') serve(rest.map(Number))
else ask(Number(rest[0]), Number(rest[1] ?? 0))
