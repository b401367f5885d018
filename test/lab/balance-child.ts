/**
 * The servers and clients of the load balancing tests. A server replies to everything with its name.
 *
 *   serve PORT NAME                      serve TCP and UDP, and print the PID when ready
 *   poll ADDRESS PORT COUNT              open COUNT TCP connections in sequence, and print who replied
 *   talk tcp | udp ADDRESS PORT FILE     send on one socket every 100 ms until FILE exists, and print
 *                                        who replied, `-` for no reply, or `error CODE`
 *
 * All results are printed on one line.
 */
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { connect, createServer, type Socket } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { slowness } from './slowness.ts'

const patienceMs = 30_000 * slowness
/** On an emulated machine, a dozen faster clients would starve the agent. */
const pauseMs = 100 * slowness
/** The maximum number of messages on one socket. */
const limitTalk = 3_000
const [what = '', ...rest] = process.argv.slice(2)

function serve(port: number, name: string): void {
  createServer((socket) => {
    socket.on('data', () => socket.write(name))
    socket.on('error', () => socket.destroy())
  }).listen(port, '::')
  const udp = createSocket('udp6')
  udp.on('message', (_, { address, port: from }) => udp.send(name, from, address))
  udp.bind(port, () => process.stdout.write(`${process.pid}\n`))
}

function codeOf(error: unknown): string {
  return `error ${Reflect.get(error instanceof Error ? error : {}, 'code')}`
}

async function openTcp(host: string, port: number): Promise<Socket> {
  const socket = connect({ host, port })
  await once(socket, 'connect', { signal: AbortSignal.timeout(patienceMs) })
  return socket
}

async function pollOne(host: string, port: number): Promise<string> {
  try {
    const socket = await openTcp(host, port)
    socket.write('x')
    const [answer] = await once(socket, 'data', { signal: AbortSignal.timeout(patienceMs) })
    socket.destroy()
    return String(answer)
  } catch (error) {
    return codeOf(error)
  }
}

async function poll(host: string, port: number, count: number): Promise<void> {
  const answers: string[] = []
  for (let left = count; left > 0; left--) answers.push(await pollOne(host, port))
  process.stdout.write(`${answers.join(' ')}\n`)
}

interface Line {
  send(): void
  /** Returns the replies received since the previous call. */
  take(): string
}

async function tcpLine(host: string, port: number): Promise<Line> {
  const socket = await openTcp(host, port)
  let received = ''
  // Delayed replies arrive together, so each name is counted once.
  socket.on('data', (chunk) => {
    received = [...new Set(String(chunk))].join('')
  })
  socket.on('error', (error) => {
    received = codeOf(error)
  })
  return lineOf(
    () => socket.write('x'),
    () => received.slice(),
    () => {
      received = '-'
    },
  )
}

async function udpLine(host: string, port: number): Promise<Line> {
  const socket = createSocket(host.includes(':') ? 'udp6' : 'udp4')
  socket.connect(port, host)
  await once(socket, 'connect')
  let received = ''
  socket.on('message', (message) => {
    received = String(message)
  })
  socket.on('error', (error) => {
    received = codeOf(error)
  })
  return lineOf(
    () => socket.send('x'),
    () => received.slice(),
    () => {
      received = '-'
    },
  )
}

function lineOf(send: () => unknown, received: () => string, forget: () => void): Line {
  return {
    send: () => void send(),
    take() {
      const text = received()
      forget()
      return text === '' ? '-' : text
    },
  }
}

async function talk(line: Line, stopFile: string): Promise<void> {
  for (let left = limitTalk; left > 0 && !existsSync(stopFile); left--) {
    line.send()
    await sleep(pauseMs)
    const received = line.take()
    process.stdout.write(`${received} `)
    if (received.startsWith('error')) break
  }
  process.stdout.write('\n')
  process.exit(0)
}

const host = rest[what === 'talk' ? 1 : 0] ?? ''
const port = Number(rest[what === 'talk' ? 2 : 1])
if (what === 'serve') serve(Number(rest[0]), rest[1] ?? '')
else if (what === 'poll') await poll(host, port, Number(rest[2]))
else {
  const line = rest[0] === 'tcp' ? tcpLine : udpLine
  await talk(await line(host, port), rest[3] ?? '')
}
