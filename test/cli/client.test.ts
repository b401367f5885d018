/** The API client's handling of connections and token files. */
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { Client } from '../../cli/client.ts'
import { fixtureOf, latestRelease } from '../compat/releases.ts'

function folder(t: ExecutionContext): string {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-client-'))
  t.teardown(() => rmSync(dir, { recursive: true, force: true }))
  return dir
}

test('a request succeeds once after the agent has closed all idle connections', async (t) => {
  const socketPath = join(folder(t), 'agent.sock')
  const sockets: Socket[] = []
  let posts = 0
  const server = createServer((request, response) => {
    if (request.method === 'POST') posts++
    request.resume().on('end', () => response.end('{}'))
  })
  await once(
    server.on('connection', (socket) => sockets.push(socket)).listen(socketPath),
    'listening',
  )
  const client = new Client({ socketPath })
  t.teardown(() => {
    client.close()
    server.close()
  })
  await Promise.all([1, 2, 3].map(() => client.call('GET', '/')))
  await new Promise(setImmediate)
  // The client cannot notice this before it writes, as if it had been paused.
  for (const socket of sockets) socket.destroy()
  t.deepEqual(await client.call('POST', '/', { text: 'x'.repeat(1_000_000) }), {})
  t.is(posts, 1)
})

test('an agent before version 0.3.0 gets no request but that for its status', async (t) => {
  const socketPath = join(folder(t), 'agent.sock')
  const paths: (string | undefined)[] = []
  const agent = { kinds: ['host', 'policyList'] }
  const server = createServer((request, response) => {
    paths.push(request.url)
    request.resume().on('end', () => response.end(JSON.stringify(agent)))
  })
  await once(server.listen(socketPath), 'listening')
  const client = new Client({ socketPath })
  t.teardown(() => {
    client.close()
    server.close()
  })
  await client.call('GET', '/status')
  await t.throwsAsync(client.call('POST', '/path', {}), { message: /older than version 0\.3\.0/ })
  t.deepEqual(paths.splice(0), ['/status', '/v1'])
  agent.kinds = Object.keys(
    JSON.parse(readFileSync(fixtureOf(latestRelease, 'status.json'), 'utf8')).store.objects,
  )
  for (const path of ['/path', '/trace']) await client.call('POST', path, {})
  t.deepEqual(paths, ['/v1', '/path', '/trace'])
})

test('a token file with a typographic character is rejected with its line', async (t) => {
  const tokenFile = join(folder(t), 'token')
  writeFileSync(tokenFile, '# for the CLI\nwrite abc\u2013def\n')
  const client = new Client({ socketPath: '', server: 'https://127.0.0.1:1', tokenFile })
  await t.throwsAsync(client.list('router'), {
    message: /line 2: the token contains "–" \(U\+2013\) at position 4/,
  })
})
