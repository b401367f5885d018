/** Cost measurements on a simulated cluster (scale.ts). */
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { kinds } from '../../topology/model.ts'
import { DockerCalls } from '../driver/docker-calls.ts'
import { logCommits } from '../lab/etcd/commit-log.ts'
import { type Churn, type ChurnFigures, prepareChurn, runChurn } from './churn.ts'
import type { Costs } from './fake-etcd.ts'
import { hostId, ScaleWorld, type Size, type Whole } from './scale.ts'
import { ModelAgent } from './scale-agent.ts'

/** Sizes in bytes, and times in milliseconds of CPU (cpu) or of the virtual clock. */
export interface ScaleFigures {
  readonly objects: number
  readonly uplinks: number
  readonly etcdBytes: number
  /** An agent's memory per port, for the store and for the compiled topology. */
  readonly storeBytesPerPort: number
  readonly compiledBytesPerPort: number
  /** The cost of the initial snapshot. */
  readonly startBytes: number
  readonly startCpuMs: number
  /** The time until the last host has received all commits of a container's start. */
  readonly changeMs: number
  /** The bytes that each host receives per endpoint, and the cost of applying them. */
  readonly changeBytes: number
  readonly changeCpuMs: number
  /** The hosts that have a port on the endpoint's network. */
  readonly concerned: number
  /** The hosts that received a different number of events than the others. */
  readonly unequal: number
}

/** Builds a cluster, and measures its startup and a number of changes. */
export async function measureScale(size: Size, changes: number): Promise<ScaleFigures> {
  const world = new ScaleWorld(size)
  try {
    const writer = await world.openWhole(0)
    await world.fill(writer)
    const start = await measureStart(world)
    world.compile(writer)
    await world.openFollowers(size.hosts - 2)
    await world.clock.until(() => false, 5)
    const change = await measureChanges(world, writer, start.whole, changes)
    const events = new Set(world.others.map((listener) => listener.events))
    const { networkHosts, hosts } = size
    return {
      objects: kinds.reduce((sum, kind) => sum + writer.store.list(kind).length, 0),
      uplinks: writer.store.list('uplink').length,
      etcdBytes: world.etcd.size,
      ...start.figures,
      ...change,
      concerned: Math.min(networkHosts, hosts),
      unequal: events.size - 1,
    }
  } finally {
    await world.close()
  }
}

/** Measures the traffic and memory of a second host's startup. */
async function measureStart(world: ScaleWorld) {
  const { ports } = world.size
  const memory = [heapUsed()]
  const before = process.cpuUsage()
  const whole = await world.openWhole(1)
  const opened = cpuSince(before)
  memory.push(heapUsed())
  const compiling = process.cpuUsage()
  world.compile(whole)
  const startCpuMs = opened + cpuSince(compiling)
  memory.push(heapUsed())
  const [none = 0, store = 0, compiled = 0] = memory
  const figures = {
    storeBytesPerPort: (store - none) / ports,
    compiledBytesPerPort: (compiled - store) / ports,
    startBytes: whole.client.read,
    startCpuMs,
  }
  return { whole, figures }
}

async function measureChanges(world: ScaleWorld, writer: Whole, seen: Whole, changes: number) {
  const times: number[] = []
  const { client } = seen
  const [bytes, busy] = [client.received, client.busyMs]
  const { host, network } = world.placeOf(0)
  const agent = new ModelAgent(writer.store, host)
  const docker = new DockerCalls(host, (name, body) => agent.call(name, body))
  for (let at = 0; at < changes; at++) {
    const start = world.clock.now()
    await world.settle(async () => agent.name(await docker.start(network)))
    times.push(await world.seenByAll(start))
  }
  agent.close()
  times.sort((a, b) => a - b)
  return {
    changeMs: times[Math.floor(times.length / 2)] ?? 0,
    changeBytes: (client.received - bytes) / changes,
    changeCpuMs: (client.busyMs - busy) / changes,
  }
}

function cpuSince(before: NodeJS.CpuUsage): number {
  const { user, system } = process.cpuUsage(before)
  return (user + system) / 1000
}

function heapUsed(): number {
  setFlagsFromString('--expose-gc')
  const collect: unknown = runInNewContext('gc')
  if (typeof collect === 'function') collect()
  return process.memoryUsage().heapUsed
}

/** The variations of `measureChurn`. */
export interface ChurnModel {
  readonly costs?: Costs
  /** Leaves out the names of containers, to match agents that run without a Docker Engine. */
  readonly isNameless?: boolean
}

/** Runs a workload on hosts that each have a full store. `uplinks` counts those that the gateways have planned. */
export async function measureChurn(
  hosts: number,
  churn: Churn,
  { costs, isNameless }: ChurnModel = {},
): Promise<ChurnFigures & { readonly uplinks: number }> {
  const world = new ScaleWorld({ hosts, ports: 0, networkPorts: 1, networkHosts: 1 }, costs)
  const agents: ModelAgent[] = []
  try {
    const first = await world.openWhole(0)
    await world.fill(first)
    for (let at = 1; at < hosts; at++) await world.openWhole(at)
    agents.push(...world.wholes.map(({ store }, at) => new ModelAgent(store, hostId(at))))
    const played = agents.map((agent) => ({
      send: (name: string, body: object) => agent.call(name, body),
      ...(isNameless !== true && { name: agent.name.bind(agent) }),
    }))
    return await world.settle(async () => {
      const prepared = await prepareChurn(played, churn, world.clock)
      await Promise.all(agents.map((agent) => agent.planned))
      const figures = await runChurn(
        prepared,
        churn,
        world.clock,
        await logCommits(world.etcd.client()),
      )
      return { ...figures, uplinks: first.store.list('uplink').length }
    })
  } finally {
    for (const agent of agents) agent.close()
    await world.close()
  }
}
