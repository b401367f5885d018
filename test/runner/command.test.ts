/** Tests of the functions with which system tests run commands. */
import test from 'ava'
import { outputSizeMax, runCommand, runCommandSync } from '../lab/command.ts'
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
