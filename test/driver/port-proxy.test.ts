import { once } from 'node:events'
import { mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { buffer, text } from 'node:stream/consumers'
import test, { type ExecutionContext } from 'ava'
import { portCapacityOf } from '../../driver/port-proxy/capacity.ts'
import { stopRelays } from '../../driver/port-proxy/handover.ts'
import { PortProxy, relaysMax } from '../../driver/port-proxy/proxy.ts'
import { socketOptions } from '../../driver/port-proxy/relay.ts'
import { Scope } from '../../runtime/scope.ts'
import { host, openTopology, publish, putEndpoint, putNetwork } from '../gateway/topology.ts'
import { eventually } from '../wait.ts'

/** More than the kernel buffers for the sockets of a connection. */
const large = Buffer.alloc(
  2 ** 26,
  Uint8Array.from({ length: 65_521 }, (_, at) => at + (at >> 8)),
)

const entry = new URL('../../driver/port-proxy/relay-process.js', import.meta.url)

/** Starts a server, and a proxy to it that can be stopped and started again. */
async function start(t: ExecutionContext, serve: (socket: Socket) => void) {
  const address = '127.0.0.1'
  const own = (socket: Socket) => {
    t.teardown(() => socket.destroy())
    return socket.on('error', () => undefined)
  }
  const listen = async (accept: (socket: Socket) => void) => {
    const server = createServer({ ...socketOptions, pauseOnConnect: true }, accept)
    await once(server.listen(0, address), 'listening')
    t.teardown(() => void server.close())
    return (server.address() as AddressInfo).port
  }
  const serverPort = await listen((socket) => serve(own(socket)))
  const accepted: Socket[] = []
  const port = await listen((socket) => {
    accepted.push(socket)
    agent.proxy.accept(socket)
  })
  const store = await openTopology((draft) => {
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24')
    putEndpoint(draft, 'web', 'red', '10.1.0.5/24', [publish(`tcp 0.0.0.0:${port} 80`)])
  })
  const folder = mkdtempSync(join(tmpdir(), 'midonet-relays-'))
  const warnings: string[] = []
  const startAgent = (program = `import '${entry}'`) => {
    const scope = new Scope({ print: (line) => warnings.push(line) })
    const proxy = new PortProxy(scope, {
      store,
      host,
      names: new Map(),
      capacity: { reservations: 0, connections: 8, connectionsPerPort: 8, stalled: 2 },
      resolve: () => ({ host: address, port: serverPort, endpoint: 'web', containerPort: 80 }),
      folder,
      program,
    })
    return { scope, proxy }
  }
  let agent = startAgent()
  t.teardown(async () => {
    await agent.scope.close()
    await stopRelays(folder)
    rmSync(folder, { recursive: true, force: true })
  })
  return {
    store,
    folder,
    warnings,
    problems: () => agent.scope.health.problems(),
    held: () => accepted.filter(({ destroyed }) => !destroyed),
    open: () => own(connect({ host: address, port, allowHalfOpen: true })),
    relays: () => readdirSync(folder).length,
    stop: () => agent.scope.close(),
    async restart(program?: string) {
      await agent.scope.close()
      agent = startAgent(program)
    },
  }
}

const echo = (socket: Socket) => socket.pipe(socket)

/** Returns the response to a word, or how the connection has ended. */
function exchange(client: Socket): Promise<string> {
  if (client.destroyed) return Promise.resolve('closed')
  return new Promise((resolve) => {
    client.once('data', (data) => resolve(String(data))).once('close', () => resolve('closed'))
    client.write('hello')
  })
}

test('the scarcest resource determines the capacity', (t) => {
  const host = {
    descriptors: 524_288,
    memoryBytes: 2 ** 30,
    heapBytes: 2 ** 32,
    localPorts: 28_232,
  }
  t.deepEqual(portCapacityOf(host), {
    reservations: 131_072,
    connections: 8_192,
    connectionsPerPort: 21_174,
    stalled: 1_024,
  })
  t.like(portCapacityOf({ ...host, memoryBytes: 2 ** 36 }), { connections: 131_072 })
  t.like(portCapacityOf({ ...host, descriptors: 4_096 }), { connections: 1_024 })
  t.like(portCapacityOf({ ...host, heapBytes: 2 ** 26 }), { connections: 2_048 })
})

test('data arrives intact after a stall, and closed connections free their slots', async (t) => {
  const { problems, open, held } = await start(t, echo)
  const client = open().end(large)
  await eventually(t, () => held().some(({ writableLength }) => writableLength > 0), true)
  t.true(large.equals(await buffer(client)))
  for (let n = 0; n < 20; n++) t.is(await text(open().end('hello')), 'hello')
  t.deepEqual(await problems(), [])
})

test('clients that do not read use bounded memory, and displace no idle client', async (t) => {
  const { problems, open, held } = await start(t, (socket) =>
    socket.once('data', (data) => socket.end(String(data) === 'large' ? large : data)).resume(),
  )
  const idle = open()
  // The second round needs the slots that the aborted clients of the first have freed.
  for (let round = 0; round < 2; round++) {
    const clients = Array.from({ length: 6 }, open)
    await eventually(t, () => held().length, 7)
    for (const client of clients) client.write('large')
    await eventually(t, () => held().length, 3)
    t.true(held().every(({ writableLength }) => writableLength <= 65_536))
    for (const client of clients) client.destroy()
    await eventually(t, () => held().length, 1)
  }
  t.deepEqual(await problems(), [{ code: 'proxy-limit', ports: ['web'] }])
  t.is(await text(idle.end('hello')), 'hello')
})

test('a stopped proxy leaves a process, which loses no data and ends with its last connection', async (t) => {
  const servers: Socket[] = []
  const { open, held, stop, relays } = await start(t, (socket) => servers.push(socket))
  const connectBoth = async () => {
    const client = open()
    await eventually(t, () => servers.length, 1)
    return [client, servers.pop() ?? t.fail()] as const
  }
  const [stalled, stalledServer] = await connectBoth()
  const [waiting, waitingServer] = await connectBoth()
  const [greeted, greetedServer] = await connectBoth()
  const received = (socket: Socket) => {
    const parts: Buffer[] = []
    socket.on('data', (part) => parts.push(part)).resume()
    return once(socket, 'end').then(() => Buffer.concat(parts))
  }
  for (const sender of [stalled, stalledServer]) sender.end(large)
  waiting.end('request')
  greetedServer.end('greeting')
  t.is(String(await received(waitingServer)), 'request')
  t.is(String(await received(greeted)), 'greeting')
  const isStalled = (socket: Socket) => socket.writableLength > 0 && socket.readableLength > 0
  await eventually(t, () => held().some(isStalled), true)

  await stop()
  t.deepEqual([held().length, relays()], [0, 1])
  for (const data of await Promise.all([stalled, stalledServer].map(received)))
    t.true(large.equals(data))
  waitingServer.end('result')
  t.is(String(await received(waiting)), 'result')
  t.is(relays(), 1)
  greeted.end('thanks')
  t.is(String(await received(greetedServer)), 'thanks')
  await eventually(t, relays, 0)
})

test('the connections of the oldest process end after too many restarts', async (t) => {
  const { open, restart, relays, warnings, stop, folder } = await start(t, echo)
  await restart()
  t.is(relays(), 0, 'no process is needed without connections')
  const clients: Socket[] = []
  for (let count = 0; count <= relaysMax; count++) {
    clients.push(open())
    t.is(await exchange(clients[count] ?? t.fail()), 'hello')
    await restart()
  }
  await eventually(t, relays, relaysMax)
  t.deepEqual(await Promise.all(clients.map(exchange)), [
    'closed',
    ...Array(relaysMax).fill('hello'),
  ])
  t.regex(
    warnings.join(),
    /^midonet: warning: resetting the connections .* 4 restarts of the agent$/,
  )
  await stop()
  await stopRelays(folder)
  t.deepEqual(await Promise.all(clients.map(exchange)), Array(clients.length).fill('closed'))
})

test('a process that cannot start is reported, and its connections end', async (t) => {
  const { open, restart, stop, warnings } = await start(t, echo)
  await restart('console.error("broken")')
  const client = open()
  t.is(await exchange(client), 'hello')
  const ended = once(client, 'end')
  await stop()
  await ended
  t.regex(warnings.join(), /end with the agent: the process has failed: broken$/)
})

for (const place of ['agent', 'process'] as const)
  test(`a connection in the ${place} ends with its container, after the last data`, async (t) => {
    const { open, restart, store, held, relays } = await start(t, (socket) =>
      socket.once('data', (data) => socket.end(String(data) === 'large' ? large : data)).resume(),
    )
    const [done, slow] = [open(), open()]
    slow.write('large')
    t.is(await exchange(done), 'hello')
    await eventually(t, () => held().some(({ writableLength }) => writableLength > 0), true)
    if (place === 'process') await restart()
    await store.transact((draft) => draft.delete('endpoint', 'web'))
    t.true(large.equals(await buffer(slow)))
    // The other client never closes its side.
    await eventually(t, () => held().length + relays(), 0)
  })
