/**
 * `./quickstart` and `--down` on a separate test host. `--down` removes only what the script created.
 * The packages that it would install are already present.
 */

import { cpSync, mkdtempSync, rmSync, utimesSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { isLong } from '../../effort.ts'
import { Engine } from '../../lab/engine.ts'
import { commandsOf } from '../../lab/install/manual.ts'
import { eventually } from '../../wait.ts'

const checkout = new URL('../../../../', import.meta.url).pathname
const copy = mkdtempSync(join(tmpdir(), 'midonet-quickstart-'))
let engine: Engine

test.before(async () => {
  // With the build, so that the script only checks it; `bare.test.ts` starts from the sources alone.
  const isCopied = (path: string) =>
    !/^(build\/(test-|plugin|vm)|\.git|\.ci)/.test(path.slice(checkout.length))
  cpSync(checkout, copy, { recursive: true, preserveTimestamps: true, filter: isCopied })
  // As if npm had just installed them.
  utimesSync(join(copy, 'node_modules/.package-lock.json'), new Date(), new Date())
  engine = await Engine.open()
  await engine.run(
    'sh',
    '-ec',
    `mkdir -p /run/bin/upper /run/bin/work /run/log
     mount -t overlay -o lowerdir=/usr/local/bin,upperdir=/run/bin/upper,workdir=/run/bin/work o /usr/local/bin
     mount --bind /run/log /var/log
     # Registry lookups fail immediately.
     echo nameserver 127.0.0.1 >/run/resolv.conf; mount --bind /run/resolv.conf /etc/resolv.conf`,
  )
})
test.after.always('the machine is taken down', async () => {
  await engine?.close()
  rmSync(copy, { recursive: true, force: true })
})

/** Variables that a user's shell may set and that the script must ignore. */
const variables = [
  ...['DOCKER_HOST=tcp://127.0.0.1:9', 'DOCKER_TLS_VERIFY=1', 'DOCKER_CONTEXT=elsewhere'],
  ...['NODE_ENV=production', 'NODE_OPTIONS=--throw-deprecation', 'CDPATH=/tmp:/usr'],
  ...['LANG=de_DE.UTF-8', 'TMPDIR=/nonexistent', 'PATH=/usr/local/bin:/usr/bin:/bin'],
]

/** Runs the script and returns its output. */
async function quickstart(t: ExecutionContext, ...args: string[]): Promise<string> {
  const command = ['env', ...variables, `${copy}/quickstart`, ...args]
  const { code, stdout, stderr } = await engine.run('sh', '-c', 'umask 077; "$@"', 'sh', ...command)
  t.is(code, 0, `${stdout}${stderr}`)
  return stdout
}

const names = async (...args: string[]) => (await engine.mustDocker(...args)).split('\n').sort()

/** Takes the rest down, and checks that nothing of Docker or the agent is left. */
async function removeAll(t: ExecutionContext): Promise<void> {
  t.regex(await quickstart(t, '--down'), /the host is restored/)
  const { stdout } = await engine.run(
    'sh',
    '-c',
    `find /var/lib/midonet /run -name '*midonet*' -not -path /var/lib/midonet; ip -o link; nft list tables; iptables -S; pgrep -a 'dockerd|node'`,
  )
  t.regex(stdout, /eth0/)
  t.notRegex(stdout, /docker|midonet|mu[0-9a-f]{11}/)
}

test('the README shows the two commands that are tested here', (t) => {
  const commands = commandsOf('README.md', 'Quick start').join('').replaceAll(/ *#.*/g, '')
  t.is(commands, './quickstart\n./quickstart --down\n')
})

test.serial('up twice makes the same containers, and down removes everything', async (t) => {
  t.regex(await quickstart(t), /across the router: midonet-red1 -> 10\.2\./)
  const before = await names('ps', '--no-trunc', '-q')
  t.regex(
    await quickstart(t),
    /--allow (host:\d+) .*\n +allowed +\1 +1 connection\n +denied +host:/,
  )
  t.deepEqual(await names('ps', '--no-trunc', '-q'), before)
  t.is(before.length, 3)
  await removeAll(t)
  t.regex(await quickstart(t, '--down'), /nothing to remove/)
})

if (isLong) {
  test.serial("down keeps the agent for a user's network or topology", async (t) => {
    await quickstart(t)
    await engine.mustDocker('network', 'create', '--driver', 'midonet', '--internal', 'mine')
    t.regex(await quickstart(t, '--down'), /the agent keeps running: 1 other midonet networks/)
    t.deepEqual(await names('network', 'ls', '--format', '{{.Name}}', '--filter', 'type=custom'), [
      'mine',
    ])
    await engine.mustDocker('network', 'rm', 'mine')
    t.is((await engine.midonet('cli', '-e', 'bridge create name lan')).code, 0)
    t.regex(
      await quickstart(t, '--down'),
      /the agent keeps running: its topology has more .*bridge: 1/,
    )
    t.is((await engine.midonet('cli', '-e', 'bridge lan delete')).code, 0)
    await removeAll(t)
  })

  test.serial("down keeps Docker for a user's volume, and removes it the next time", async (t) => {
    await quickstart(t)
    await engine.mustDocker('volume', 'create', 'data')
    t.regex(await quickstart(t, '--down'), /Docker keeps running: .*volumes: 1/)
    t.deepEqual(await names('volume', 'ls', '-q'), ['data'])
    t.not((await engine.midonet('status')).code, 0)
    await engine.mustDocker('volume', 'rm', 'data')
    await removeAll(t)
  })

  test.serial('down keeps a table that another firewall has started to use', async (t) => {
    await quickstart(t)
    t.is((await engine.run('iptables', '-N', 'ufw-user-input')).code, 0)
    t.teardown(() => engine.run('nft', 'delete table ip filter'))
    const output = await quickstart(t, '--down')
    t.regex(output, /kept the nftables table ip filter/)
    t.notRegex(output, /the host is restored/)
    t.is((await engine.run('iptables', '-S', 'ufw-user-input')).code, 0)
  })

  test.serial('down restarts a stopped Docker to check what is in use', async (t) => {
    await quickstart(t)
    await engine.run('sh', '-c', 'kill -KILL $(cat /run/docker.pid); rm /run/docker.pid')
    await eventually(t, async () => (await engine.run('pgrep', '-x', 'dockerd')).stdout, '')
    t.regex(await quickstart(t, '--down'), /the host is restored/)
  })
}
