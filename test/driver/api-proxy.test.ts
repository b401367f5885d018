/** The Docker API proxy in front of a scripted server, and the validation of its socket. */
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, rmSync, statSync, symlinkSync } from 'node:fs'
import { connect, createServer, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { replacePorts } from '../../api-proxy/json-edit.ts'
import { limits, startDockerProxy } from '../../api-proxy/proxy.ts'
import { DockerSocket, relayResponse } from '../../api-proxy/relay.ts'
import { checkProxySocket } from '../../api-proxy/socket-path.ts'
import { readSettings } from '../../core/settings.ts'
import { publish } from '../../driver/model/endpoint/endpoint.ts'
import fc from '../fast-check.ts'
import { send } from '../socket-request.ts'
import { eventually } from '../wait.ts'
import { dockerId, endpointBody, networkBody, startAgent } from './agent.ts'

const endpoint = dockerId(2)
const Networks = { shop: { EndpointID: endpoint } }
const Config = { ExposedPorts: { '80/tcp': {}, '9': {} } }

/** Starts the proxy for an endpoint that publishes 8080:80. `serve` handles the connections to Docker. */
async function startProxy(
  t: ExecutionContext,
  serve: ((socket: Socket) => void) | undefined,
  describe = async (_: string): Promise<unknown> => ({ Name: '/web', Config, HostConfig: {} }),
) {
  const { dir, store, call, scope, docker, driver } = await startAgent(t)
  docker.client.describe = describe
  await call('NetworkDriver.CreateNetwork', networkBody({ id: dockerId(1), subnet: '10.1.0.0/24' }))
  await call('NetworkDriver.CreateEndpoint', endpointBody(dockerId(1), endpoint, '10.1.0.2/24'))
  const mapping = { protocol: 'tcp', hostAddress: '0.0.0.0/0', hostPort: 8080, port: 80 } as const
  await store.transact((draft) => publish(draft, endpoint, [mapping]))
  const [path, dockerSocket] = [join(dir, 'proxy/docker.sock'), join(dir, 'docker.sock')]
  if (serve !== undefined) {
    const server = createServer({ allowHalfOpen: true }, (socket) =>
      serve(socket.on('error', () => {})),
    )
    await once(server.listen(dockerSocket), 'listening')
    t.teardown(() => void server.close())
  }
  const settings = { dockerProxySocket: path, dockerSocket }
  await startDockerProxy(scope, { settings, store, containers: driver.containers })
  const open = () => connect({ path, allowHalfOpen: true })
  return { path, open, exchange: (bytes: string) => text(open().end(bytes)) }
}

const echo = (socket: Socket) => socket.pipe(socket)
const respond = (body: string) => (socket: Socket) =>
  socket.once('data', () => socket.end(`HTTP/1.0 200 OK\r\nApi-Version: 1.41\r\n\r\n${body}`))

test('Docker proxy: only the Connection header of a request changes', async (t) => {
  const { exchange, path } = await startProxy(t, echo)
  t.is(statSync(path).mode & 0o777, 0o600)
  const head = 'POST /exec/1/start HTTP/1.1\r\nX-name:  é\r\n'
  const upgrade = `${head}Connection: Upgrade\r\nUpgrade: tcp\r\n`
  const body = '\r\nbody\r\n\r\nmore'
  t.is(
    await exchange(`${head}connection: keep-alive\r\n${body}`),
    `${head}Connection: close\r\n${body}`,
  )
  t.is(await exchange(upgrade + body), `${upgrade}Connection: close\r\n${body}`)
  const preface = 'PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n'
  t.is(await exchange(preface), preface)
})

test('Docker proxy: a request head may arrive byte by byte', async (t) => {
  const client = (await startProxy(t, echo)).open()
  for (const byte of 'GET / HTTP/1.1\r\n\r\n') await sleep(2, client.write(byte))
  t.is(await text(client.end()), 'GET / HTTP/1.1\r\nConnection: close\r\n\r\n')
})

test('Docker proxy: a response is complete although Docker closes with unread input', async (t) => {
  const output = 'x'.repeat(3_000_000)
  const { open } = await startProxy(t, (socket) => socket.end(output, () => socket.destroy()))
  const client = open().on('error', () => {})
  // The input exceeds Docker's buffers. It fits into those of the proxy, so the client's write succeeds.
  client.write(`POST / HTTP/1.1\r\n\r\n${'y'.repeat(400_000)}`)
  let size = 0
  client.on('data', (chunk) => {
    size += chunk.length
    client.pause()
    setTimeout(() => client.resume(), 1)
  })
  await eventually(t, () => size, output.length, 10_000)
  client.destroy()
})

test('Docker proxy: bytes that are buffered when Docker resets its connection are delivered', async (t) => {
  const { dir } = await startAgent(t)
  const server = createServer({ pauseOnConnect: true }).listen(join(dir, 'pairs.sock'))
  t.teardown(() => void server.close())
  const pair = async (socket: Socket): Promise<Socket> => {
    socket.on('error', () => {}).connect(join(dir, 'pairs.sock'))
    return (await once(server, 'connection'))[0]
  }
  const [docker, client] = [new DockerSocket(), new DockerSocket()]
  const [engine, user] = [await pair(docker), await pair(client)]
  docker.write('unread input')
  client.cork()
  relayResponse(docker, client)
  const first = 'x'.repeat(client.writableHighWaterMark)
  engine.write(first)
  await eventually(t, () => docker.isPaused(), true)
  engine.write('rest')
  await eventually(t, () => docker.readableLength, 4)
  engine.destroy()
  t.true((await text(user)) === `${first}rest`)
})

test('Docker proxy: a client that closes a silent stream releases its connection to Docker', async (t) => {
  let docker: Socket | undefined
  const { open } = await startProxy(t, (socket) => {
    docker = socket.resume()
  })
  const client = open().end('POST /containers/web/attach HTTP/1.1\r\n\r\n')
  await eventually(t, () => docker?.readableEnded, true)
  client.destroy()
  // An empty write fails only after the peer has closed its socket.
  const isClosed = () =>
    new Promise((resolve) => docker?.write('', (error) => resolve(Boolean(error))))
  await eventually(t, isClosed, true)
})

test('Docker proxy: an inspect response changes only in its ports', async (t) => {
  const around = (ports: string) =>
    `{"Id":"a","HostConfig":{"Memory":9223372036854775807},"Config":{"Labels":{"Ports":"\\u003c é \\" {"},` +
    `"ExposedPorts":{"80/tcp":{},"9":{}}},"NetworkSettings":{"Ports":${ports},"Networks":${JSON.stringify(Networks)}}}\n`
  const { exchange } = await startProxy(t, respond(around('{"80/tcp":null}')))
  const body = around('{"80/tcp":[{"HostIp":"0.0.0.0","HostPort":"8080"}],"9/tcp":null}')
  const headers = `Api-Version: 1.41\r\nContent-Length: ${Buffer.byteLength(body)}\r\nConnection: close`
  const response = await exchange('GET /v1.41/containers/web/json?size=1 HTTP/1.1\r\n\r\n')
  t.is(response, `HTTP/1.0 200 OK\r\n${headers}\r\n\r\n${body}`)
  t.regex(await exchange('GET /v1.41/images/web/json HTTP/1.1\r\n\r\n'), /"80\/tcp":null/)
})

test('Docker proxy: a list caches exposed ports, and retries a failed inspection', async (t) => {
  const list = [
    { Id: 'other', Ports: null, NetworkSettings: null },
    { Id: 'web', Ports: [], NetworkSettings: { Networks } },
  ]
  const inspected: string[] = []
  const { path } = await startProxy(t, respond(JSON.stringify(list)), async (id) => {
    if (inspected.push(id) === 1) throw new RangeError('busy')
    return { Name: '/web', Config, HostConfig: {} }
  })
  const read = async (): Promise<unknown> => (await send(path, 'GET', '/containers/json')).body
  const published = { IP: '0.0.0.0', PrivatePort: 80, PublicPort: 8080, Type: 'tcp' }
  t.deepEqual(await read(), [list[0], { ...list[1], Ports: [published] }])
  const complete = [list[0], { ...list[1], Ports: [{ PrivatePort: 9, Type: 'tcp' }, published] }]
  t.deepEqual([await read(), await read()], [complete, complete])
  t.deepEqual(inspected, ['web', 'web'])
})

test('Docker proxy: an oversized or invalid response is relayed', async (t) => {
  const Labels = { large: 'x'.repeat(limits.responseSizeMax + 1_000_000) }
  const large = JSON.stringify([{ Id: 'web', Ports: [], NetworkSettings: { Networks }, Labels }])
  for (const body of [large, '[{"Id":', 'null']) {
    const { exchange } = await startProxy(t, respond(body))
    t.true((await exchange('GET /containers/json HTTP/1.1\r\n\r\n')).endsWith(`\r\n\r\n${body}`))
  }
})

test('Docker proxy: a stopped Docker and a bad request give JSON errors', async (t) => {
  const { path, exchange } = await startProxy(t, undefined)
  const { status, body } = await send(path, 'POST', '/build', 'x'.repeat(2_000_000))
  t.is(status, 502)
  t.regex(String(body?.message), /cannot connect to Docker at .*; check that Docker is running/)
  for (const head of ['GET / HTTP/1.1\r\n', 'x'.repeat(limits.headSizeMax + 1)])
    t.regex(await exchange(head), /^HTTP\/1.1 400 .*\{"message":".*incomplete or larger/s)
})

test('Docker proxy: replacing ports preserves any other JSON', (t) => {
  const ports = fc.oneof(
    fc.constant(null),
    fc.array(fc.jsonValue()),
    fc.object({ values: [fc.string()] }),
  )
  const container = fc.record({
    Name: fc.constant('Ports'),
    Labels: fc.jsonValue(),
    Ports: ports,
    After: fc.jsonValue(),
  })
  const property = fc.property(fc.array(container), fc.constantFrom(0, 2), (list, indent) => {
    const replacements = list.map((_, at) => (at % 2 === 0 ? [at] : undefined))
    const expected = list.map((entry, at) => ({ ...entry, Ports: replacements[at] ?? entry.Ports }))
    const result = replacePorts(JSON.stringify(list, null, indent), replacements)
    t.is(JSON.stringify(JSON.parse(result)), JSON.stringify(expected))
  })
  fc.assert(property)
})

test('Docker proxy: it is off by default, and an unusable path is rejected with a remedy', (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-'))
  t.teardown(() => rmSync(dir, { recursive: true }))
  mkdirSync(`${dir}/run`)
  symlinkSync('run', `${dir}/link`)
  symlinkSync('run/engine.sock', `${dir}/docker.sock`)
  const defaults = readSettings({}, '/dev/null')
  t.is(defaults.dockerProxySocket, undefined)
  const settings = { ...defaults, dockerSocket: `${dir}/docker.sock`, runDir: `${dir}/run` }
  const check = (dockerProxySocket: string, managedSocket?: string) => () =>
    checkProxySocket({ ...settings, dockerProxySocket, managedSocket })
  t.notThrows(check(`${dir}/new/docker.sock`))
  for (const [path, message] of [
    ['docker.sock', /is the socket of Docker.*use another path such as \/run\//],
    ['link/engine.sock', /is the socket of Docker/],
    ['link/agent.sock', /is another socket of the agent/],
    ['run', /is a directory; remove it/],
    ['no/such/docker.sock', /no, which is not an existing directory; create it/],
    ['x'.repeat(90), /is longer than 90 bytes/],
  ] as const)
    t.throws(check(`${dir}/${path}`), { name: 'SettingsError', message })
  t.throws(check(`${dir}/a.sock`, `${dir}/managed.sock`), {
    message: /not visible outside the plugin.*such as \/host\/run\//,
  })
})

test('Docker proxy: the lines of a request head may end in a bare LF', async (t) => {
  const { exchange } = await startProxy(t, echo)
  for (const head of ['GET /info HTTP/1.0\r\nA: b\r\n\n', 'GET /info HTTP/1.0\nA: b\n\n'])
    t.is(await exchange(head), 'GET /info HTTP/1.0\r\nA: b\r\nConnection: close\r\n\r\n')
})

test('Docker proxy: a label may have millions of escapes', (t) => {
  const list = (Ports: object) => JSON.stringify([{ Labels: { a: '\n'.repeat(4e6) }, Ports }])
  t.true(replacePorts(list([]), [[{ PublicPort: 1 }]]) === list([{ PublicPort: 1 }]))
})
