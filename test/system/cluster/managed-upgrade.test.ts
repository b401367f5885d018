/**
 * A cluster that a release has formed with `midonet cluster`. Its state has no fixture, because it contains
 * private keys and certificates that expire.
 */
import test, { type ExecutionContext } from 'ava'
import { type NumberedRelease, numberedReleases } from '../../compat/releases.ts'
import { releasedProgram } from '../../downloads/catalog.ts'
import { must } from '../../lab/cluster/commands.ts'
import { type DockerCluster, killServices, startMachines } from '../../lab/cluster/docker-hosts.ts'
import { clusterOf, onUnderlay, settle, tokenIn } from '../../lab/cluster/state.ts'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import { assertNoLoss, openConnection, startPings } from '../../lab/docker/plugin-traffic.ts'
import { type Engine, EngineError } from '../../lab/engine.ts'
import { timers } from '../../lab/timers.ts'
import { eventually, waitFor } from '../../wait.ts'

const backup = '/var/lib/midonet/backup.json'

/** The packaged agent of this tree. Unlike that in build/, it ships its own etcd, as the release does. */
const currentProgram = () => `${builtPlugin()}/rootfs/opt/midonet/build/main.js`

/** Runs the release's `midonet` and returns its output. @throws EngineError when it fails */
async function released(
  release: NumberedRelease,
  engine: Engine,
  ...words: string[]
): Promise<string> {
  const cli = releasedProgram(release, 'cli')
  const { code, stdout, stderr } = await engine.run(process.execPath, cli, ...words)
  if (code === 0) return stdout.trim()
  throw new EngineError(`midonet ${words.join(' ')}: ${stdout}${stderr}`)
}

/** Forms a cluster of three voters with a container on each, and returns its join token. */
async function formCluster(release: NumberedRelease, machines: DockerCluster): Promise<string> {
  const first = machines.engine(0)
  const token = tokenIn(
    await released(release, first, 'cluster', 'init', '--no-encrypt', ...onUnderlay),
  )
  for (const index of [1, 2])
    await released(release, machines.engine(index), 'cluster', 'join', token)
  await settle(first, 3, 3)
  for (const engine of machines.engines) {
    await released(release, engine, 'network', 'create', 'shop')
    await engine.sleeper('web', 'shop', '--publish', '8080:7100')
  }
  return token
}

/** Writes a backup and awaits a snapshot, each with a bridge of its own. Returns the path of the snapshot. */
async function saveTopologies(release: NumberedRelease, engine: Engine): Promise<string> {
  await released(release, engine, 'cli', '-e', 'bridge create name saved-backup')
  await released(release, engine, 'cluster', 'backup', backup)
  await released(release, engine, 'cli', '-e', 'bridge saved-backup set name saved-snapshot')
  const read = async () => {
    const path = (await clusterOf(engine))?.lastSnapshot?.path ?? ''
    return (await engine.run('grep', '-l', 'saved-snapshot', path)).stdout.trim()
  }
  return waitFor('a snapshot with the bridge', read, /\.json$/)
}

async function assertRestores(
  t: ExecutionContext,
  machines: DockerCluster,
  file: string,
  bridge: string,
): Promise<void> {
  await must(machines.engine(0), 'cluster', 'restore', '--force', file)
  await settle(machines.engine(0), 3, 4)
  for (const engine of machines.engines) {
    // An agent does not answer while it changes to the restored store.
    const saved = async () =>
      (await engine.objects('bridge').catch(() => []))
        .map(({ name }) => String(name))
        .filter((name) => name.startsWith('saved-'))
    await eventually(t, saved, [bridge])
  }
}

for (const release of numberedReleases)
  test.serial(
    `the state, token, snapshot and backup of a cluster of ${release} work after an upgrade`,
    async (t) => {
      t.timeout(900_000)
      const machines = await startMachines(3, {
        settings: timers({ snapshot: 5_000 }),
        programOf: () => releasedProgram(release),
      })
      machines.closeAfter(t)
      const first = machines.engine(0)
      const token = await formCluster(release, machines)
      const target = await machines.engine(1).address('web', 'shop')
      await waitFor('the second host', () => first.reaches('web', target, 1), true)
      const pings = await startPings(first, 'web', target)
      const connection = await openConnection(first, {
        port: 8080,
        server: 'web',
        serverPort: 7100,
      })
      const snapshot = await saveTopologies(release, first)

      for (const engine of machines.engines) {
        const before = await engine.status()
        await engine.stopAgent()
        // With the default period, no new snapshots replace those of the release.
        await engine.startAgent('022', {}, currentProgram())
        t.deepEqual((await settle(engine, 3, 3)).sort(), ['h1', 'h2', 'h3'])
        const now = await engine.status()
        t.not(now.version, before.version)
        t.deepEqual(now.host, before.host)
        // The next host still runs the release, except in the last round.
        await engine.sleeper('new', 'shop')
        await eventually(t, () => engine.reaches('new', target, 1), true)
        await t.notThrowsAsync(connection.roundTrip)
        await assertNoLoss(t, pings)
      }
      t.deepEqual(await first.objects('recovery'), [], 'an upgrade is not a restore')

      // The etcd of the release may still run. This start reads its data directory and certificates.
      await killServices(machines.engine(2))
      await machines.engine(2).startAgent('022', {}, currentProgram())
      await settle(machines.engine(2), 3, 3)

      const joiner = await machines.boot(3, currentProgram())
      await must(joiner, 'cluster', 'join', token)
      await must(joiner, 'network', 'attach', 'shop')
      await joiner.sleeper('web', 'shop')
      await eventually(t, () => joiner.reaches('web', target, 1), true)

      await assertRestores(t, machines, backup, 'saved-backup')
      await assertRestores(t, machines, snapshot, 'saved-snapshot')
      await eventually(t, () => joiner.reaches('web', target, 1), true)
      await t.notThrowsAsync(connection.roundTrip)
      for (const index of machines.engines.keys())
        await eventually(t, () => machines.codes(index), [])
    },
  )
