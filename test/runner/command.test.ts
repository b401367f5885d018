/** Tests of the functions with which system tests run commands. */
import test from 'ava'
import { outputSizeMax, runCommand, runCommandSync, runConcurrently } from '../lab/command.ts'
import { guest } from '../lab/stage.ts'

const runners = {
  runCommand,
  runCommandSync: async (command: string, args: string[]) => runCommandSync(command, args),
  guest: (command: string, args: string[]) => guest.run(command, ...args),
}

for (const [name, run] of Object.entries(runners)) {
  test(`${name} returns several megabytes of output whole`, async (t) => {
    const { code, stdout } = await run('seq', ['1000000'])
    t.is(code, 0)
    t.is(stdout.slice(-9), '\n1000000\n')
  })

  test(`${name} throws instead of truncating output`, async (t) => {
    await t.throwsAsync(run('head', ['-c', `${outputSizeMax + 1}`, '/dev/zero']), {
      code: 'OUTPUT',
    })
  })

  test(`${name} reports the exit status, or why there is none`, async (t) => {
    t.deepEqual(await run('sh', ['-c', 'echo a; echo b >&2; exit 3']), {
      code: 3,
      stdout: 'a\n',
      stderr: 'b\n',
    })
    t.deepEqual(await run('sh', ['-c', 'echo a; kill $$']), {
      code: 255,
      stdout: 'a\n',
      stderr: 'sh ended with SIGTERM\n',
    })
    t.deepEqual(await run('/nonexistent', []), {
      code: 255,
      stdout: '',
      stderr: '/nonexistent ended with ENOENT\n',
    })
  })
}

test('concurrent commands may together take longer than the timeout', async (t) => {
  const seconds = ['1', '2', '3', '4', '5', '6']
  const scripts = seconds.map((delay) => ['-c', `sleep ${delay}; echo ${delay}`])
  t.deepEqual(
    await runConcurrently('sh', scripts, { timeout: 5_000 }),
    seconds.map((delay) => ({ code: 0, stdout: `${delay}\n`, stderr: '' })),
  )
})

test('concurrent commands are ended when none of them makes progress', async (t) => {
  const stderr = 'sleep ended with a timeout: none of the concurrent commands ended for 100 ms\n'
  const ended = { code: 255, stdout: '', stderr }
  t.deepEqual(await runConcurrently('sleep', [['60'], ['60']], { timeout: 100 }), [ended, ended])
})
