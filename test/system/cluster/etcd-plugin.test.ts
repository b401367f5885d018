/** The etcd of the managed plugin, across an upgrade from the latest release. */
import test from 'ava'
import { latestPlugin } from '../../compat/releases.ts'
import { downloaded } from '../../downloads/catalog.ts'
import { must, mustType, obey } from '../../lab/cluster/commands.ts'
import { assertUnprivileged } from '../../lab/cluster/etcd.ts'
import { clusterOf, problemsOf } from '../../lab/cluster/state.ts'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import { pluginName, startPlugin, useBareEngine } from '../../lab/docker/plugin-machine.ts'
import { eventually } from '../../wait.ts'

test.serial(
  'the upgraded plugin runs etcd without privileges, on the data of the release',
  async (t) => {
    t.timeout(600_000)
    const engine = await useBareEngine(t)
    const replacePlugin = async () => {
      await engine.mustDocker('plugin', 'disable', '--force', pluginName)
      await engine.mustDocker('plugin', 'rm', '--force', pluginName)
      await startPlugin(engine, builtPlugin())
      await eventually(t, () => problemsOf(engine), {})
    }
    await startPlugin(engine, downloaded(latestPlugin))
    await must(engine, 'cluster', 'init', '--no-encrypt')
    await must(engine, 'cli', '-e', 'chain create name released')
    await replacePlugin()
    await assertUnprivileged(t, engine)
    t.regex((await clusterOf(engine))?.hosts[0]?.etcdVersion ?? '', /^3\.5\.(2[6-9]|[3-9]\d)/)
    await must(engine, 'cli', '-e', 'chain create name upgraded')
    await replacePlugin()
    // The last hourly snapshot is older than this chain.
    t.not(await mustType(engine, 'grep -rl upgraded /var/lib/midonet/cluster/snapshots'), '')
    t.regex(await must(engine, 'cli', '-e', 'chain list'), /^(?=.*released)(?=.*upgraded)/s)
    // The agent stops and starts a process of another user with the capabilities of a plugin.
    await must(engine, 'cluster', 'backup', '/run/backup')
    const output = await mustType(engine, 'midonet cluster restore --force /run/backup')
    await obey(engine, output, /to undo this, run: (.*)/)
    await mustType(engine, 'test -s', String((await clusterOf(engine))?.lastSnapshot?.path))
    await assertUnprivileged(t, engine)
  },
)
