/** The time from Docker's event to a closed interface, for a running container with a list that gets a bridge. */
import { type Engine, image } from '../lab/engine.ts'
import { waitFor } from '../wait.ts'
import type { Row } from './row.ts'

const rounds = 40

/** Measures the 95th percentile. The container starts on `network`. */
export async function measureClosure(
  engine: Engine,
  network: string,
  bridge: string,
): Promise<Row> {
  const run = [
    'run',
    '-d',
    '--name=closed',
    '--label=org.midonet.ingress=none',
    `--network=${network}`,
  ]
  await engine.mustDocker(...run, image, 'sleep', '1000')
  // The end of its input stops the monitor, which a signal to nsenter would not.
  const monitor = engine.spawn('sh', '-c', 'TZ=UTC ip -ts -o monitor link & read _; kill $!')
  let changes = ''
  monitor.stdout?.on('data', (text) => {
    changes += text
  })
  const down = /^\[(\S+)\] \d+: veth\S+ <BROADCAST,MULTICAST> .* master .* link-netnsid/m
  const times: number[] = []
  try {
    for (let round = 0; round < rounds; round++) {
      changes = ''
      const since = `--since=${Date.now() / 1_000}`
      await engine.mustDocker('network', 'connect', bridge, 'closed')
      await waitFor('the closed link', () => changes, down)
      const closedMs = Date.parse(`${down.exec(changes)?.[1]}Z`)
      const until = `--until=${Date.now() / 1_000}`
      const event = await engine.mustDocker(
        'events',
        since,
        until,
        '-f=event=connect',
        '--format={{.TimeNano}}',
      )
      times.push(closedMs - Number(event) / 1e6)
      await engine.mustDocker('network', 'disconnect', bridge, 'closed')
    }
  } finally {
    monitor.stdin?.end()
  }
  await engine.mustDocker('rm', '-f', 'closed')
  const ours = times.sort((a, b) => a - b)[Math.ceil(rounds * 0.95) - 1] ?? Number.NaN
  return { name: 'policy-close', unit: 'ms', ours, peer: null, goal: 100, better: 'lower' }
}
