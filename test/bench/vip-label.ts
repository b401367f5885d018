/** The requests that a VIP by label loses on three hosts, during an update and after a power cut. */
import { setTimeout as sleep } from 'node:timers/promises'
import { failed } from '../lab/docker/replicas.ts'
import { ReplicatedService } from '../lab/docker/replicated-service.ts'
import { waitFor } from '../wait.ts'
import type { Row } from './row.ts'

/** The load outlasts the goal, so that a late failure is seen. */
const afterCutMs = 30_000

/** Measures at 100 requests a second. */
export async function benchVipLabel(): Promise<Row[]> {
  const cluster = await ReplicatedService.openCluster()
  try {
    const service = await ReplicatedService.start(cluster)
    await waitFor('all members', () => service.client.answers(service.address), 'h1-v1 h2-v1 h3-v1')
    const failuresOf = async (work: () => Promise<unknown>) =>
      (await service.underLoad(work)).filter(({ answer }) => answer === failed)
    const lost = await failuresOf(async () => {
      for (const version of [2, 3, 4]) await service.update(version)
    })
    const cutMs = performance.now()
    const late = await failuresOf(() => Promise.all([cluster.powerOff(2), sleep(afterCutMs)]))
    service.close()
    const seconds = (Math.max(cutMs, ...late.map(({ atMs }) => atMs)) - cutMs) / 1000
    const row = { peer: null, better: 'lower' } as const
    return [
      { name: 'vip-update-lost', unit: 'requests', ours: lost.length, goal: 0, ...row },
      { name: 'vip-power-cut', unit: 's', ours: seconds, goal: 20, ...row },
    ]
  } finally {
    await cluster.close()
  }
}
