/** The cost of `midonet run` for a job that does nothing. */
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { built } from '../../packaging/project.ts'
import { lingerMs } from '../../policy/dns/proxy.ts'
import { Engine, EngineError, image } from '../lab/engine.ts'
import { median } from './docker.ts'
import { withShippedNode } from './footprint.ts'
import type { Row } from './row.ts'

const rounds = 15

/** Both sides use the engine's own client. Node.js would parse extra CA certificates at each start. */
const environment = ['-u', 'NODE_EXTRA_CA_CERTS', 'PATH=/usr/bin:/bin']
const job = (...options: string[]) => [
  process.execPath,
  join(built, 'bundle/cli.js'),
  'run',
  ...options,
  '--',
  image,
  'true',
]
const commandLines = () => [
  job('--allow', 'packages.example.com:443/tls'),
  ['docker', 'run', '--rm', image, 'true'],
  job('--allow-file', '/run/long.list'),
]

/** Measures the rows of `sandbox`. Each job also starts the DNS proxy, because no other container uses it. */
export function benchSandbox(): Promise<Row[]> {
  return withShippedNode(compareJobs)
}

async function compareJobs(): Promise<Row[]> {
  const commands = commandLines()
  const engine = await Engine.start()
  try {
    const times = commands.map((): number[] => [])
    for (let round = -1; round < rounds; round++)
      for (const turn of commands.keys()) {
        const side = (turn + round + commands.length) % commands.length
        // The agent has seen none of these names before.
        await engine.run(
          'sh',
          '-c',
          `seq -f 'n%g.r${round}.example.com:443/tls' 2000 >/run/long.list`,
        )
        const startedMs = performance.now()
        const { code, stderr } = await engine.run('env', ...environment, ...(commands[side] ?? []))
        if (code !== 0) throw new EngineError(`a job failed: ${stderr}`)
        if (round >= 0) times[side]?.push((performance.now() - startedMs) / 1000)
        // Docker finishes its cleanup shortly after the command exits.
        await sleep(300 + lingerMs)
      }
    const [short = 0, bridge = 0, long = 0] = times.map(median)
    return [
      { name: 'sandbox-run', unit: 's', ours: short, peer: bridge, goal: 1.5, better: 'lower' },
      { name: 'sandbox-names', unit: 's', ours: long, peer: short, goal: 1.3, better: 'lower' },
    ]
  } finally {
    await engine.close()
  }
}
