/** Tests of `mm-ctl` against a fake agent. */
import { execFile } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer, type ServerResponse } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import test, { type ExecutionContext } from 'ava'

const program = new URL('../../cli/mm-ctl.js', import.meta.url).pathname

type Answer = (response: ServerResponse) => void

const refuse =
  (status: number, code: string): Answer =>
  (response) =>
    response.writeHead(status).end(JSON.stringify({ code, message: `it is ${code}` }))

/** Binds a port at an agent that returns these responses in order. */
async function bind(t: ExecutionContext, answers: readonly Answer[]) {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-mm-ctl-'))
  const asked: string[] = []
  const server = createServer(async (request, response) => {
    asked.push(`${request.url} ${await text(request)}`)
    answers[asked.length - 1]?.(response)
  }).listen(`${dir}/agent.sock`)
  t.teardown(() => {
    server.close()
    rmSync(dir, { recursive: true, force: true })
  })
  const words = [program, '--bind-port', 'pört', 'tap0']
  const said = await new Promise((resolve) =>
    execFile(process.execPath, words, { env: { MIDONET_RUN_DIR: dir } }, (error, _, stderr) =>
      resolve(`${error?.code ?? 0} ${stderr}`),
    ),
  )
  return { said, asked }
}

test('mm-ctl retries if the agent is busy or closes the connection', async (t) => {
  const { said, asked } = await bind(t, [
    refuse(503, 'BUSY'),
    (response) => response.destroy(),
    (response) => response.end('{}'),
  ])
  t.is(said, '0 ')
  t.deepEqual(asked, Array(3).fill('/neutron/plug {"port":"pört","interface":"tap0"}'))
})

test('mm-ctl reports a permanent error and fails', async (t) => {
  const { said, asked } = await bind(t, [refuse(404, 'NOT_FOUND')])
  t.is(said, '1 mm-ctl: it is NOT_FOUND\n')
  t.is(asked.length, 1)
})
