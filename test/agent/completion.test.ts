/** Tests of shell completion for commands, options and container names. */
import test from 'ava'
import {
  type CommandTree,
  complete,
  completionScript,
  shells,
} from '../../cli/midonet/completion.ts'

const command = (name: string, more: Partial<CommandTree> = {}): CommandTree => ({
  ...{ name: () => name, commands: [], options: [], registeredArguments: [] },
  ...more,
})
const program = command('midonet', {
  options: [{ long: '--version' }],
  commands: [
    command('status', { options: [{ long: '--all' }, { long: '--json' }] }),
    command('store', { commands: [command('export'), command('import')] }),
    command('trace', { options: [{ long: '--in' }] }),
    command('inspect', { options: [{ long: '--type', argChoices: ['group', 'network'] }] }),
    command('dpctl', { registeredArguments: [{ description: 'show, dump-flows' }] }),
  ],
})
const client = {
  call: async () => ['web', 'db', 'front', 'fr\u001b[2J'],
  list: async () => [{ id: 'a', name: 'h1' }],
}

for (const [typed, expected] of [
  ['s', ['status', 'store']],
  ['', ['dpctl', 'inspect', 'status', 'store', 'trace']],
  ['status --', ['--all', '--json']],
  ['store e', ['export']],
  ['trace ', ['db', 'front', 'web']],
  ['trace web d', ['db']],
  ['trace --i', ['--in']],
  ['inspect f', ['front']],
  ['inspect --type g', ['group']],
  ['inspect --host ', ['h1']],
  ['dpctl d', ['dump-flows']],
] as const)
  test(`midonet ${typed}<tab>`, async (t) => {
    t.deepEqual(await complete(program, typed.split(' '), client), expected)
  })

test('each supported shell has a script, and the error for another shell lists them', (t) => {
  for (const shell of shells) t.regex(completionScript(shell), /midonet completion words -- /)
  t.throws(() => completionScript('csh'), { message: /bash, zsh, fish/ })
})
