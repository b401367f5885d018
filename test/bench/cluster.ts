/** The time from three installed hosts to a ping between containers on two of them. */
import { hasWireGuard } from '../../datapath/linux/wireguard.ts'
import { type Engine, image } from '../lab/engine.ts'
import { must, onUnderlay, startMachines, tokenIn } from '../lab/managed-cluster.ts'
import { median } from './docker.ts'
import type { Row } from './row.ts'

const rounds = 3

/** Measures the row of `cluster`. */
export async function benchCluster(): Promise<Row[]> {
  const seconds: number[] = []
  for (let round = 0; round < rounds; round++) {
    const machines = await startMachines(3)
    try {
      seconds.push(await form([machines.engine(0), machines.engine(1), machines.engine(2)]))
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
  ]
}

/** Runs the commands one after the other, as a person would. */
async function form([one, two, three]: readonly [Engine, Engine, Engine]): Promise<number> {
  const begunMs = performance.now()
  const elapsed = () => (performance.now() - begunMs) / 1000
  const encryption = hasWireGuard() ? [] : ['--no-encrypt']
  const token = tokenIn(await must(one, 'cluster', 'init', ...onUnderlay, ...encryption))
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
