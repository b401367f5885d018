/**
 * A real agent on a real etcd with a large topology. Each network has 100 ports on 20 hosts, and the agent has a port
 * on 20 of the networks. The other hosts exist only in the store.
 */
import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { kinds } from '../../topology/model.ts'
import { EtcdClient } from '../../topology/store/etcd/client.ts'
import { headKey } from '../../topology/store/etcd/history.ts'
import { openEtcdStore } from '../../topology/store/etcd/open.ts'
import { objectKey } from '../../topology/store/leveldb.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { DockerCalls } from '../driver/docker-calls.ts'
import type { EtcdCluster } from '../lab/etcd/etcd-cluster.ts'
import { hostName, makeHosts, namespace, startStore, stopStore } from '../lab/hosts.ts'
import { Stage } from '../lab/stage.ts'
import { Usage } from '../lab/usage.ts'
import { ScaleWorld } from '../topology/scale.ts'
import { ModelAgent } from '../topology/scale-agent.ts'
import { costRow, withShippedNode } from './footprint.ts'
import type { Row } from './row.ts'

const limits = {
  ownNetworks: 20,
  restMs: 45_000,
  containers: 60,
  pauseMs: 333,
  batch: 1_000,
} as const

/** Writes the topology. Returns the bridges of the agent's networks. */
async function fill(world: ScaleWorld, etcd: EtcdCluster): Promise<readonly string[]> {
  const store = await openMemoryStore()
  await world.fill({ store })
  const client = new EtcdClient({ endpoints: etcd.endpoints.split(',') })
  const puts = kinds.flatMap((kind) =>
    store
      .list(kind)
      .map((value) => ({ put: objectKey(kind, value.id), value: JSON.stringify(value) })),
  )
  for (let at = 0; at < puts.length; at += limits.batch)
    await client.txn([], [{ put: headKey, value: '0' }, ...puts.slice(at, at + limits.batch)])
  client.close()
  console.log(`${world.size.ports} ports are ${puts.length} objects`)
  return Array.from({ length: limits.ownNetworks }, (_, at) => {
    const { network } = world.placeOf((at + 1) * world.size.networkPorts)
    return store.get('network', network.id)?.bridge ?? ''
  })
}

/** Returns the agent's CPU time for each container that another host starts and stops on another network. */
async function timeRemote(world: ScaleWorld, etcd: EtcdCluster, agent: Usage): Promise<number> {
  const { host, network } = world.placeOf(0)
  const store = await openEtcdStore(etcd.url, { host })
  const remote = new ModelAgent(store, host)
  const docker = new DockerCalls(host, (name, body) => remote.call(name, body))
  const time = async (work: () => Promise<unknown>) => {
    const before = agent.cpuMs
    for (let left = limits.containers; left > 0; left--)
      await Promise.all([work(), sleep(limits.pauseMs)])
    return (agent.cpuMs - before) / limits.containers
  }
  const busy = await time(async () => {
    const container = await docker.start(network)
    await remote.name(container)
    await docker.stop(container)
  })
  const idle = await time(async () => {})
  remote.close()
  await store.close()
  console.log(
    `CPU ms in ${limits.pauseMs} ms: ${busy.toFixed(1)} with a container, ${idle.toFixed(1)} without`,
  )
  return busy - idle
}

async function measure(ports: number, goalMb: number): Promise<readonly Row[]> {
  const world = new ScaleWorld({ hosts: ports / 100, ports, networkPorts: 100, networkHosts: 20 })
  const etcd = await startStore()
  makeHosts({ count: 1 })
  const stage = new Stage(namespace(hostName(0)), 'ebpf', {
    ...etcd.settings,
    MIDONET_DOCKER_SOCKET: '/nonexistent/docker.sock',
  })
  try {
    const bridges = await fill(world, etcd)
    const beganMs = performance.now()
    await stage.startAgent(600_000)
    const startS = (performance.now() - beganMs) / 1000
    const host = await stage.id()
    for (const [at, bridge] of bridges.entries()) {
      await stage.sh(`ip link add own${at} type veth peer name peer${at}`)
      await stage.put('port', { id: `own${at}`, kind: 'bridge', bridge, adminUp: true })
      await stage.put('binding', { id: `own${at}`, host, interface: `own${at}` })
    }
    await sleep(limits.restMs)
    const agent = new Usage(`/proc/${readFileSync(`${stage.dir}/run/agent.pid`, 'utf8').trim()}`)
    const rows = [costRow(`scale-memory-${ports}`, 'MB', agent.memoryMb(), goalMb)]
    console.log(`first start ${startS.toFixed(1)} s, peak ${agent.memoryMb('VmHWM').toFixed()} MB`)
    if (ports <= 10_000)
      rows.push(
        costRow('scale-remote-container', 'ms of CPU', await timeRemote(world, etcd, agent), 8),
      )
    // These requests come last, because the agent collects their garbage up to ten seconds later.
    for (const path of ['/containers', '/status?local=true', '/status']) {
      const before = agent.cpuMs
      for (let left = 5; left > 0; left--) await stage.ask('GET', path)
      console.log(`GET ${path}: ${((agent.cpuMs - before) / 5).toFixed()} ms of CPU`)
    }
    return rows
  } finally {
    await stage.close()
    await stopStore(etcd)
  }
}

/** The supported size. */
export function benchScale(): Promise<readonly Row[]> {
  return withShippedNode(() => measure(10_000, 300))
}

/** Ten times the supported size, which takes several minutes and 6 GB of memory. */
export function benchHugeScale(): Promise<readonly Row[]> {
  return withShippedNode(() => measure(100_000, 1_200))
}
