/**
 * Many concurrent TCP connections to one destination:
 *
 *   serve PORT                 send each client the source port that the server saw
 *   open ADDRESS PORT COUNT    connect 16 at a time, reset all when all are open, and print the ports
 */
import { connect, createServer, type Socket } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'

const [what = '', ...rest] = process.argv.slice(2)
const atOnce = 16
const patienceMs = 10_000

function serve(port: number): void {
  const server = createServer((socket) => {
    socket.write(`${socket.remotePort}`)
    socket.on('error', () => socket.destroy())
  })
  server.listen(port, () => process.stdout.write('ready\n'))
}

/** Returns the source port that the server saw, or undefined if the connection failed. */
function ask(socket: Socket): Promise<string | undefined> {
  return new Promise((resolve) => {
    socket.setTimeout(patienceMs, () => resolve(undefined))
    socket.on('error', () => resolve(undefined))
    socket.once('data', (text) => resolve(`${text}`))
  })
}

/** Opens the connections, and stops at the first failure. */
async function open(host: string, port: number, count: number): Promise<void> {
  const [sockets, seen]: [Socket[], string[]] = [[], []]
  const turns = Array.from({ length: atOnce }, async () => {
    while (sockets.length < count) {
      const socket = connect({ host, port })
      sockets.push(socket)
      const reply = await ask(socket)
      if (reply === undefined) return
      seen.push(reply)
    }
  })
  await Promise.all(turns)
  for (const [at, socket] of sockets.entries()) {
    if (socket.connecting || socket.destroyed) socket.destroy()
    else socket.resetAndDestroy()
    // The agent must see each reset, and its queue is short.
    if (at % atOnce === 0) await delay(20)
  }
  process.stdout.write(seen.join(' '))
}

if (what === 'serve') serve(Number(rest[0]))
else await open(rest[0] ?? '', Number(rest[1]), Number(rest[2]))
