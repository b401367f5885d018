/** The etcd of the managed plugin, across an upgrade from each release and a rollback. */
import test from 'ava'
import { numberedReleases } from '../../compat/releases.ts'
import { downloaded } from '../../downloads/catalog.ts'
import { must, mustType, obey } from '../../lab/cluster/commands.ts'
import { assertUnprivileged, etcdPid } from '../../lab/cluster/etcd.ts'
import { clusterOf, problemsOf } from '../../lab/cluster/state.ts'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import { pluginName, startPlugin, useBareEngine } from '../../lab/docker/plugin-machine.ts'
import { eventually } from '../../wait.ts'

for (const release of numberedReleases)
  test.serial(
    `the plugin runs etcd without privileges, on the data of ${release} and back`,
    async (t) => {
      t.timeout(600_000)
      const engine = await useBareEngine(t)
      const replaceWith = async (folder: string, chain: string) => {
        await engine.mustDocker('plugin', 'disable', '--force', pluginName)
        await engine.mustDocker('plugin', 'rm', '--force', pluginName)
        await startPlugin(engine, folder)
        await eventually(t, () => problemsOf(engine), {})
        await must(engine, 'cli', '-e', `chain create name ${chain}`)
      }
      await startPlugin(engine, downloaded(`plugin-${release}`))
      await must(engine, 'cluster', 'init', '--no-encrypt')
      await replaceWith(builtPlugin(), 'upgraded')
      await assertUnprivileged(t, engine)
      t.regex((await clusterOf(engine))?.hosts[0]?.etcdVersion ?? '', /^3\.5\.(2[6-9]|[3-9]\d)/)
      await replaceWith(downloaded(`plugin-${release}`), 'rolled-back')
      // The last hourly snapshot is older than this chain.
      t.not(await mustType(engine, 'grep -rl upgraded /var/lib/midonet/cluster/snapshots'), '')
      if (release === 'ff1e547d')
        t.is(await mustType(engine, `ps -o uid= ${await etcdPid(engine)}`), '0')
      else await assertUnprivileged(t, engine)
      await replaceWith(builtPlugin(), 'again')
      t.regex(await must(engine, 'cli', '-e', 'chain list'), /^(?=.*upgraded)(?=.*rolled-back)/s)
      // The agent stops and starts a process of another user with the capabilities of a plugin.
      await must(engine, 'cluster', 'backup', '/run/backup')
      const output = await mustType(engine, 'midonet cluster restore --force /run/backup')
      await obey(engine, output, /to undo this, run: (.*)/)
      await mustType(engine, 'test -s', String((await clusterOf(engine))?.lastSnapshot?.path))
      await assertUnprivileged(t, engine)
    },
  )
