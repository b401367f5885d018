/**
 * The servers and clients for tests that need a separate process. Other tests use `Sockets`.
 *
 *   serve PORT… [--reply KIND] [--name NAME] [--address ADDRESS] [--group GROUP]
 *       Serves TCP and UDP, and prints its PID when it is ready. `replies` has the kinds.
 *   tcp | udp ADDRESS PORT BYTES MS [--from PORT]
 *       Sends BYTES, and prints the reply, `error MESSAGE`, or `silence` after MS.
 *   poll ADDRESS PORT COUNT
 *       Opens COUNT TCP connections in sequence, and prints their replies.
 *   talk tcp | udp ADDRESS PORT FILE
 *       Sends on one socket until FILE exists, and prints each reply, `-` for no reply, or `error CODE`.
 *   crowd ADDRESS PORT COUNT
 *       Opens COUNT connections to an echo server, resets them, and prints the source ports that the server saw.
 *   call ADDRESS PORT COUNT WITNESS…
 *       Sends one datagram to echo servers, waits for COUNT replies and for each witness to reply to a sentinel,
 *       and prints who replied to the datagram.
 */
import { createSocket, type Socket as Datagrams } from 'node:dgram'
import { on, once } from 'node:events'
import { existsSync } from 'node:fs'
import { connect, createServer, type Socket } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { slowness } from '../slowness.ts'

const limits = {
  /** Only a failing test waits this long for a reply. */
  replyMs: 30_000 * slowness,
  callMs: 20_000 * slowness,
  crowdReplyMs: 10_000,
  /** The number of connections that a crowd opens at a time. */
  atOnce: 16,
  /** The interval of `talk`. On an emulated machine, a dozen faster clients would starve the agent. */
  pauseMs: 100 * slowness,
  /** The maximum number of messages of `talk`. */
  messages: 3_000,
} as const

const { values: options, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    reply: { type: 'string', default: 'count' },
    name: { type: 'string', default: '' },
    address: { type: 'string' },
    group: { type: 'string' },
    from: { type: 'string', default: '0' },
  },
})

interface Peer {
  readonly address: string
  readonly port: number
}

/** How a server answers a connection and a datagram. */
interface Reply {
  tcp(socket: Socket, peer: Peer): void
  udp(message: Buffer, peer: Peer): string | Buffer
}

/** An ephemeral port is omitted, because it is random. */
function describeClient({ address, port }: Peer): string {
  return `${options.name} saw ${address}${port < 1024 ? `:${port}` : ''}\n`
}

const replies: Readonly<Record<string, Reply>> = {
  /** The client's address and the number of bytes that it has sent. */
  count: {
    tcp: (socket, { address }) =>
      socket.resume().on('end', () => socket.end(`from ${address} got ${socket.bytesRead}\n`)),
    udp: ({ length }, { address }) => `from ${address} got ${length}\n`,
  },
  /** The server's name, for each message. */
  name: {
    tcp: (socket) =>
      socket.on('data', () => socket.write(options.name)).on('end', () => socket.end()),
    udp: () => options.name,
  },
  /** The server's name and the client's address, without waiting for input. */
  client: {
    tcp: (socket, peer) => socket.resume().end(describeClient(peer)),
    udp: (_, peer) => describeClient(peer),
  },
  /** The input. A connection begins with the client's address and port. */
  echo: {
    tcp(socket, { address, port }) {
      socket.write(`from ${address} ${port}\n`)
      socket.pipe(socket)
    },
    udp: (message) => message,
  },
}

function datagramsFor(address: string): Datagrams {
  return address.includes(':')
    ? createSocket({ type: 'udp6', ipv6Only: true })
    : createSocket('udp4')
}

async function serve(port: number, reply: Reply): Promise<void> {
  const tcp = createServer({ allowHalfOpen: true }, (socket) => {
    socket.on('error', () => socket.destroy())
    const address = socket.remoteAddress?.replace('::ffff:', '') ?? ''
    reply.tcp(socket, { address, port: socket.remotePort ?? 0 })
  })
  // Without an address, the socket is dual-stack if the kernel supports IPv6.
  await once(tcp.listen(port, options.address), 'listening')
  const hasIpv6 = Object(tcp.address()).family === 'IPv6'
  const everyAddress = hasIpv6 ? ['::', '0.0.0.0'] : ['0.0.0.0']
  for (const address of options.address === undefined ? everyAddress : [options.address]) {
    const udp = datagramsFor(address)
    await once(udp.bind(port, address), 'listening')
    udp.on('message', (message, peer) =>
      udp.send(reply.udp(message, peer), peer.port, peer.address),
    )
    // A reply that cannot be sent must not end the server.
    udp.on('error', () => {})
    if (options.group !== undefined && !address.includes(':')) udp.addMembership(options.group)
  }
}

function describeError(error: unknown): string {
  return `error ${Object(error).code}`
}

