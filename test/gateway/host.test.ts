/** Commands of the host: when they are over, and what is known of them then. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { runCommand, startDaemon } from '../../gateway/host/exec.ts'

test('a daemon has started when its command ends, though it keeps the output open', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'midonet-daemon-'))
  t.teardown(() => rmSync(folder, { recursive: true }))
  // The daemon runs until its folder is removed, which happens only after the start has returned.
  const script = 'while [ -d "$0" ]; do sleep 0.1; done & exit 0'
  t.like(await startDaemon('sh', ['-c', script, folder]), { code: 0 })
})

test('what a daemon says that does not start is known', async (t) => {
  const refused = await startDaemon('sh', ['-c', 'echo "no such option" >&2; exit 3'])
  t.deepEqual(refused, { code: 3, stdout: '', stderr: 'no such option\n' })
  // This also holds if a child process keeps the output open.
  const held = await startDaemon('sh', ['-c', 'echo no >&2; sleep 3 & exit 3'])
  t.deepEqual(held, { code: 3, stdout: '', stderr: 'no\n' })
})

test('a command that is not there has no status', async (t) => {
  for (const run of [runCommand, startDaemon])
    t.is((await run('/nowhere/command', [])).code, undefined)
})
