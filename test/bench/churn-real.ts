/**
 * A check of the scale model: 20 real agents on a real etcd run the workload of test/topology/churn.ts, and the model
 * runs it with the same latencies. In each row, `ours` is the real cluster and `peer` is the model.
 *
 * The agents share one machine, whose CPUs would limit the rate long before the commits do. A proxy therefore delays
 * their traffic to etcd. With only a few cores, the CPUs still limit the rate, and the comparison says little.
 */
import { once } from 'node:events'
import { connect, createServer, type Server, type Socket } from 'node:net'
import { realClock } from '../../runtime/clock.ts'
import { EtcdClient } from '../../topology/store/etcd/client.ts'
import { logCommits } from '../lab/etcd/commit-log.ts'
import {
  hostName,
  makeHosts,
  namespace,
  startStore,
  stopStore,
  storeAddress,
} from '../lab/hosts.ts'
import { Stage } from '../lab/stage.ts'
import { post } from '../socket-request.ts'
import { type Churn, type ChurnFigures, prepareChurn, runChurn } from '../topology/churn.ts'
import { defaultCosts } from '../topology/fake-etcd.ts'
import { measureChurn } from '../topology/scale-measure.ts'
import type { Row } from './row.ts'

const hosts = 20
/** The one-way delay between an agent and etcd. */
const delayMs = 20
const churn: Churn = { ipam: 'midonet', networkHosts: 10, parallel: 1, ms: 30_000 }
/** The share by which the real cluster may be worse than the model. */
const tolerance = 0.2

export async function benchRealChurn(): Promise<Row[]> {
  const real = await measureReal()
  const costs = { ...defaultCosts, network: defaultCosts.network + delayMs }
  const model = await measureChurn(hosts, churn, { costs, isNameless: true })
  console.log({ real, model })
  const row = (name: string, unit: string, key: 'rate' | 'commits' | 'serialized'): Row => ({
    ...{ name, unit, ours: real[key], peer: model[key] },
    ...(key === 'rate'
      ? { goal: 1 - tolerance, better: 'higher' }
      : { goal: 1 + tolerance, better: 'lower' }),
  })
  return [
    row('churn-real', `containers/s, ${hosts} agents`, 'rate'),
    row('churn-real-commits', 'commits per container', 'commits'),
    row('churn-real-serialized', 'serialized commits per container', 'serialized'),
  ]
}

async function measureReal(): Promise<ChurnFigures> {
  const etcd = await startStore()
  const proxy = await startProxy(etcd.ports[0] ?? 0)
  const client = new EtcdClient({ endpoints: etcd.endpoints.split(',') })
  const stages: Stage[] = []
  try {
    makeHosts({ count: hosts })
    const settings = {
      MIDONET_STORE: `etcd://${storeAddress}:${Object(proxy.address()).port}`,
      MIDONET_ENCRYPT: 'off',
      MIDONET_UNDERLAY: '192.168.77.0/24',
      MIDONET_DOCKER_SOCKET: '/nonexistent/docker.sock',
    }
    for (let at = 0; at < hosts; at++) {
      const stage = new Stage(namespace(hostName(at)), 'ebpf', settings)
      stages.push(stage)
      await stage.startAgent()
    }
    const played = stages.map(({ dir }) => ({
      send: async (name: string, body: object) =>
        (await post(`${dir}/plugin.sock`, `/${name}`, body)).body,
    }))
    const prepared = await prepareChurn(played, churn, realClock)
    // The first containers wait for uplinks and for the JIT compiler.
    await runChurn(prepared, { ...churn, ms: 5_000 }, realClock, [])
    return await runChurn(prepared, churn, realClock, await logCommits(client))
  } finally {
    client.close()
    await Promise.all(stages.map((stage) => stage.close()))
    proxy.close()
    await stopStore(etcd)
  }
}

/** Starts a TCP proxy that delays the data to and from a port of etcd. */
async function startProxy(port: number): Promise<Server> {
  const forward = (from: Socket, to: Socket) => {
    from.setNoDelay()
    from.on('data', (data) => setTimeout(() => to.write(data), delayMs))
    from.on('error', () => to.destroy()).on('close', () => to.destroy())
  }
  const server = createServer((agent) => {
    const etcd = connect(port, storeAddress)
    forward(agent, etcd)
    forward(etcd, agent)
  })
  await once(server.listen(0, storeAddress), 'listening')
  return server
}
