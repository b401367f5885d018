/** How long three hosts take to recover from a fault, and from the move of a port. */
import { FaultWorld } from '../lab/hosts/fault-world.ts'
import { Writers } from '../lab/hosts/fault-writer.ts'
import { type HostFault, hostFaults, type Outage, outages } from '../lab/hosts/host-faults.ts'
import { intervalMs, PingStream } from '../lab/hosts/hosts-traffic.ts'
import { furnishHosts } from '../lab/hosts/hosts-world.ts'
import { Hosts } from '../lab/hosts.ts'
import { randomOf } from '../lab/random.ts'
import type { Row } from './row.ts'

const seed = 1
const duration = { peer: null, better: 'lower' } as const

/** Measures from the end of a fault until all agents are current and all endpoints reach each other. */
export async function* benchFaults(): AsyncGenerator<Row> {
  const world = await FaultWorld.open({ isSecure: true, hasClocks: true })
  try {
    const writers = new Writers(world.hosts, seed)
    await writers.prepare()
    await world.converge()
    const random = randomOf(seed)
    const worst = async (faults: readonly HostFault[], outage: Outage): Promise<number> => {
      const times: number[] = []
      for (const { befall } of faults) {
        writers.start()
        let endedMs: number
        try {
          await writers.progress()
          await befall(world, random, outage)
          endedMs = performance.now()
        } finally {
          await writers.stop()
        }
        times.push((await world.converge()) - endedMs)
      }
      return Math.max(...times)
    }
    const expiring = hostFaults.filter(({ canExpireLease }) => canExpireLease)
    const short = await worst(hostFaults, outages.short)
    yield { name: 'fault-recovery', unit: 'ms, worst', ours: short, goal: 1_000, ...duration }
    const long = await worst(expiring, outages.long)
    yield { name: 'fault-recovery-lease', unit: 'ms, worst', ours: long, goal: 2_000, ...duration }
  } finally {
    await world.close()
  }
}

/** The gap in a stream of pings while their target moves to another host. */
export async function benchPortMove(): Promise<Row[]> {
  const hosts = await Hosts.open()
  let load: PingStream | undefined
  try {
    await furnishHosts(hosts, 1450)
    load = new PingStream('a', '10.1.0.4')
    await load.progress()
    hosts.moveStation('c', 1)
    await hosts.bind('c', 1)
    await load.progress()
    const ours = load.lost.length * intervalMs
    return [{ name: 'port-move-gap', unit: 'ms', ours, goal: 500, ...duration }]
  } finally {
    load?.close()
    await hosts.close()
  }
}
