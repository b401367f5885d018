/** The agent's CPU time for a member and for a VIP by label, beside 5 VIPs (`peer`) and beside 50 (`ours`). */
import pMap from 'p-map'
import { Engine } from '../lab/engine.ts'
import { costOf, settle } from './compose.ts'
import { median } from './docker.ts'
import { withShippedNode } from './footprint.ts'
import type { Row } from './row.ts'

const limits = { vipsPerNetwork: 5, members: 2, networks: 10, rounds: 9 } as const

function startMember(engine: Engine, name: string, network: number, vip: string): Promise<string> {
  const options = ['--label', `org.midonet.vip=${vip}`, '--stop-timeout', '0']
  return engine.sleeper(name, `net${network}`, ...options)
}

async function addNetwork(engine: Engine, number: number): Promise<void> {
  const subnet = `10.50.${number}.0/24`
  await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet', subnet, `net${number}`)
  const count = limits.vipsPerNetwork * limits.members
  await pMap(
    Array.from({ length: count }, (_, at) => at),
    (at) => startMember(engine, `m${number}-${at}`, number, `v${at % limits.vipsPerNetwork}`),
    { concurrency: 4 },
  )
}

/** Returns the CPU time for the start and the removal of a member. An empty VIP stays, so `vip` may name new ones. */
async function costOfMember(engine: Engine, network: number, vip: (round: number) => string) {
  const times: number[] = []
  await settle(engine)
  for (let round = 0; round < limits.rounds; round++) {
    const cycle = async () => {
      await startMember(engine, 'probe', network, vip(round))
      await engine.mustDocker('rm', '-f', 'probe')
    }
    times.push((await costOf(engine, cycle)).cpuMs)
  }
  return median(times)
}

export function benchVipGrowth(): Promise<readonly Row[]> {
  return withShippedNode(async () => {
    const engine = await Engine.start()
    const measure = async (network: number) => ({
      member: await costOfMember(engine, network, () => 'v0'),
      new: await costOfMember(engine, network, (round) => `new${round}`),
    })
    try {
      await addNetwork(engine, 0)
      const usual = await measure(0)
      for (let number = 1; number < limits.networks; number++) await addNetwork(engine, number)
      const large = await measure(1)
      return (['member', 'new'] as const).map((kind) => ({
        ...{ name: `growth-vip-${kind}`, unit: 'ms of CPU', goal: 1.5, better: 'lower' },
        ...{ ours: large[kind], peer: usual[kind] },
      }))
    } finally {
      await engine.close()
    }
  })
}
