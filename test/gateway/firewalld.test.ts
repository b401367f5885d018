/** Tests of the firewalld integration. */
import test from 'ava'
import type { CommandResult, Run } from '../../gateway/host/exec.ts'
import { closeFirewalld, openFirewalld } from '../../gateway/host/firewalld.ts'

/** Mocks firewalld, with or without firewall-cmd. `membership` describes the current zone of the uplinks. */
function firewalld(
  zones: string | undefined,
  membership: { zone?: string; isPermanent?: boolean } = {},
) {
  const commands: string[] = []
  const done = (stdout: string, code = 0): CommandResult => ({ code, stdout, stderr: '' })
  const run: Run = async (command, args) => {
    if (command === 'nft')
      return done(membership.zone === undefined ? 'table' : 'iifname "mu*" goto')
    if (zones === undefined) return { ...done(''), code: undefined }
    const words = args.join(' ')
    if (words.startsWith('--zone=docker') && !zones.includes('docker')) return done('', 112)
    if (words.startsWith('--permanent')) return done('', membership.isPermanent === true ? 0 : 2)
    if (words.startsWith('--get-zone-of')) return done(`${membership.zone}\n`)
    commands.push(words)
    return done('success')
  }
  return { run, commands }
}

test("uplinks are added to the zone of Docker's bridges", async (t) => {
  const { run, commands } = firewalld('block docker public trusted')
  t.deepEqual(await openFirewalld(run), { changed: true })
  t.deepEqual(commands, ['--zone=docker --add-interface=mu+'])
})

test('uplinks are added to the trusted zone if Docker has none', async (t) => {
  const { run, commands } = firewalld('public trusted')
  t.deepEqual(await openFirewalld(run), { changed: true })
  t.deepEqual(commands, ['--zone=trusted --add-interface=mu+'])
})

test('uplinks stay in the zone that an administrator chose', async (t) => {
  const { run, commands } = firewalld('public trusted', { zone: 'dmz', isPermanent: true })
  t.deepEqual(await openFirewalld(run), { changed: false })
  await closeFirewalld(run)
  t.deepEqual(commands, [])
})

test('a problem is reported if firewall-cmd is needed but unavailable', async (t) => {
  const { problem } = await openFirewalld(firewalld(undefined).run)
  t.deepEqual(problem, { code: 'firewalld-blocks-egress', interfaces: 'mu+' })
})

test('uplinks leave the zone with the last network', async (t) => {
  const { run, commands } = firewalld('public trusted', { zone: 'trusted' })
  await closeFirewalld(run)
  t.deepEqual(commands, ['--zone=trusted --remove-interface=mu+'])
})

/** Replaces the result of the commands that contain `word`. */
function failing(run: Run, word: string, result: Partial<CommandResult>): Run {
  return async (command, args) =>
    [command, ...args].join(' ').includes(word)
      ? { code: 1, stdout: '', stderr: 'broken', ...result }
      : run(command, args)
}

for (const [change, word, result] of [
  [openFirewalld, 'nft', { signal: 'SIGTERM' }],
  [openFirewalld, '--zone=docker', { code: 36 }],
  [closeFirewalld, 'nft', { signal: 'SIGTERM' }],
  [closeFirewalld, '--permanent', { signal: 'SIGTERM' }],
  [closeFirewalld, 'cmd --get-zone-of', { code: 36 }],
  [closeFirewalld, '--remove', { code: 13 }],
] as const)
  test(`${change.name} does not take a failure of ${word} for an answer`, async (t) => {
    const membership = change === closeFirewalld ? { zone: 'docker' } : {}
    const { run, commands } = firewalld('docker trusted', membership)
    await t.throwsAsync(change(failing(run, word, result)), { message: /broken/ })
    t.deepEqual(commands, [])
  })

test('the rules of a stopped firewalld are left alone', async (t) => {
  const { run } = firewalld('docker', { zone: 'docker' })
  await t.notThrowsAsync(closeFirewalld(failing(run, 'firewall-cmd', { code: 252 })))
})
