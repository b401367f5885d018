import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { buffer, text } from 'node:stream/consumers'
import test, { type ExecutionContext } from 'ava'
import { portCapacityOf } from '../../driver/port-capacity.ts'
import { PortProxy, socketOptions } from '../../driver/port-proxy.ts'
import { eventually } from '../wait.ts'

/** More than the kernel buffers for the sockets of a connection. */
const large = Buffer.alloc(
  2 ** 26,
  Uint8Array.from({ length: 65_521 }, (_, at) => at + (at >> 8)),
)

async function start(t: ExecutionContext, serve: (socket: Socket) => void) {
  const host = '127.0.0.1'
  const own = (socket: Socket) => {
    t.teardown(() => socket.destroy())
    return socket.on('error', () => undefined)
  }
  const listen = async (accept: (socket: Socket) => void) => {
    const server = createServer({ ...socketOptions, pauseOnConnect: true }, accept)
    await once(server.listen(0, host), 'listening')
    t.teardown(() => void server.close())
    return (server.address() as AddressInfo).port
  }
  const target = { host, port: await listen((socket) => serve(own(socket))) }
  const capacity = { reservations: 0, connections: 8, connectionsPerPort: 8, stalled: 2 }
  const proxy = new PortProxy(capacity, async () => target)
  const accepted: Socket[] = []
  const port = await listen((socket) => {
    accepted.push(socket)
    proxy.accept(socket)
  })
  const held = () => accepted.filter(({ destroyed }) => !destroyed)
  return { proxy, port, held, open: () => own(connect({ host, port, allowHalfOpen: true })) }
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
  const { proxy, open, held } = await start(t, (socket) => socket.pipe(socket))
  const client = open().end(large)
  await eventually(t, () => held().some(({ writableLength }) => writableLength > 0), true)
  t.true(large.equals(await buffer(client)))
  for (let n = 0; n < 20; n++) t.is(await text(open().end('hello')), 'hello')
  t.deepEqual(proxy.crowded, [])
})

test('clients that do not read use bounded memory, and displace no idle client', async (t) => {
  const { proxy, port, open, held } = await start(t, (socket) =>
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
  t.deepEqual(proxy.crowded, [port])
  t.is(await text(idle.end('hello')), 'hello')
})
