/** The time from a change of a stored list on one host to the end of the last stream that it revokes on another. */
import { setTimeout as sleep } from 'node:timers/promises'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import { DockerCluster } from '../lab/cluster/docker-hosts.ts'
import { type Engine, EngineError } from '../lab/engine.ts'
import { plainAddress, SandboxSite } from '../lab/traffic/sandbox-site.ts'
import { waitFor } from '../wait.ts'
import { median } from './docker.ts'
import type { Row } from './row.ts'

type Client = Awaited<ReturnType<SandboxSite['enter']>>

const names = 20
const rounds = 5
const manyUsers = 50
/** The wait for the last byte of a stream. */
const quietMs = 1_500

/** Measures the rows of `stored-lists`. Jobs with separate networks are the worst case, because they share no chain. */
export async function* benchStoredLists(): AsyncGenerator<Row> {
  const cluster = await DockerCluster.open(2, { prepare: SandboxSite.prepare })
  const [near, far] = [cluster.engine(0), cluster.engine(1)]
  const site = await SandboxSite.open(far)
  try {
    const entries = Array.from({ length: names }, (_, at) => `api${at}.example.com:443`)
    await site.policy('set', 'job', ...entries)
    const cases = [
      ['list-change', 1, 1],
      ['list-change-replicas', manyUsers, 1],
      ['list-change-jobs', manyUsers, manyUsers],
    ] as const
    for (const [index, [name, count, networks]] of cases.entries()) {
      const users = Array.from({ length: count }, (_, at) => `${name}-${at}`)
      for (const [at, user] of users.entries()) {
        if (at < networks) {
          const subnet = `10.${index + 1}.${at}.0/24`
          await far.mustDocker('network', 'create', '-d', 'midonet', '--subnet', subnet, user)
        }
        // The ingress list stops the server's retransmissions, which would count as the stream.
        const lists = 'driver-opt=org.midonet.egress=@job,driver-opt=org.midonet.ingress=none'
        const on = `name=${users[at % networks]},${lists}`
        await far.sleeper(user, on, '--dns', dnsProxyAddress)
      }
      const clients = await Promise.all(users.map((user) => site.enter(user)))
      const times: number[] = []
      for (let round = 0; round < rounds; round++) times.push(await revoke(near, clients))
      console.log(`${name}: ${times.map(Math.round).join(' ')} ms`)
      yield { name, unit: 'ms', ours: median(times), peer: null, goal: 1_000, better: 'lower' }
      await far.mustDocker('rm', '-f', ...users)
    }
  } finally {
    site.close()
    await cluster.close()
  }
}

async function revoke(writer: Engine, clients: readonly Client[]): Promise<number> {
  const body = { entries: [`${plainAddress}:443-444`] }
  await writer.post('/policy/lists/job/add', body)
  const denials = () => Promise.all(clients.map((client) => client.isDenied(plainAddress)))
  await waitFor('the new entry', async () => (await denials()).includes(true), false)
  const streams = await Promise.all(clients.map((client) => client.connect(plainAddress, 444)))
  let lastMs = 0
  for (const { socket } of streams)
    socket.on('data', () => {
      lastMs = performance.now()
    })
  await sleep(quietMs)
  const begunMs = performance.now()
  await writer.post('/policy/lists/job/remove', body)
  while (performance.now() - lastMs < quietMs) {
    if (lastMs - begunMs > 60_000) throw new EngineError('a stream has outlived its entry')
    await sleep(100)
  }
  for (const { socket } of streams) socket.destroy()
  return lastMs - begunMs
}
