/** `midonet doctor` and `midonet status` without an agent, against a scripted Docker. */
import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'

const cli = new URL('../../cli.js', import.meta.url).pathname

async function midonet(
  t: ExecutionContext,
  info: string | object,
  ...words: string[]
): Promise<string> {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-doctor-'))
  const socket = join(dir, 'docker.sock')
  const docker = createServer((_, response) =>
    response.end(JSON.stringify(typeof info === 'string' ? { ServerVersion: info } : info)),
  )
  t.teardown(() => {
    docker.close()
    rmSync(dir, { recursive: true, force: true })
  })
  await once(docker.listen(socket), 'listening')
  const env = { ...process.env, MIDONET_RUN_DIR: dir, MIDONET_DOCKER_SOCKET: socket }
  return new Promise((resolve) => {
    execFile(process.execPath, [cli, ...words], { env }, (_, stdout, stderr) =>
      resolve(stdout + stderr),
    )
  })
}

test('doctor counts a missing agent as one problem, and warns about a faulty Docker', async (t) => {
  const faulty = await midonet(t, '29.0.2', 'doctor')
  t.regex(faulty, /^PROBLEM +agent +the agent is not running.*\n1 problem\n$/s)
  t.regex(faulty, /^warning +docker +Docker 29\.0\.2 .* upgrade to 29\.0\.3/m)
  t.regex(await midonet(t, '29.0.10', 'doctor'), /^ok +docker/m)
})

test('status with a name points to inspect', async (t) => {
  t.regex(await midonet(t, '', 'status', 'web'), /run: midonet inspect web\n$/)
})

test('doctor recognizes Docker Desktop, rootless Docker and gVisor', async (t) => {
  for (const [info, line] of [
    [{ OperatingSystem: 'Docker Desktop' }, /^PROBLEM +docker +Docker Desktop is not supported/m],
    [{ SecurityOptions: ['name=rootless'] }, /^PROBLEM +docker +rootless Docker is not supported/m],
    [
      { DefaultRuntime: 'safe', Runtimes: { safe: { path: '/bin/runsc' } } },
      /^warning +docker .*gVisor/m,
    ],
  ] as const)
    t.regex(await midonet(t, info, 'doctor'), line)
})
