import { once } from 'node:events'
import {
  existsSync,
  lstatSync,
  mkdtempSync,
  renameSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { connect, createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { text as readText } from 'node:stream/consumers'
import { setImmediate, setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { openEarlySocket } from '../../api/early-socket.ts'
import { limits, listenOnSocket, SocketError } from '../../api/socket.ts'
import { createPluginApp, type TimedCall } from '../../driver/plugin/server.ts'
import { directoryOf } from '../runtime/scope.ts'
import { post, send } from '../socket-request.ts'
import { eventually } from '../wait.ts'
import { contextOf, dockerId, networkBody, startAgent } from './agent.ts'

const network = networkBody({ id: dockerId(1), subnet: '10.1.0.0/24' })

/** Sends raw bytes and resolves with everything received before the peer closes the connection. */
function sendRaw(path: string, bytes: string | Buffer): Promise<string> {
  return new Promise((resolve, reject) => {
    let text = ''
    const socket = connect(path, () => socket.write(bytes))
    socket.on('data', (part) => {
      text += part.toString()
    })
    socket.on('close', () => resolve(text))
    socket.on('error', (error) => ('code' in error ? resolve(text) : reject(error)))
  })
}

test('the sockets are for root only', async (t) => {
  const { socketPath, apiSocketPath, dir } = await startAgent(t)
  for (const path of [socketPath, apiSocketPath]) t.is(statSync(path).mode & 0o777, 0o600)
  t.is(statSync(join(dir, 'plugins')).mode & 0o777, 0o755)
})

test('a call without a body is a 400 and does nothing', async (t) => {
  const { call, store } = await startAgent(t)
  for (const name of ['CreateNetwork', 'CreateEndpoint', 'Join', 'Leave', 'DeleteNetwork']) {
    const { status, body } = await call(`NetworkDriver.${name}`)
    t.is(status, 400, name)
    t.regex(String(body?.Err), /arrived without a body .* try again/)
    t.is(body?.Error, body?.Err)
  }
  t.is(store.list('network').length, 0)
})

test('invalid JSON or an invalid field yields a 400 that names the field', async (t) => {
  const { call } = await startAgent(t)
  const create = (body: string) => call('NetworkDriver.CreateNetwork', body)
  for (const body of ['{', 'null', '[]', '"x"', '7', '{}', '\u0000', '{"NetworkID":"../x"}']) {
    const { status, body: response } = await create(body)
    t.is(status, 400, body)
    t.is(typeof response?.Err, 'string')
  }
  const { body } = await create('{"NetworkID":7}')
  t.regex(String(body?.Err), /^CreateNetwork: NetworkID: /)
})

test('EndpointOperInfo returns 200 for any request', async (t) => {
  const { call } = await startAgent(t)
  for (const body of [undefined, '{', '{"EndpointID":7}', { NetworkID: 'a', EndpointID: 'b' }])
    t.is((await call('NetworkDriver.EndpointOperInfo', body)).status, 200)
})

test('unknown methods return 404', async (t) => {
  const { call, socketPath } = await startAgent(t)
  for (const name of ['NetworkDriver.GwAllocCheck', 'toString', '__proto__', 'a/b', '%00', ''])
    t.is((await call(name, '{}')).status, 404, name)
  t.is((await send(socketPath, 'GET', '/NetworkDriver.Join')).status, 404)
  t.is((await call('%zz', '{}')).status, 400)
})

test('a body over 16 MiB is rejected', async (t) => {
  const { call } = await startAgent(t)
  const { status } = await call('NetworkDriver.CreateNetwork', `"${'x'.repeat(16 * 1024 * 1024)}"`)
  t.is(status, 413)
})

test('connections are not kept alive', async (t) => {
  const { socketPath } = await startAgent(t)
  const text = await sendRaw(socketPath, 'POST /Plugin.Activate HTTP/1.1\r\nHost:\r\n\r\n')
  t.regex(text, /^HTTP\/1\.1 200 OK/)
  t.regex(text, /\r\nConnection: close\r\n/)
  t.regex(text, /application\/vnd\.docker\.plugins\.v1\.1\+json/)
})

test('oversized headers are rejected', async (t) => {
  const { socketPath } = await startAgent(t)
  const long = 'x'.repeat(limits.headerSizeMax + 1)
  const text = await sendRaw(socketPath, `POST /Plugin.Activate HTTP/1.1\r\nX: ${long}\r\n\r\n`)
  t.regex(text, /^HTTP\/1\.1 431 /)
})

test.serial('a request that arrives during a long stall of the agent is answered', async (t) => {
  const socketPath = `${(await startAgent(t)).socketPath}.2`
  const server = await listenOnSocket(socketPath, (_, response) => response.end())
  t.teardown(() => server.close())
  const client = connect(socketPath)
  await once(client, 'connect')
  // The server accepts the connection in one turn of the event loop. Its timers run right after the last one.
  for (let turn = 0; turn < 2; turn++) await setImmediate()
  client.write('GET / HTTP/1.1\r\nHost: plugin\r\nConnection: close\r\n\r\n')
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 6_000)
  t.regex(await readText(client), /^HTTP\/1\.1 200 /)
})

test('a client that never finishes its headers is disconnected', async (t) => {
  const socketPath = `${(await startAgent(t)).socketPath}.2`
  const server = await listenOnSocket(socketPath, (_, response) => response.end(), 100)
  t.teardown(() => server.close())
  const text = await sendRaw(socketPath, 'POST /Plugin.Activate HTTP/1.1\r\nX: y')
  t.regex(text, /^HTTP\/1\.1 408 /)
})

test('calls wait for the store', async (t) => {
  let open = () => {}
  const opening = new Promise<void>((resolve) => {
    open = resolve
  })
  const agent = await startAgent(t, { opening })
  t.is((await agent.call('Plugin.Activate')).status, 200)
  t.is((await agent.call('NetworkDriver.GetCapabilities')).status, 200)
  const waiting = agent.call('NetworkDriver.CreateNetwork', network)
  open()
  t.deepEqual((await waiting).body, {})
})

test('a store that does not open yields an error in bounded time', async (t) => {
  const opening = new Promise(() => {})
  const { call } = await startAgent(t, { opening, limits: { startMs: 10, readyMs: 50 } })
  const { status, body } = await call('NetworkDriver.CreateNetwork', network)
  t.is(status, 200)
  t.regex(String(body?.Err), /midonet is starting/)
})

test('the error of a store that cannot be opened reaches Docker', async (t) => {
  const opening = Promise.reject(new SocketError('FAILED', 'the store is locked by pid 7'))
  opening.catch(() => {})
  const { call } = await startAgent(t, { opening })
  const { body } = await call('NetworkDriver.CreateNetwork', network)
  t.is(body?.Err, 'the store is locked by pid 7')
})

test('calls wait for an agent that is starting, but only for a limited time', async (t) => {
  let resolve = () => {}
  const starting = new Promise<void>((done) => {
    resolve = done
  })
  const patient = await startAgent(t, { starting })
  const waiting = patient.call('NetworkDriver.CreateNetwork', network)
  const impatient = await startAgent(t, { starting, limits: { startMs: 200 } })
  t.deepEqual((await impatient.call('NetworkDriver.CreateNetwork', network)).body, {})
  t.deepEqual(patient.store.list('network'), [])
  resolve()
  t.deepEqual((await waiting).body, {})
})

test('a call that hangs times out, and the next call works', async (t) => {
  const settled = () => new Promise<void>(() => {})
  const { call } = await startAgent(t, { settled, limits: { callMs: 100 } })
  await call('NetworkDriver.CreateNetwork', network)
  const ids = { NetworkID: dockerId(1), EndpointID: dockerId(2) }
  const Interface = { Address: '10.1.0.2/24', AddressIPv6: '', MacAddress: '' }
  await call('NetworkDriver.CreateEndpoint', { ...ids, Interface, Options: {} })
  const { body } = await call('NetworkDriver.Join', ids)
  t.regex(String(body?.Err), /NetworkDriver\.Join took longer than 0\.1 s/)
  t.is((await call('NetworkDriver.EndpointOperInfo', ids)).status, 200)
})

test('a call that Docker has given up on counts as failed, even if its work succeeds', async (t) => {
  const outcomes: string[] = []
  const ready = Promise.resolve({
    context: await contextOf(t),
    names: new Map(),
    starting: Promise.resolve(),
    timed: ({ outcome }: TimedCall) => void outcomes.push(outcome),
  })
  const Slow = async () => {
    client.end()
    await once(client, 'close')
    return {}
  }
  const path = join(directoryOf(t), 'midonet.sock')
  const app = createPluginApp({ plain: {}, calls: { Slow }, lenient: {} }, ready)
  const server = await listenOnSocket(path, app)
  t.teardown(() => server.close())
  const client = connect(path).resume()
  client.write('POST /Slow HTTP/1.1\r\nHost: plugin\r\nContent-Length: 2\r\n\r\n{}')
  await eventually(t, () => outcomes, ['error'])
})

test('calls beyond the concurrency limit are rejected, not queued', async (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-driver-'))
  t.teardown(() => rmSync(dir, { recursive: true }))
  let release: (response: object) => void = () => {}
  const released = new Promise<object>((resolve) => {
    release = resolve
  })
  const ready = Promise.resolve({
    context: await contextOf(t),
    names: new Map(),
    starting: Promise.resolve(),
    timed() {},
  })
  const calls = { plain: {}, calls: { X: () => released }, lenient: {} }
  const path = join(dir, 's.sock')
  const server = await listenOnSocket(path, createPluginApp(calls, ready, { callsMax: 4 }))
  t.teardown(() => server.close())
  const rejected: unknown[] = []
  const responses = Array.from({ length: 10 }, async () => {
    const { body } = await post(path, '/X', '{}')
    if (body?.Err !== undefined) rejected.push(body.Err)
    if (rejected.length === 6) release({})
    return body
  })
  const done = (await Promise.all(responses)).filter((body) => body?.Err === undefined)
  t.is(done.length, 4)
  t.regex(String(rejected[0]), /too many concurrent requests; try again/)
})

test('a call that arrives before the agent is loaded waits for its response', async (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-driver-'))
  t.teardown(() => rmSync(dir, { recursive: true }))
  const path = join(dir, 'midonet.sock')
  const waiting = await openEarlySocket(path)
  t.teardown(() => waiting.close())
  const early = [post(path, '/A'), post(path, '/A', '{"Early":true}')]
  t.is(await Promise.race([...early, sleep(100)]), undefined)
  waiting.serve(
    createPluginApp(
      { plain: { A: () => ({}) }, calls: {}, lenient: {} },
      new Promise<never>(() => {}),
    ),
  )
  for (const response of [...early, post(path, '/A')]) t.is((await response).status, 200)
})

test('a stale socket is replaced, but a live socket or a regular file is not', async (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-driver-'))
  t.teardown(() => rmSync(dir, { recursive: true }))
  const handler = createPluginApp(
    { plain: { A: () => ({}) }, calls: {}, lenient: {} },
    new Promise<never>(() => {}),
  )
  const path = join(dir, 'midonet.sock')
  writeFileSync(path, 'x')
  await t.throwsAsync(listenOnSocket(path, handler), {
    instanceOf: SocketError,
    code: 'NOT_A_SOCKET',
  })
  rmSync(path)

  // This listener exits without removing its socket file, like a killed agent.
  const killed = createServer().listen(join(dir, 'other'))
  await new Promise((resolve) => killed.once('listening', resolve))
  renameSync(join(dir, 'other'), path)
  await new Promise((resolve) => killed.close(resolve))
  t.true(lstatSync(path).isSocket())
  const server = await listenOnSocket(path, handler)
  t.is((await post(path, '/A')).status, 200)

  const second = listenOnSocket(path, handler)
  await t.throwsAsync(second, {
    code: 'IN_USE',
    message: /another agent is listening on .*; stop it first/,
  })
  t.is((await post(path, '/A')).status, 200)
  await server.close()
  t.false(existsSync(path))
})

test('a deleted socket file is recreated', async (t) => {
  const { socketPath, call, scope } = await startAgent(t)
  rmSync(join(socketPath, '..'), { recursive: true })
  await eventually(t, () => existsSync(socketPath), true)
  t.is((await call('Plugin.Activate')).status, 200)
  t.is(statSync(socketPath).mode & 0o777, 0o600)
  t.regex(scope.health.repairs[0]?.what ?? '', /recreated the socket/)
})

test('a socket that cannot be recreated is a problem until it can', async (t) => {
  const { socketPath, scope } = await startAgent(t)
  const folder = join(socketPath, '..')
  rmSync(folder, { recursive: true })
  writeFileSync(folder, '')
  const failing = async () =>
    (await scope.health.problems()).flatMap((problem) => ('task' in problem ? problem.task : []))
  await eventually(t, failing, ['plugin-socket'])
  rmSync(folder)
  await eventually(t, failing, [])
})
