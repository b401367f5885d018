/** The time from three installed hosts to a ping between containers on two of them, and the time of a failover. */
import { setTimeout as sleep } from 'node:timers/promises'
import { hasWireGuard } from '../../datapath/linux/wireguard.ts'
import { must } from '../lab/cluster/commands.ts'
import type { DockerCluster } from '../lab/cluster/docker-hosts.ts'
import { startMachines } from '../lab/cluster/docker-hosts.ts'
import { fetchPage, serve } from '../lab/cluster/service.ts'
import { onUnderlay, settle, tokenIn } from '../lab/cluster/state.ts'
import { type Engine, image } from '../lab/engine.ts'
import { waitFor } from '../wait.ts'
import { median } from './docker.ts'
import type { Row } from './row.ts'

const rounds = 3

/** Measures the rows of `cluster`. */
export async function benchCluster(): Promise<Row[]> {
  const seconds: number[] = []
  const failovers: number[] = []
  for (let round = 0; round < rounds; round++) {
    const machines = await startMachines(3)
    try {
      seconds.push(await form([machines.engine(0), machines.engine(1), machines.engine(2)]))
      failovers.push(await failOver(machines))
    } finally {
      await machines.close()
    }
  }
  return [
    {
      name: 'cluster-first-ping',
      unit: 's',
      ours: median(seconds),
      peer: null,
      goal: 30,
      better: 'lower',
    },
    { name: 'failover', unit: 's', ours: median(failovers), peer: null, goal: 2, better: 'lower' },
  ]
}

/** Returns the time from the `docker run` of a replacement to the first page that a third host gets by name. */
async function failOver(machines: DockerCluster): Promise<number> {
  const [spare, dying, client] = machines.engines as [Engine, Engine, Engine]
  await settle(spare, 3, 3)
  await must(spare, 'network', 'attach', 'shop')
  await serve(dying, 'app')
  await client.sleeper('client', 'shop')
  await waitFor('the service', () => fetchPage(client, 'client', 'app'), 'h2')
  await machines.powerOff(1)
  await sleep(30_000)
  const begunMs = performance.now()
  const starting = serve(spare, 'app')
  // A request to the dead address hangs, so the requests overlap, as those of several users do.
  const requests: Promise<void>[] = []
  let seconds = Number.POSITIVE_INFINITY
  const request = async () => {
    if ((await fetchPage(client, 'client', 'app')) === 'h1')
      seconds = Math.min(seconds, (performance.now() - begunMs) / 1000)
  }
  for (; !Number.isFinite(seconds) && requests.length < 100; await sleep(100))
    requests.push(request())
  await Promise.all([starting, ...requests])
  console.log(`failover: ${seconds.toFixed(2)} s`)
  return seconds
}

/** Runs the commands one after the other, as a person would. */
async function form([engine, two, three]: readonly [Engine, Engine, Engine]): Promise<number> {
  const begunMs = performance.now()
  const elapsed = () => (performance.now() - begunMs) / 1000
  const encryption = hasWireGuard() ? [] : ['--no-encrypt']
  const token = tokenIn(await must(engine, 'cluster', 'init', ...onUnderlay, ...encryption))
  const founded = elapsed()
  for (const other of [two, three]) await must(other, 'cluster', 'join', token)
  const joined = elapsed()
  await must(two, 'network', 'create', 'shop')
  await must(three, 'network', 'attach', 'shop')
  await two.sleeper('server', 'shop')
  const ping = ['ping', '-c', '1', '-w', '20', await two.address('server', 'shop')]
  await three.mustDocker('run', '--network', 'shop', image, ...ping)
  console.log(
    `cluster-first-ping: init ${founded.toFixed(1)} s, joins ${(joined - founded).toFixed(1)} s ${encryption}`,
  )
  return elapsed()
}
