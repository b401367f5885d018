/**
 * A client that connects to several servers from one source port: `tcp|udp open|closed|FILE PORT ADDRESS/PORT…`. It
 * prints each reply, or `-` for none. With `open`, the connections stay open and are used again at the end. With a
 * file, all but the first are used again once that file exists. A file among the servers does the same for the
 * connections before it.
 */
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { connect, isIPv6 } from 'node:net'
import { waitFor } from '../../wait.ts'
import { slowness } from '../slowness.ts'

const [protocol, mode = '', source, ...servers] = process.argv.slice(2)
const deadline = () => ({ signal: AbortSignal.timeout(10_000 * slowness) })

async function open(host: string, port: number) {
  if (protocol === 'tcp') {
    const socket = connect({ host, port, localPort: Number(source) }).on('error', () => {})
    return {
      send: () => socket.write('?'),
      reply: () => once(socket, 'data', deadline()),
      // A reset leaves no socket in TIME-WAIT, which would block the next case.
      close: () => (socket.connecting ? socket.destroy() : socket.resetAndDestroy()),
    }
  }
  const socket = createSocket({ type: isIPv6(host) ? 'udp6' : 'udp4', reuseAddr: true })
  await once(socket.bind(Number(source)), 'listening')
  await new Promise<void>((resolve) => socket.connect(port, host, resolve))
  return {
    send: () => socket.send('?'),
    // On another host, a member's first reply can take the flow of the previous connection before the new flow state
    // has removed it. TCP retransmits by itself.
    reply() {
      const resend = setTimeout(() => socket.send('?'), 3_000 * slowness)
      return once(socket, 'message', deadline()).finally(() => clearTimeout(resend))
    },
    close: () => socket.close(),
  }
}

type Client = Awaited<ReturnType<typeof open>>

async function exchange({ send, reply }: Client): Promise<void> {
  send()
  const [data] = await reply().catch(() => ['-'])
  process.stdout.write(`${String(data).trim()} `)
}

async function resume(file: string, clients: readonly Client[]): Promise<void> {
  await waitFor(file, () => existsSync(file), true)
  for (const client of clients) await exchange(client)
}

const kept: Client[] = []
for (const server of servers) {
  if (server.startsWith('/')) {
    await resume(server, kept)
    continue
  }
  const [host = '', port] = server.split('/')
  const client = await open(host, Number(port))
  await exchange(client)
  if (mode === 'closed') client.close()
  else kept.push(client)
}
if (mode.startsWith('/')) await resume(mode, kept.slice(1))
else for (const client of kept) await exchange(client)
for (const client of kept) client.close()
