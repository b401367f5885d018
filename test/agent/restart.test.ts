/** The replacement of an agent, in a real process. */
import { execFile } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import test from 'ava'

const program = fileURLToPath(new URL('restarting-agent.js', import.meta.url))

async function outputOf(...words: string[]): Promise<string> {
  return (await promisify(execFile)(process.execPath, [program, ...words])).stdout
}

test('the next agent receives the outcome of a handover', async (t) => {
  t.is(await outputOf(), 'handed over\n{"warning":"a warning"}\n')
})

test('a failed shutdown cancels the handover, and the next agent receives the reason', async (t) => {
  t.is(await outputOf('failing'), '{"failure":"the store did not close"}\n')
})
