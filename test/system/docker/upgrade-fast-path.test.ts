/** The upgrade of a host that uses the fast path, which version 0.2.0 has removed. */
import test from 'ava'
import { releasedProgram } from '../../downloads/catalog.ts'
import { useBareEngine } from '../../lab/docker/plugin-machine.ts'
import { assertNoLoss, startPings } from '../../lab/docker/plugin-traffic.ts'
import { type Engine, hostAddress, outsideAddress } from '../../lab/engine.ts'
import { waitForPasses } from '../../lab/timers.ts'
import { assertEchoes, Sockets, type Talk } from '../../lab/traffic/sockets.ts'
import { eventually } from '../../wait.ts'

/** Returns the interface and direction of each filter of the fast path. */
async function listFilters(engine: Engine): Promise<readonly string[]> {
  const script = `for link in $(ls /sys/class/net); do for hook in ingress egress; do
    if tc filter show dev $link $hook | grep -q midonet-fast; then echo $link $hook; fi
  done; done`
  return (await engine.run('sh', '-c', script)).stdout.split('\n').filter(Boolean)
}

/** The host's NAT preserves the source port of an outgoing connection, and the fast path does not. */
function usesHostStack({ seenAs, socket }: Talk): boolean {
  return seenAs === `${hostAddress}:${socket.localPort}`
}

for (const release of ['472bb45', 'ff1e547d'] as const)
  test.serial(`connections on the fast path of ${release} survive the upgrade`, async (t) => {
    const engine = await useBareEngine(t)
    await engine.startAgent('022', { MIDONET_FAST_PATH: 'on' }, releasedProgram(release))
    await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet', '10.1.0.0/24', 'red')
    await engine.sleeper('web', 'red', '--publish', '8080:80')
    const web = new Sockets(await engine.namespaceOf('web'))
    const outside = new Sockets(await engine.namespaceOf('outside'))
    t.teardown(() => {
      web.close()
      outside.close()
    })
    await web.serve(80)
    await outside.serve(443)
    await eventually(t, async () => (await engine.status()).fastPath?.devices, ['eth0'])
    const busy = await web.connect(outsideAddress, 443)
    const idle = [await web.connect(outsideAddress, 443), await outside.connect(hostAddress, 8080)]
    t.false(usesHostStack(busy))
    t.is((await engine.status()).fastPath?.connections, 3)
    const filters = await listFilters(engine)
    t.is(filters.length, 3)

    const pings = await startPings(engine, 'web', outsideAddress)
    let isUpgrading = true
    const talking = (async () => {
      while (isUpgrading) if (!(await busy.echoes())) return false
      return true
    })()
    try {
      await engine.stopAgent()
      await engine.startAgent()
      await waitForPasses(engine, 'gateway')
    } finally {
      isUpgrading = false
    }
    t.true(await talking)
    await assertNoLoss(t, pings)

    const obstacle =
      'MIDONET_FAST_PATH=on has no effect, because version 0.2.0 removed the fast path'
    const { fastPath, problems } = await engine.status()
    t.deepEqual(fastPath, { devices: [], obstacle, connections: 0 })
    t.deepEqual(problems, [])
    t.true((await engine.midonet('status')).stdout.includes(obstacle))
    t.true(engine.log('node').includes(obstacle))

    // The old programs accept new connections for ten seconds after their agent has ended.
    await eventually(t, async () => usesHostStack(await web.connect(outsideAddress, 443)), true)
    await assertEchoes(t, [busy, ...idle, await outside.connect(hostAddress, 8080)])
    t.deepEqual(await listFilters(engine), filters)

    await engine.stopAgent()
    t.like(await engine.midonet('agent', '--clean'), { code: 0 })
    t.deepEqual(await listFilters(engine), [])
    t.notRegex((await engine.run('tc', 'qdisc', 'show', 'dev', 'eth0')).stdout, /clsact/)
  })
