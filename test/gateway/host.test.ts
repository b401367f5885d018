/** Tests of running host commands: completion, exit status and output. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { runCommand, startDaemon } from '../../gateway/host/exec.ts'

test('a daemon counts as started when its command exits, even if the output stays open', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'midonet-daemon-'))
  t.teardown(() => rmSync(folder, { recursive: true }))
  // The daemon runs until its folder is removed, which happens only after the start has returned.
  const script = 'while [ -d "$0" ]; do sleep 0.1; done & exit 0'
  t.like(await startDaemon('sh', ['-c', script, folder]), { code: 0 })
})

test('the error output of a daemon that fails to start is returned', async (t) => {
  const failed = await startDaemon('sh', ['-c', 'echo "no such option" >&2; exit 3'])
  t.deepEqual(failed, { code: 3, stdout: '', stderr: 'no such option\n' })
  // The output is also returned if a child process keeps it open.
  const held = await startDaemon('sh', ['-c', 'echo no >&2; sleep 3 & exit 3'])
  t.deepEqual(held, { code: 3, stdout: '', stderr: 'no\n' })
})

test('a missing command has no exit status', async (t) => {
  for (const run of [runCommand, startDaemon])
    t.is((await run('/nowhere/command', [])).code, undefined)
})

test('a command that a signal ends is reported with that signal', async (t) => {
  const result = await runCommand('sh', ['-c', 'kill -KILL $$'])
  t.like(result, { code: 1, signal: 'SIGKILL', stderr: 'sh was terminated by SIGKILL\n' })
  t.regex((await startDaemon('sh', ['-c', 'kill -KILL $$'])).stderr, /terminated by SIGKILL/)
})
