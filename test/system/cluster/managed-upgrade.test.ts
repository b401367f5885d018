/** The upgrade of a managed cluster from the latest release, host by host and under traffic. */
import test from 'ava'
import { parseToken } from '../../../cluster/token.ts'
import { latestRelease } from '../../compat/releases.ts'
import { releasedProgram } from '../../downloads/catalog.ts'
import { must } from '../../lab/cluster/commands.ts'
import { type DockerCluster, startMachines } from '../../lab/cluster/docker-hosts.ts'
import { onUnderlay, settle, tokenIn } from '../../lab/cluster/state.ts'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import { assertNoLoss, openConnection, startPings } from '../../lab/docker/plugin-traffic.ts'
import { type Engine, EngineError } from '../../lab/engine.ts'
import { eventually, waitFor } from '../../wait.ts'

/** The packaged agent of this tree. Unlike that in build/, it ships its own etcd, as the release does. */
const currentProgram = () => `${builtPlugin()}/rootfs/opt/midonet/build/main.js`

/** Runs the release's `midonet` and returns its output. @throws EngineError when it fails */
async function released(engine: Engine, ...words: string[]): Promise<string> {
  const cli = releasedProgram(latestRelease, 'cli')
  const { code, stdout, stderr } = await engine.run(process.execPath, cli, ...words)
  if (code === 0) return stdout.trim()
  throw new EngineError(`midonet ${words.join(' ')}: ${stdout}${stderr}`)
}

/** Forms a cluster of three voters with a container on each. */
async function formCluster(machines: DockerCluster): Promise<void> {
  const first = machines.engine(0)
  const token = tokenIn(await released(first, 'cluster', 'init', '--no-encrypt', ...onUnderlay))
  for (const index of [1, 2]) await released(machines.engine(index), 'cluster', 'join', token)
  await settle(first, 3, 3)
  for (const engine of machines.engines) {
    await released(engine, 'network', 'create', 'shop')
    await engine.sleeper('web', 'shop', '--publish', '8080:7100')
  }
}

test.serial(
  'a cluster of the latest release is upgraded host by host without a loss',
  async (t) => {
    t.timeout(900_000)
    const machines = await startMachines(3, { programOf: () => releasedProgram(latestRelease) })
    machines.closeAfter(t)
    const first = machines.engine(0)
    await formCluster(machines)
    const target = await machines.engine(1).address('web', 'shop')
    await waitFor('the second host', () => first.reaches('web', target, 1), true)
    const pings = await startPings(first, 'web', target)
    const connection = await openConnection(first, { port: 8080, server: 'web', serverPort: 7100 })

    for (const engine of machines.engines) {
      const before = await engine.status()
      await engine.stopAgent()
      await engine.startAgent('022', {}, currentProgram())
      t.deepEqual((await settle(engine, 3, 3)).sort(), ['h1', 'h2', 'h3'])
      const now = await engine.status()
      t.not(now.version, before.version)
      t.deepEqual(now.host, before.host)
      // The last host still runs the release, except in the last round.
      await engine.sleeper('new', 'shop')
      await eventually(t, () => engine.reaches('new', target, 1), true)
      // Each version must accept the roster that the other has signed.
      const last = machines.engine(2)
      const ours = parseToken(await must(engine, 'cluster', 'token', '-q', '--no-vote'))
      const theirs = parseToken(await released(last, 'cluster', 'token', '-q', '--no-vote'))
      await released(last, 'cluster', 'token', 'revoke', ours.id)
      await must(engine, 'cluster', 'token', 'revoke', theirs.id)
      await t.notThrowsAsync(connection.roundTrip)
      await assertNoLoss(t, pings)
    }
    t.deepEqual(await first.objects('recovery'), [], 'an upgrade is not a restore')
    for (const index of machines.engines.keys())
      await eventually(t, () => machines.codes(index), [])
  },
)