/** Sends a request on a new socket, and returns the whole reply. */
async function request(over: string, host: string, port: number, bytes: Buffer): Promise<string> {
  const localPort = Number(options.from)
  if (over === 'tcp') {
    let reply = ''
    for await (const chunk of connect({ host, port, localPort }).end(bytes)) reply += chunk
    return reply
  }
  const socket = datagramsFor(host)
  await once(socket.bind(localPort), 'listening')
  socket.setBroadcast(true)
  socket.send(bytes, port, host, (error) => error && socket.emit('error', error))
  return String((await once(socket, 'message'))[0])
}

function ask(over: string, [host = '', port, size, withinMs]: readonly string[]): Promise<string> {
  const reply = request(over, host, Number(port), Buffer.alloc(Number(size), 1))
  return Promise.race([
    reply.catch(({ message }) => `error ${message}`),
    sleep(Number(withinMs), 'silence'),
  ])
}

async function poll([host = '', port, count]: readonly string[]): Promise<string> {
  const answers: string[] = []
  while (answers.length < Number(count)) {
    const socket = connect({ host, port: Number(port) })
    socket.write('x')
    const reply = once(socket, 'data', { signal: AbortSignal.timeout(limits.replyMs) })
    answers.push(await reply.then(String, describeError))
    socket.destroy()
  }
  return answers.join(' ')
}

async function talk([over, host = '', port, stopFile = '']: readonly string[]): Promise<string> {
  const socket = over === 'tcp' ? connect({ host, port: Number(port) }) : datagramsFor(host)
  if ('send' in socket) socket.connect(Number(port), host)
  await once(socket, 'connect', { signal: AbortSignal.timeout(limits.replyMs) })
  let received = '-'
  const onReply = (reply: Buffer) => {
    // Delayed replies of a connection arrive together, so each name is counted once.
    received = [...new Set(String(reply))].join('')
  }
  const onError = (error: Error) => {
    received = describeError(error)
  }
  if ('send' in socket) socket.on('message', onReply).on('error', onError)
  else socket.on('data', onReply).on('error', onError)
  for (let left = limits.messages; left > 0 && !existsSync(stopFile); left--) {
    if ('send' in socket) socket.send('x')
    else socket.write('x')
    await sleep(limits.pauseMs)
    process.stdout.write(`${received} `)
    if (received.startsWith('error')) break
    received = '-'
  }
  return ''
}

/** Each turn stops at its first failure. */
async function crowd([host = '', port, count]: readonly string[]): Promise<string> {
  const sockets: Socket[] = []
  const seen: string[] = []
  const turn = async () => {
    while (sockets.length < Number(count)) {
      const socket = connect({ host, port: Number(port) }).on('error', () => {})
      sockets.push(socket)
      const signal = AbortSignal.timeout(limits.crowdReplyMs)
      const [greeting] = await once(socket, 'data', { signal })
      seen.push(String(greeting).trim().split(' ')[2] ?? '')
    }
  }
  const noteError = (error: unknown) => seen.push(describeError(error))
  await Promise.all(Array.from({ length: limits.atOnce }, () => turn().catch(noteError)))
  for (const [at, socket] of sockets.entries()) {
    if (socket.connecting || socket.destroyed) socket.destroy()
    else socket.resetAndDestroy()
    // The agent must see each reset, and its queue is short.
    if (at % limits.atOnce === 0) await sleep(20)
  }
  return seen.join(' ')
}

async function call([address = '', port, count, ...witnesses]: readonly string[]): Promise<string> {
  const socket = datagramsFor(address)
  const received = new Set<string>()
  const awaited = new Set(witnesses)
  await once(socket.bind(0), 'listening')
  socket.setBroadcast(true)
  socket.setMulticastTTL(4)
  socket.send('who', Number(port), address)
  const signal = AbortSignal.timeout(limits.callMs)
  try {
    for await (const [message, from] of on(socket, 'message', { signal })) {
      if (String(message) === 'sentinel') awaited.delete(from.address)
      // A witness that received the datagram answers it before it answers the sentinel.
      else if (received.add(from.address).size === Number(count))
        for (const witness of witnesses) socket.send('sentinel', Number(port), witness)
      if (awaited.size === 0) break
    }
  } catch (error) {
    received.add(describeError(error))
  }
  return [...received].sort().join(' ')
}

const clients: Readonly<Record<string, (words: readonly string[]) => Promise<string>>> = {
  tcp: (words) => ask('tcp', words),
  udp: (words) => ask('udp', words),
  poll,
  talk,
  crowd,
  call,
}

const [command = '', ...words] = positionals
const reply = replies[options.reply]
const client = clients[command]
if (command === 'serve' && reply !== undefined) {
  for (const port of words) await serve(Number(port), reply)
  process.stdout.write(`${process.pid}\n`)
} else if (client !== undefined) {
  const output = await client(words)
  // The sockets and timers of a client may still be open.
  process.stdout.write(`${output.trimEnd()}\n`, () => process.exit(0))
} else throw new RangeError(`unknown arguments: ${process.argv.slice(2).join(' ')}`)
