/** The npm package and the plugin, each on a bare Debian 13, by the manual's commands. Part of the long run. */

import { Readable } from 'node:stream'
import { finished } from 'node:stream/promises'
import test, { type ExecutionContext } from 'ava'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import { registry } from '../../lab/docker/plugin-machine.ts'
import { BareMachine } from '../../lab/install/bare-machine.ts'
import { cloneTree, run } from '../../lab/install/clone.ts'
import { commandsOf } from '../../lab/install/manual.ts'
import { Pings } from '../../lab/traffic/pings.ts'
import { waitFor } from '../../wait.ts'

const installGuide = 'docs/how-to/install.md'
const upgradeGuide = 'docs/how-to/upgrade.md'

const traces = `find /etc /run /usr /var -xdev -iname '*midonet*'; ls /sys/class/net
nft list ruleset 2>&1 | grep midonet || true`

/** The scripts of an installation method. */
type Method = Readonly<Record<'install' | 'upgrade' | 'remove', string | undefined>>

async function startMachine(t: ExecutionContext, packages: string): Promise<BareMachine> {
  t.timeout(25 * 60_000)
  const machine = new BareMachine()
  t.teardown(() => machine.close())
  await machine.start('trixie', 'systemd')
  const said = await machine.sh(`apt-get update
apt-get install -y --no-install-recommends busybox-static docker.io docker-cli nftables ${packages}
tar -C /bin -c busybox | docker import - box`)
  t.regex(said, /sha256:\w+\n$/)
  return machine
}

async function testLifecycle(
  t: ExecutionContext,
  machine: BareMachine,
  method: Method,
): Promise<void> {
  const ready = "timeout 60 sh -c 'until midonet status --ready; do sleep 1; done'"
  const ping = 'docker run --rm --network blue box /busybox ping -c 2 10.2.0.9'
  const before = await machine.sh(traces)
  const installed = await machine.sh(`${method.install}
${ready}; docker network create -d midonet --subnet 10.2.0.0/24 blue
docker run -d --name one --network blue --ip 10.2.0.9 box /busybox sleep 9999; ${ping}
docker run -d --name two --network blue box /busybox ping -i 0.1 10.2.0.9; sleep 2`)
  t.regex(installed, /2 packets received/)
  t.regex(await machine.sh(`${method.upgrade}\n${ready}; ${ping}`), /2 packets received/)
  const replies = async () => (await machine.sh('docker logs two')).split(' seq=').length
  const afterUpgrade = await replies()
  await waitFor('a reply after the upgrade', replies, (count) => count > afterUpgrade)
  // The summary of ping would count a request that is in flight as lost, and would not show when a loss happened.
  const stdout = Readable.from([await machine.sh('docker logs two')])
  const pings = new Pings({ stdout })
  await finished(stdout)
  await pings.assertNoLoss(t)
  const removed = await machine.sh(
    `docker rm -f one two; docker network prune -f; ${method.remove}`,
  )
  t.is(await machine.sh(traces), before, removed)
}

test.serial(
  'the npm package is installed, upgraded under traffic, and leaves nothing',
  async (t) => {
    const machine = await startMachine(t, 'nodejs npm')
    const clone = `${machine.root}/root/tree`
    cloneTree(clone)
    const [pack, install] = commandsOf(installGuide, 'npm package')
    const [upgrade] = commandsOf(upgradeGuide, 'npm package')
    const [remove] = commandsOf(installGuide, 'Uninstall the npm package')
    await testLifecycle(t, machine, {
      install: `cd tree; ${pack}${install}`,
      upgrade: `cd tree; ${upgrade}`,
      remove,
    })
  },
)

test.serial('the plugin is installed, upgraded under traffic, and leaves nothing', async (t) => {
  const machine = await startMachine(t, 'docker-registry')
  await machine.sh(`mkdir build; sed -i '/^auth:/,+3d; s,/var/lib/docker-registry,/tmp/registry,' /etc/docker/registry/config.yml
systemctl restart docker-registry`)
  run(machine.root, 'cp', '-a', builtPlugin(), 'root/build/plugin')
  const next = `${registry}/midonet:0.3.0`
  const [upgrade = ''] = commandsOf(upgradeGuide, 'Managed plugin')
  // The first block builds the plugin.
  const [, install] = commandsOf(installGuide, 'Managed plugin')
  await testLifecycle(t, machine, {
    install: `docker plugin create ${next} build/plugin; docker plugin push ${next}; docker plugin rm ${next}\n${install}`,
    upgrade: `yes | (${upgrade.replace('REGISTRY', registry)})`,
    remove: commandsOf(installGuide, 'Uninstall the managed plugin')[0],
  })
})
