/** Tests of the TCP listener: TLS, tokens and their scopes. */

import { spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { chmodSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { get, request } from 'node:https'
import { connect } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { createApi } from '../../api/api.ts'
import { statusRoutes } from '../../api/diagnostics.ts'
import { ApiError } from '../../api/error.ts'
import { listenOnTls, type TlsServer } from '../../api/tls.ts'
import { readTokens, scopeOf } from '../../api/token.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { eventually } from '../wait.ts'

const readToken = 'r'.repeat(32)
const writeToken = 'w'.repeat(32)

function folder(t: ExecutionContext): string {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-tls-'))
  t.teardown(() => rmSync(dir, { recursive: true, force: true }))
  return dir
}

function writeTokenFile(dir: string, text: string, mode = 0o600): string {
  const file = join(dir, 'tokens')
  writeFileSync(file, text)
  chmodSync(file, mode)
  return file
}

async function serve(t: ExecutionContext): Promise<TlsServer & { tokens: string; key: string }> {
  const dir = folder(t)
  const [key, certificate] = [join(dir, 'key.pem'), join(dir, 'cert.pem')]
  const made = spawnSync('openssl', [
    ...['req', '-x509', '-newkey', 'rsa:2048', '-nodes', '-days', '1', '-subj', '/CN=localhost'],
    ...['-keyout', key, '-out', certificate],
  ])
  t.is(made.status, 0)
  const tokens = writeTokenFile(dir, `read ${readToken}\n# of the operators\nwrite ${writeToken}\n`)
  const store = await openMemoryStore()
  const api = createApi({
    store,
    names: new Map(),
    routes: [statusRoutes(async () => ({ ready: true }))],
  })
  const server = await listenOnTls({ listen: '127.0.0.1:0', certificate, key, tokens }, api)
  t.teardown(async () => {
    await server.close()
    await store.close()
  })
  return Object.assign(server, { tokens, key })
}

function ask(port: number, method: string, path: string, token?: string, body?: object) {
  return new Promise<number>((resolve, reject) => {
    const headers = token === undefined ? {} : { authorization: `Bearer ${token}` }
    const options = { port, host: '127.0.0.1', method, path, headers, agent: false }
    const outgoing = request({ ...options, rejectUnauthorized: false }, (incoming) => {
      incoming.resume()
      incoming.on('end', () => resolve(incoming.statusCode ?? 0))
    })
    outgoing.on('error', reject)
    outgoing.end(body && JSON.stringify(body))
  })
}

test('a token is required, and its scope limits the methods', async (t) => {
  const { port, tokens, reload } = await serve(t)
  const router = { adminUp: true }
  t.is(await ask(port, 'GET', '/v1/router'), 401)
  t.is(await ask(port, 'GET', '/status', 'x'.repeat(32)), 401)
  t.is(await ask(port, 'GET', '/v1/router', readToken), 200)
  t.is(await ask(port, 'POST', '/v1/router', readToken, router), 403)
  t.is(await ask(port, 'POST', '/dpctl', readToken, { command: 'show', words: [] }), 403)
  t.is(await ask(port, 'POST', '/v1/router', writeToken, router), 201)
  writeFileSync(tokens, `write ${'n'.repeat(32)}\n`)
  reload()
  t.is(await ask(port, 'GET', '/v1/router', writeToken), 401)
  t.is(await ask(port, 'GET', '/v1/router', 'n'.repeat(32)), 200)
  writeFileSync(tokens, 'nonsense\n')
  t.throws(reload, { instanceOf: ApiError })
  t.is(await ask(port, 'GET', '/v1/router', 'n'.repeat(32)), 200)
})

test('revoking a token ends its watch stream, and no other', async (t) => {
  const { port, tokens, reload } = await serve(t)
  const watch = async (token: string) => {
    const headers = { authorization: `Bearer ${token}` }
    const options = { port, host: '127.0.0.1', path: '/v1/watch?kind=router', headers }
    const [stream] = await once(
      get({ ...options, agent: false, rejectUnauthorized: false }),
      'response',
    )
    t.teardown(() => stream.destroy())
    return stream.on('error', () => undefined)
  }
  const [revoked, kept] = [await watch(readToken), await watch(writeToken)]
  let [leaked, seen] = ['', '']
  revoked.on('data', (part: Buffer) => {
    leaked += part
  })
  kept.on('data', (part: Buffer) => {
    seen += part
  })
  writeFileSync(tokens, `write ${writeToken}\n`)
  reload()
  await ask(port, 'POST', '/v1/router', writeToken, { adminUp: true, name: 'secret' })
  await eventually(t, () => seen, /secret/)
  await eventually(t, () => revoked.destroyed, true)
  t.notRegex(leaked, /secret/)
})

test('idle connections without a token do not keep a token holder out', async (t) => {
  const { port } = await serve(t)
  for (let count = 0; count < 1_100; count++) {
    const socket = connect(port, '127.0.0.1').on('error', () => undefined)
    t.teardown(() => socket.destroy())
    await once(socket, 'connect')
  }
  t.is(await ask(port, 'GET', '/v1/router', readToken), 200)
})

test('a private key that all users can read is refused', async (t) => {
  const { key, reload } = await serve(t)
  chmodSync(key, 0o644)
  t.throws(reload, { message: /chmod o=/ })
})

test('a body that is too large is an invalid request', async (t) => {
  const { port } = await serve(t)
  const headers = { authorization: `Bearer ${writeToken}` }
  const options = { port, host: '127.0.0.1', method: 'POST', path: '/v1/router', headers }
  const outgoing = request({ ...options, agent: false, rejectUnauthorized: false })
  outgoing.on('error', () => undefined).end(JSON.stringify({ name: 'x'.repeat(1_100_000) }))
  const [response] = await once(outgoing, 'response')
  const [body] = await once(response, 'data')
  t.deepEqual([response.statusCode, JSON.parse(body).code], [413, 'TOO_LARGE'])
})

test('a request without TLS gets no response', async (t) => {
  const { port } = await serve(t)
  const seen = await new Promise<string>((resolve) => {
    const socket = connect(port, '127.0.0.1', () => socket.write('GET /status HTTP/1.1\r\n\r\n'))
    let text = ''
    socket.on('data', (part) => {
      text += part.toString('latin1')
    })
    socket.on('error', () => resolve(text))
    socket.on('close', () => resolve(text))
  })
  t.notRegex(seen, /200/)
})

test('a readable or malformed token file is rejected without revealing a token', (t) => {
  const dir = folder(t)
  for (const [text, mode] of [
    [`write ${writeToken}\n`, 0o644],
    [`write ${writeToken} extra\n`, 0o600],
    [`admin ${writeToken}\n`, 0o600],
    ['write short\n', 0o600],
    ['\n', 0o600],
  ] as const) {
    const error = t.throws(() => readTokens(writeTokenFile(dir, text, mode)), {
      instanceOf: ApiError,
    })
    t.notRegex(error?.message ?? '', /www|short/)
  }
  const missing = t.throws(() => readTokens(join(dir, 'none')), { instanceOf: ApiError })
  t.regex(missing?.message ?? '', /no such file.*mode 600/)
  const tokens = readTokens(writeTokenFile(dir, `read ${readToken}\nwrite ${writeToken}\n`))
  t.is(readFileSync(join(dir, 'tokens'), 'utf8').length, 77)
  t.is(scopeOf(tokens, `Bearer ${writeToken}`), 'write')
  t.is(scopeOf(tokens, `bearer  ${readToken} `), 'read')
  for (const header of [undefined, '', writeToken, `Basic ${writeToken}`, 'Bearer ', 'Bearer é'])
    t.is(scopeOf(tokens, header), undefined)
})
