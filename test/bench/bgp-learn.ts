/** The time that FRR and the agent take to learn 10,000 routes from a real router. */
import { rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { bgpProtocol } from '../../bgp/learned.ts'
import { openRouteMonitor } from '../../datapath/linux/route-monitor.ts'
import type { Stage } from '../lab/stage.ts'

const rounds = 3
const many = 10_000
const limits = { waitMs: 60_000 } as const

/** An expected event did not occur. */
export class BenchError extends Error {
  override readonly name = 'BenchError'
  readonly code = 'BENCH'
}

export interface LearningDependencies {
  /** The namespace of the external router. */
  readonly router: string
  /** The namespace of the agent's FRR. */
  readonly path: string
  sh(script: string): Promise<string>
  /** Returns the number of learned routes in the measured host's worker. It is 1 at the start. */
  count(): Promise<number>
}

/** Measures from the first external route until the last one is in the worker, or in FRR's kernel table. */
export async function measureLearning({ router, path, sh, count }: LearningDependencies) {
  const monitor = openRouteMonitor(path, bgpProtocol)
  const file = join(tmpdir(), `midonet-routes-${process.pid}`)
  const lines = (verb: string) =>
    Array.from({ length: many }, (_, at) => {
      const dst = `100.${64 + (at >> 16)}.${(at >> 8) & 255}.${at & 255}/32`
      return `route ${verb} blackhole ${dst} proto static`
    })
  const [ours, peer]: [number[], number[]] = [[], []]
  try {
    for (let round = 0; round < rounds; round++) {
      writeFileSync(file, lines('add').join('\n'))
      const start = performance.now()
      await sh(`ip -n ${router} -batch ${file}`)
      const isLearned = async () => {
        monitor.poll()
        return monitor.routes.size > many
      }
      await until(isLearned, 'FRR to learn all', 5)
      peer.push(performance.now() - start)
      await until(async () => (await count()) > many, 'the agent to learn all', 20)
      ours.push(performance.now() - start)
      writeFileSync(file, lines('del').join('\n'))
      await sh(`ip -n ${router} -batch ${file}`)
      await until(async () => (await count()) === 1, 'all to be gone', 50)
    }
  } finally {
    monitor.close()
    rmSync(file, { force: true })
  }
  return { ours: median(ours), peer: median(peer) }
}

/** Counts the learned routes. The agent responds after its worker has applied all earlier changes. */
export async function countLearned(stage: Stage): Promise<number> {
  const status = await stage.ask('GET', '/status')
  const { store } = { store: undefined, ...Object(status) }
  return Number(Object(Object(store).objects).learnedRoute)
}

export async function until(
  isSo: () => Promise<boolean>,
  what: string,
  everyMs = 50,
): Promise<void> {
  const end = performance.now() + limits.waitMs
  while (!(await isSo())) {
    if (performance.now() > end) throw new BenchError(`timed out waiting for ${what}`)
    await sleep(everyMs)
  }
}

export function median(values: readonly number[]): number {
  return values.toSorted((a, b) => a - b)[values.length >> 1] ?? 0
}
