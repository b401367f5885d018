/**
 * The multi-host tutorial and the cluster's guides, run as written on three Docker hosts. On a kernel without
 * WireGuard, the test adds `--no-encrypt`, as the tutorial says.
 */

import test, { type ExecutionContext } from 'ava'
import { hasWireGuard } from '../../../datapath/linux/wireguard.ts'
import { cli } from '../../lab/bundle.ts'
import { type DockerCluster, killServices, startMachines } from '../../lab/cluster/docker-hosts.ts'
import { settle, tokenIn } from '../../lab/cluster/state.ts'
import { type Engine, image } from '../../lab/engine.ts'
import { storeAddress } from '../../lab/hosts.ts'
import { type Example, examplesOf, outputPattern } from '../../lab/install/manual.ts'
import { eventually } from '../../wait.ts'

let machines: DockerCluster | undefined
let engines: readonly Engine[] = []
let token = ''

test.before(async () => {
  machines = await startMachines(3)
  engines = machines.engines
  for (const engine of engines) {
    await engine.run('ip', 'route', 'replace', 'default', 'via', storeAddress)
    await engine.mustDocker('tag', image, 'busybox')
  }
})

test.after.always(() => machines?.close())

function hostsOf(commands: string): readonly Engine[] {
  const [, where = '1'] = /^# On (.*)/.exec(commands) ?? []
  return engines.filter((_, at) => where === 'all hosts' || where.includes(String(at + 1)))
}

async function follow(t: ExecutionContext, examples: readonly Example[]): Promise<void> {
  for (const { commands, output } of examples)
    for (const host of hostsOf(commands)) {
      const script = commands
        .replace('TOKEN', token)
        // Debian 12 has Compose only as a separate program.
        .replaceAll('docker compose', 'docker-compose')
        .replace('cluster init', hasWireGuard() ? '$&' : '$& --no-encrypt')
      const run = () =>
        host.run(
          'sh',
          '-ec',
          `midonet() { ${process.execPath} ${cli} "$@"; }; cd /run; exec 2>&1\n${script}`,
        )
      if (output === undefined) {
        const { code, stdout } = await run()
        t.is(code, 0, `${commands}${stdout}`)
        continue
      }
      const printed = await eventually(
        t,
        async () => (await run()).stdout,
        outputPattern(output),
        60_000,
      )
      token ||= tokenIn(printed)
    }
}

test.serial('the multi-host tutorial', async (t) => {
  t.timeout(600_000)
  await follow(t, examplesOf('docs/tutorial/multi-host.md'))
})

test.serial('the guides to backup, restore and a lost quorum', async (t) => {
  t.timeout(600_000)
  const [first, ...others] = engines as [Engine, ...Engine[]]
  const guide = 'docs/how-to/backup-and-restore.md'
  await follow(t, [
    ...examplesOf(guide, 'Back up a cluster'),
    ...examplesOf(guide, 'Restore a cluster'),
  ])
  await settle(first, 3, 3)
  await Promise.all(others.map(killServices))
  await follow(t, examplesOf('docs/how-to/lost-quorum.md'))
  t.deepEqual(await settle(first, 1, 1), ['h1'])
})
