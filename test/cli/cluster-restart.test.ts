/** The commands of `midonet cluster` across a restart of the agent. */
import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import test from 'ava'

test('a command waits for an agent whose start outlasts a request', async (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-restart-'))
  const responses: (readonly [number, object])[] = [
    [200, { mode: 'member', agentStarted: 1 }],
    [200, { result: { restarts: true } }],
    [503, { code: 'TIMEOUT', message: 'the agent did not respond in time' }],
    [200, { mode: 'single', agentStarted: 2 }],
    [200, { ready: true }],
  ]
  const server = createServer((request, response) => {
    if (request.url === '/v1') return void response.end('{}')
    const [status, body] = responses.shift() ?? [500, {}]
    request.resume().on('end', () => response.writeHead(status).end(`${JSON.stringify(body)}\n`))
  })
  t.teardown(() => {
    server.close()
    rmSync(dir, { recursive: true, force: true })
  })
  await once(server.listen(join(dir, 'agent.sock')), 'listening')
  const cli = fileURLToPath(new URL('../../cli.js', import.meta.url))
  const { stdout } = await promisify(execFile)(process.execPath, [cli, 'cluster', 'leave'], {
    env: { MIDONET_RUN_DIR: dir },
  })
  t.deepEqual([stdout, responses], ['This host is a single host.\n', []])
})
