/**
 * The longest time in which a container gets no answer from the DNS proxy: in an orderly restart of the agent, and
 * while the agent starts containers or serves a command. The agent runs on the Node.js of the packages.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import dns from 'dns-packet'
import pMap from 'p-map'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import { hostNamespaceOf, MockUpstream, setResolvers, summarize } from '../lab/dns-upstream.ts'
import { Engine, EngineError } from '../lab/engine.ts'
import { bindDatagrams } from '../lab/traffic/sockets.ts'
import { waitFor } from '../wait.ts'
import { median } from './docker.ts'
import { costRow, withShippedNode } from './footprint.ts'
import type { Row } from './row.ts'

const limits = {
  rounds: 5,
  queryMs: 10,
  upstreamMs: 20,
  perNetwork: 20,
  /** The longest restart that is accepted, by the number of containers. */
  restartGoals: [
    [20, 2_500],
    [200, 3_500],
  ],
  pauseGoalMs: 250,
} as const

const [server, name] = ['127.0.0.53', 'api.example.com']
const listed = ['--dns', dnsProxyAddress, '--label', 'org.midonet.egress=*.example.com:443']
const observed = ['--dns', dnsProxyAddress, '--label', 'org.midonet.observe=true']

/** Starts the containers `c{from}` to `c{to - 1}`, of which every tenth is in observe mode. */
async function startContainers(engine: Engine, from: number, to: number): Promise<void> {
  for (let first = from; first < to; first += limits.perNetwork) {
    const network = `net${first / limits.perNetwork}`
    const subnet = `10.50.${first / limits.perNetwork}.0/24`
    await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet', subnet, network)
    const start = (at: number) =>
      engine.sleeper(`c${at}`, network, ...(at % 10 === 9 ? observed : listed))
    const numbers = Array.from({ length: limits.perNetwork }, (_, at) => first + at)
    await pMap(numbers, start, { concurrency: 4 })
  }
}

/** Sends queries from the first container during `work`. Returns the longest time between two answers. */
async function longestPause(engine: Engine, work: () => Promise<unknown>): Promise<number> {
  const isPreparing = async () => (await engine.status()).forwarding?.forwarder?.isPreparing
  await waitFor('the flows to be prepared', isPreparing, false, 120_000)
  const socket = await bindDatagrams(await engine.namespaceOf('c0'), '0.0.0.0', 0)
  const query = dns.encode({ flags: dns.RECURSION_DESIRED, questions: [{ name, type: 'A' }] })
  let answeredMs = 0
  let longestMs = 0
  socket.on('message', (response) => {
    if (summarize(response).addresses.length === 0) return
    longestMs = Math.max(longestMs, performance.now() - answeredMs)
    answeredMs = performance.now()
  })
  const answer = () => {
    const sinceMs = performance.now()
    return waitFor('an answer', () => answeredMs > sinceMs, true)
  }
  const timer = setInterval(() => socket.send(query, 53, dnsProxyAddress), limits.queryMs)
  try {
    await answer()
    await sleep(500)
    longestMs = 0
    await work()
    await answer()
    return longestMs
  } finally {
    clearInterval(timer)
    socket.close()
  }
}

/** Runs `work` on a machine whose upstream server answers after 20 ms, with a TTL that lets nothing be cached. */
function withUpstream<T>(work: (engine: Engine) => Promise<T>): Promise<T> {
  return withShippedNode(async () => {
    const upstream = new MockUpstream({ [name]: ['44.1.0.1'] })
    upstream.delayMs = limits.upstreamMs
    const engine = await Engine.start([], {}, (engine) => setResolvers(engine, server))
    try {
      await upstream.listen(server, 53, hostNamespaceOf(engine))
      return await work(engine)
    } finally {
      upstream.close()
      await engine.close()
    }
  })
}

async function medianOf(measure: () => Promise<number>): Promise<number> {
  const times: number[] = []
  for (let round = 0; round < limits.rounds; round++) times.push(await measure())
  return median(times)
}

/** Runs the commands that read the state of all containers. */
async function runCommands(engine: Engine): Promise<void> {
  for (const command of ['status', 'ps', 'flows', 'policy show', 'policy suggest net0']) {
    const { stdout, stderr } = await engine.midonet(...command.split(' '))
    if (stdout === '') throw new EngineError(`midonet ${command}: ${stderr}`)
  }
}

/** Starts 20 containers at once, as Compose does, and measures that but not their removal. */
async function pauseOfStarts(engine: Engine): Promise<number> {
  const names = Array.from({ length: limits.perNetwork }, (_, at) => `new${at}`)
  const pauseMs = await longestPause(engine, async () => {
    await engine.mustDocker('network', 'create', '-d', 'midonet', 'new')
    await Promise.all(names.map((container) => engine.sleeper(container, 'new', ...listed)))
  })
  await engine.mustDocker('rm', '-f', ...names)
  await engine.mustDocker('network', 'rm', 'new')
  return pauseMs
}

export function benchDnsPauses(): Promise<readonly Row[]> {
  return withUpstream(async (engine) => {
    const rows: Row[] = []
    const restart = () => engine.stopAgent().then(() => engine.startAgent())
    let running = 0
    for (const [count, goalMs] of limits.restartGoals) {
      await startContainers(engine, running, count)
      running = count
      const restartMs = await medianOf(() => longestPause(engine, restart))
      rows.push(costRow(`dns-restart-${count}`, 'ms', restartMs, goalMs))
    }
    const commandsMs = await medianOf(() => longestPause(engine, () => runCommands(engine)))
    const startsMs = await medianOf(() => pauseOfStarts(engine))
    return [
      ...rows,
      costRow('dns-pause-commands', 'ms', commandsMs, limits.pauseGoalMs),
      costRow('dns-pause-starts', 'ms', startsMs, limits.pauseGoalMs),
    ]
  })
}
