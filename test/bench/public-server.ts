/** The agent's CPU time beside a published server whose clients are all new, against the same rate from one client. */
import { setTimeout as sleep } from 'node:timers/promises'
import { Engine, hostAddress } from '../lab/engine.ts'
import { addCrowd, crowdAddress, visit } from '../lab/traffic/crowd.ts'
import { Sockets } from '../lab/traffic/sockets.ts'
import { Usage } from '../lab/usage.ts'
import type { Row } from './row.ts'

const limits = { restMs: 20_000, roundMs: 10_000, rounds: 3, batchMs: 20 } as const
/** The connections per second, and the goal in percent of a core. */
const cases = [
  [50, 1],
  [2_000, 3],
] as const

export async function* benchPublicServer(): AsyncGenerator<Row> {
  const engine = await Engine.start()
  let server: Sockets | undefined
  try {
    await addCrowd(engine)
    await engine.mustDocker('network', 'create', '-d', 'midonet', 'net')
    await engine.sleeper('web', 'net', '-p', '8000:80')
    server = new Sockets(await engine.namespaceOf('web'))
    await server.serve(80)
    const outside = await engine.namespaceOf('outside')
    let clients = 0
    /** A slow machine takes longer, and its result is then too high instead of too low. */
    const measure = async (rate: number, source: () => string) => {
      const before = Usage.ofAgent(engine).cpuMs
      const startMs = performance.now()
      const length = (rate * limits.batchMs) / 1000
      for (let dueMs = limits.batchMs; dueMs <= limits.roundMs; dueMs += limits.batchMs) {
        await Promise.all(Array.from({ length }, () => visit(outside, source(), hostAddress, 8000)))
        await sleep(Math.max(0, startMs + dueMs - performance.now()))
      }
      return (100 * (Usage.ofAgent(engine).cpuMs - before)) / limits.roundMs
    }
    await sleep(limits.restMs)
    for (const [rate, goal] of cases) {
      let ours = 0
      let peer = 0
      for (let round = 0; round < limits.rounds; round++) {
        peer += (await measure(rate, () => crowdAddress(0))) / limits.rounds
        ours += (await measure(rate, () => crowdAddress(++clients))) / limits.rounds
      }
      const name = `public-server-${rate}`
      yield { name, unit: '% of a core', ours, peer, goal: goal / peer, better: 'lower' }
    }
  } finally {
    server?.close()
    await engine.close()
  }
}
