/** The cost of `midonet run` for a job that does nothing. */
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { built } from '../../packaging/project.ts'
import { lingerMs } from '../../policy/dns/proxy.ts'
import { Engine, EngineError, image } from '../lab/engine.ts'
import { median } from './docker.ts'
import type { Row } from './row.ts'

const rounds = 15

/** Both sides use the engine's own client. Node.js would parse extra CA certificates at each start. */
const environment = ['-u', 'NODE_EXTRA_CA_CERTS', 'PATH=/usr/bin:/bin']
const commands = [
  [
    process.execPath,
    join(built, 'bundle/cli.js'),
    'run',
    '--allow',
    'packages.example.com:443/tls',
    '--',
    image,
    'true',
  ],
  ['docker', 'run', '--rm', image, 'true'],
] as const

/** Measures the row of `sandbox`. Each job also starts the DNS proxy, because no other container uses it. */
export async function benchSandbox(): Promise<Row[]> {
  const engine = await Engine.start()
  try {
    const times = commands.map((): number[] => [])
    for (let round = -1; round < rounds; round++)
      for (const turn of [0, 1]) {
        const side = (turn + round + 2) % 2
        const startedMs = performance.now()
        const { code, stderr } = await engine.run('env', ...environment, ...(commands[side] ?? []))
        if (code !== 0) throw new EngineError(`a job failed: ${stderr}`)
        if (round >= 0) times[side]?.push((performance.now() - startedMs) / 1000)
        // Docker finishes its cleanup shortly after the command exits.
        await sleep(300 + lingerMs)
      }
    const [ours = 0, peer = 0] = times.map(median)
    return [{ name: 'sandbox-run', unit: 's', ours, peer, goal: 1.8, better: 'lower' }]
  } finally {
    await engine.close()
  }
}
