/** Upgrades under traffic, from the managed plugin of the latest release to the plugin of this tree. */
import test, { type ExecutionContext } from 'ava'
import { command } from '../../bench/connection-pairs.ts'
import { latestPlugin, latestRelease as release } from '../../compat/releases.ts'
import { downloaded } from '../../downloads/catalog.ts'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import {
  copyRootfs,
  enablePlugin,
  otherVersion,
  publishPlugin,
  settingOf,
  startPlugin,
  upgradePlugin,
  useBareEngine,
  withoutRootfs,
} from '../../lab/docker/plugin-machine.ts'
import {
  assertNoLoss,
  openConnection,
  startPings,
  trackedTo,
} from '../../lab/docker/plugin-traffic.ts'
import { type Engine, outsideAddress } from '../../lab/engine.ts'

const version = '99.0.0'

/** A machine with a released plugin and the network `red`. */
async function useRelease(t: ExecutionContext): Promise<Engine> {
  const engine = await useBareEngine(t)
  await startPlugin(engine, downloaded(latestPlugin))
  await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet', '10.1.0.0/24', 'red')
  return engine
}

test.serial(`the plugin of ${release} is upgraded without losing a packet`, async (t) => {
  const engine = await useRelease(t)
  const reference = await publishPlugin(engine, otherVersion(t, builtPlugin(), version))
  for (const name of ['one', 'two']) await engine.sleeper(name, 'red')
  const targets = [await engine.address('two', 'red'), outsideAddress]
  for (const to of targets) t.true(await engine.reaches('one', to), to)
  const streams = await Promise.all(targets.map((to) => startPings(engine, 'one', to)))
  await upgradePlugin(engine, reference)
  await enablePlugin(engine)
  await engine.sleeper('three', 'red')
  for (const to of targets) t.true(await engine.reaches('three', to), to)
  await assertNoLoss(t, ...streams)
  const { stdout } = await engine.run('/var/lib/midonet/midonet', 'version')
  t.is(stdout, `midonet ${version}, agent ${version}\n`)
  t.is(await settingOf(engine, 'MIDONET_DATAPATH'), 'keep')
})

test.serial(`TCP connections survive the upgrade from ${release}`, async (t) => {
  const engine = await useRelease(t)
  const reference = await withoutRootfs(builtPlugin(), (empty) => publishPlugin(engine, empty))
  await command(engine, [
    'chain create name closed',
    'chain create name web',
    'chain web add rule proto tcp dst-port 7100-7102 type accept',
  ])
  const inGroup = (group: string) => `name=red,driver-opt=org.midonet.security-groups=${group}`
  await engine.sleeper('client', inGroup('closed'))
  await engine.sleeper('server', inGroup('web'), '--publish', '8080:7101')
  const address = await engine.address('server', 'red')
  const connections = [
    await openConnection(engine, {
      client: 'client',
      address,
      server: 'server',
      serverPort: 7100,
    }),
    await openConnection(engine, { port: 8080, server: 'server', serverPort: 7101 }),
  ]
  const tracked = () => Promise.all([trackedTo(engine, 7100), trackedTo(engine, 7101)])
  const before = await tracked()
  for (const entries of before) t.regex(entries.join('\n'), /established/)
  // Those two are idle during the upgrade, and this one is not.
  const busy = await openConnection(engine, {
    client: 'client',
    address,
    server: 'server',
    serverPort: 7102,
  })
  let isUpgrading = true
  const talk = async () => {
    while (isUpgrading) await busy.roundTrip()
    await busy.roundTrip()
  }
  const talking = t.notThrowsAsync(talk)

  try {
    await upgradePlugin(engine, reference)
    await copyRootfs(engine, builtPlugin())
    await enablePlugin(engine)
  } finally {
    isUpgrading = false
  }
  await talking
  t.deepEqual(await tracked(), before)
  for (const { roundTrip } of connections) await t.notThrowsAsync(roundTrip)
  await t.notThrowsAsync(openConnection(engine, { port: 8080, server: 'server', serverPort: 7101 }))
  t.true(await engine.isBlocked('server', await engine.address('client', 'red')))
})
