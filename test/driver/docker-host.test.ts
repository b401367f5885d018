/** The choice of Docker's socket, which must not depend on the environment. */
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer, type Server } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { openDocker } from '../../driver/engine/docker.ts'

test('the configured socket is used regardless of DOCKER_ variables', async (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-docker-'))
  const before = { ...process.env }
  const requests = { here: 0, elsewhere: 0 }
  const serverFor = (who: keyof typeof requests): Server =>
    createServer((_, response) => {
      requests[who]++
      response.end('[]')
    })
  const here = serverFor('here')
  const elsewhere = serverFor('elsewhere')
  await new Promise<void>((resolve) => here.listen(join(dir, 'docker.sock'), resolve))
  await new Promise<void>((resolve) => elsewhere.listen(0, '127.0.0.1', resolve))
  t.teardown(() => {
    process.env = before
    here.close()
    elsewhere.close()
    rmSync(dir, { recursive: true })
  })
  const { port } = elsewhere.address() as AddressInfo
  const hosts = [`tcp://127.0.0.1:${port}`, `127.0.0.1:${port}`, 'unix:///none', 'no url at all :']
  const others = {
    DOCKER_TLS_VERIFY: '1',
    DOCKER_CERT_PATH: join(dir, 'none'),
    DOCKER_CLIENT_TIMEOUT: '1',
    DOCKER_PATH_PREFIX: '/other/',
  }
  for (const DOCKER_HOST of hosts) {
    Object.assign(process.env, others, { DOCKER_HOST })
    t.deepEqual(await openDocker(join(dir, 'docker.sock')).networks('midonet'), [], DOCKER_HOST)
    t.is(process.env.DOCKER_HOST, DOCKER_HOST)
  }
  t.deepEqual(requests, { here: hosts.length, elsewhere: 0 })
})
