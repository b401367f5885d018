/** The upgrade of a host whose uplink needs other addresses than an earlier version gave it. */
import test from 'ava'
import { numberedReleases } from '../../compat/releases.ts'
import { releasedProgram } from '../../downloads/catalog.ts'
import { useBareEngine } from '../../lab/docker/plugin-machine.ts'
import { assertNoLoss, startPings } from '../../lab/docker/plugin-traffic.ts'
import { outsideAddress } from '../../lab/engine.ts'
import { waitForPasses } from '../../lab/timers.ts'
import { eventually } from '../../wait.ts'

/** Routes to these subnets leave only 169.254.170.0/27 for an uplink. */
const otherSubnets = [
  ...Array.from({ length: 16 }, (_, at) => `${at * 16}.0/20`).filter(
    (subnet) => subnet !== '160.0/20',
  ),
  ...['160.0/21', '168.0/23', '170.32/27', '170.64/26', '170.128/25', '171.0/24', '172.0/22'],
].map((rest) => `169.254.${rest}`)

for (const release of ['472bb45', 'ff1e547d'] as const)
  test.serial(`an uplink of ${release} moves to another subnet without loss`, async (t) => {
    const engine = await useBareEngine(t)
    const changeRoutes = async (verb: string) => {
      const commands = otherSubnets.map(
        (subnet) => `ip route ${verb} ${subnet} via ${outsideAddress}`,
      )
      t.like(await engine.run('sh', '-ec', commands.join('; ')), { code: 0 })
    }
    const hidesService = async () =>
      (await engine.run('ip', '-4', 'address')).stdout.includes('inet 169.254.170.')
    await changeRoutes('add')
    await engine.startAgent('022', {}, releasedProgram(release))
    await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet', '10.1.0.0/24', 'red')
    await engine.sleeper('web', 'red')
    await changeRoutes('del')
    t.true(await hidesService())

    const pings = await startPings(engine, 'web', outsideAddress)
    await engine.stopAgent()
    await engine.startAgent()
    await eventually(t, hidesService, false)
    await waitForPasses(engine, 'gateway')
    await assertNoLoss(t, pings)
    t.deepEqual((await engine.status()).problems, [])
  })

for (const release of numberedReleases)
  test.serial(`the gateway addresses of ${release} get their prefixes without loss`, async (t) => {
    const engine = await useBareEngine(t)
    const ip = async (...words: string[]) => (await engine.run('ip', ...words)).stdout
    const gateways = async () =>
      (await ip('address')).match(/(10\.1\.0\.1|fd00:1::1)\/\d+/g)?.join(' ')
    const routes = async () =>
      (await ip('route', 'show', '10.1.0.0/24')) + (await ip('-6', 'route', 'show', 'fd00:1::/64'))
    await engine.startAgent('022', {}, releasedProgram(release))
    const subnets = ['--subnet', '10.1.0.0/24', '--ipv6', '--subnet', 'fd00:1::/64']
    await engine.mustDocker('network', 'create', '-d', 'midonet', ...subnets, 'red')
    await engine.sleeper('web', 'red')
    t.is(await gateways(), '10.1.0.1/32 fd00:1::1/128')
    const before = await routes()
    const targets = [outsideAddress, '10.1.0.1', 'fd00:1::1']
    const pings = await Promise.all(targets.map((address) => startPings(engine, 'web', address)))

    await engine.stopAgent()
    await engine.startAgent()
    await eventually(t, gateways, '10.1.0.1/24 fd00:1::1/64')
    await waitForPasses(engine, 'gateway')
    await assertNoLoss(t, ...pings)
    t.is(await routes(), before)
    t.deepEqual((await engine.status()).problems, [])
    t.notRegex(JSON.stringify(await engine.status()), /: (address|route to) /)

    await engine.stopAgent()
    await engine.startAgent('022', {}, releasedProgram(release))
    await eventually(t, gateways, '10.1.0.1/24 10.1.0.1/32 fd00:1::1/64')
    for (const address of targets) t.true(await engine.reaches('web', address), 'after a rollback')
    await engine.stopAgent()
    await engine.startAgent()
    await eventually(t, gateways, '10.1.0.1/24 fd00:1::1/64')
    t.is(await routes(), before)
  })
