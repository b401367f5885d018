/** The upgrade of a host whose uplink has a subnet that version 0.2.0 leaves to the services of clouds. */
import test from 'ava'
import { releasedProgram } from '../../downloads/catalog.ts'
import { outsideAddress } from '../../lab/engine.ts'
import { useBareEngine } from '../../lab/plugin-machine.ts'
import { assertNoLoss, startPings } from '../../lab/plugin-traffic.ts'
import { waitForPasses } from '../../lab/timers.ts'
import { eventually } from '../../wait.ts'

/** Routes to these subnets leave only 169.254.170.0/27 for an uplink. */
const otherSubnets = [
  ...Array.from({ length: 16 }, (_, at) => `${at * 16}.0/20`).filter((one) => one !== '160.0/20'),
  ...['160.0/21', '168.0/23', '170.32/27', '170.64/26', '170.128/25', '171.0/24', '172.0/22'],
].map((rest) => `169.254.${rest}`)

for (const release of ['472bb45', 'ff1e547d'] as const)
  test.serial(`an uplink of ${release} moves to another subnet without loss`, async (t) => {
    const engine = await useBareEngine(t)
    const changeRoutes = async (verb: string) => {
      const commands = otherSubnets.map((one) => `ip route ${verb} ${one} via ${outsideAddress}`)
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
