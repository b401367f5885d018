/** Servers and clients with many peers, each beside the same on Docker's bridge, with the tables of a small host. */
import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import { setImmediate, setTimeout as sleep } from 'node:timers/promises'
import { capacityOf } from '../../core/host/capacity.ts'
import { Engine, hostAddress } from '../lab/engine.ts'
import { addCrowd, crowdAddress } from '../lab/traffic/crowd.ts'
import { limitMemory, Usage } from '../lab/usage.ts'
import { waitFor } from '../wait.ts'
import { addressOf, type Route, Service } from './exchanges.ts'
import type { Row } from './row.ts'

const limits = {
  peers: 20_000,
  batch: 500,
  passes: 3,
  held: 12_000,
  holders: 6,
  sustainedMs: 120_000,
}

/** A container, or a pair of them, with the traffic of a workload. */
interface Side {
  readonly service: Service
  readonly routes: readonly Route[]
}

/** The bridge, and MidoNet without and with a list. */
const kinds = ['bridge', 'open', 'list'] as const
type Kind = (typeof kinds)[number]

const crowd = Array.from({ length: limits.peers }, (_, at) => crowdAddress(at))

/** Each workload has a new machine, because the host's netfilter keeps its entries for minutes. */
async function onMachine(
  gibibytes: number,
  measure: (engine: Engine) => Promise<Row[]>,
): Promise<Row[]> {
  const bytes = gibibytes * 2 ** 30
  const settings = { MIDONET_CONNECTION_LIMIT: String(capacityOf(bytes).connectionLimit) }
  const engine = await Engine.start([], settings, (machine) => limitMemory(machine, bytes))
  try {
    await addCrowd(engine)
    for (const [at, driver] of ['bridge', 'midonet'].entries()) {
      const subnets = ['--subnet', `10.${at + 1}.0.0/24`, '--subnet', `fd00:${at + 1}::/64`]
      await engine.mustDocker(
        'network',
        'create',
        '-d',
        driver,
        '--ipv6',
        ...subnets,
        `on-${driver}`,
      )
    }
    return await measure(engine)
  } finally {
    await engine.close()
  }
}

const networkOf = (kind: Kind) => (kind === 'bridge' ? 'on-bridge' : 'on-midonet')

/** Starts a container, and returns its namespace. */
async function start(
  engine: Engine,
  kind: Kind,
  role: string,
  lists: readonly string[],
  ...flags: string[]
) {
  const policy = [
    ...lists.flatMap((list) => ['-l', `org.midonet.${list}`]),
    '--dns',
    '169.254.0.53',
  ]
  await engine.sleeper(
    `${role}-${kind}`,
    networkOf(kind),
    ...(kind === 'list' ? policy : []),
    ...flags,
  )
  return engine.namespaceOf(`${role}-${kind}`)
}

const forwarderOf = async (engine: Engine) => (await engine.status()).forwarding?.forwarder

/** Returns a function that counts the upcalls from now on. They include a few periodic router solicitations. */
export async function settle(engine: Engine): Promise<() => Promise<number>> {
  await waitFor('the prepared flows', async () => (await forwarderOf(engine))?.isPreparing, false)
  await sleep(3_000)
  const upcalls = async () => (await forwarderOf(engine))?.upcalls ?? Number.NaN
  const before = await upcalls()
  return async () => (await upcalls()) - before
}

export function countsOf(name: string, counts: Readonly<Record<string, number>>): Row[] {
  return Object.entries(counts).map(([what, ours]) => ({
    name: `${name}-${what}`,
    unit: 'count',
    ours,
    peer: null,
    goal: 0,
    better: 'lower',
  }))
}

/** Alternates between the three kinds in short batches. The agent's CPU time counts for ours. */
async function compare(
  engine: Engine,
  name: string,
  open: (kind: Kind, port: number) => Promise<Side>,
  size = 1,
) {
  const sides = []
  for (const [at, kind] of kinds.entries())
    sides.push({ ...(await open(kind, 8000 + at)), ms: 0, failures: 0 })
  const upcalls = await settle(engine)
  const usage = Usage.ofAgent(engine)
  const agentMs = usage.cpuMs
  const count = limits.passes * limits.peers
  for (let done = 0; done < count; done += limits.batch) {
    const at = done % limits.peers
    for (const side of (done / limits.batch) % 2 === 0 ? sides : sides.toReversed()) {
      const startMs = performance.now()
      side.failures += side.service.exchange(side.routes.slice(at, at + limits.batch), size)
      side.ms += performance.now() - startMs
    }
    await setImmediate()
  }
  const shareMs = (usage.cpuMs - agentMs) / 2
  const [bridge, ...ours] = sides
  const rows = countsOf(name, {
    failures: ours.reduce((sum, { failures }) => sum + failures, 0),
    'failures-bridge': bridge?.failures ?? 0,
    upcalls: await upcalls(),
  })
  for (const { service } of sides) service.close()
  const timed = ours.map(
    ({ ms }, at): Row => ({
      name: at === 0 ? name : `${name}-list`,
      unit: 'µs',
      ours: (1000 * (ms + shareMs)) / count,
      peer: (1000 * (bridge?.ms ?? 0)) / count,
      goal: at === 0 ? 1 : 1.1,
      better: 'lower',
    }),
  )
  return [...timed, ...rows]
}

async function publish(
  engine: Engine,
  protocol: 'tcp' | 'udp',
  kind: Kind,
  port: number,
): Promise<Side> {
  // With an egress list, a reply passes only while its connection is tracked.
  const lists = [`ingress=any:80/${protocol}`, 'egress=none']
  const server = await start(
    engine,
    kind,
    'server',
    lists,
    '-p',
    `${hostAddress}:${port}:80/${protocol}`,
  )
  const to = addressOf(hostAddress, port)
  return {
    service: new Service(protocol, [await engine.namespaceOf('outside'), server], 80),
    routes: crowd.map((address) => ({ from: addressOf(address), to })),
  }
}

const server = (name: string, protocol: 'tcp' | 'udp', size?: number) => (engine: Engine) =>
  compare(engine, name, (kind, port) => publish(engine, protocol, kind, port), size)

const crawler = (engine: Engine) =>
  compare(engine, 'crawler', async (kind, port) => {
    const client = await start(engine, kind, 'crawler', ['egress=internet'])
    return {
      service: new Service('tcp', [client, await engine.namespaceOf('outside')], port),
      routes: crowd.map((address) => ({ to: addressOf(address, port) })),
    }
  })

function largeIpv6(engine: Engine): Promise<Row[]> {
  const open = async (kind: Kind, port: number) => {
    const address = `fd00:${kind === 'bridge' ? 1 : 2}::${port}`
    const logs = await start(engine, kind, 'logs', ['ingress=app-list:80/udp'], '--ip6', address)
    const app = await start(engine, kind, 'app', ['egress=logs-list:80/udp', 'ingress=none'])
    const route = { to: addressOf(address, 80) }
    return { service: new Service('udp', [app, logs], 80, '::'), routes: crowd.map(() => route) }
  }
  return compare(engine, 'large-ipv6', open, 4_000)
}

/** Returns the number of packets for which the host's own conntrack table had no room. The bridge shares that table. */
async function netfilterDrops(engine: Engine): Promise<number> {
  const { stdout } = await engine.run('cat', '/proc/net/stat/nf_conntrack')
  const [names = [], ...cpus] = stdout
    .trim()
    .split('\n')
    .map((line) => line.split(/ +/))
  return cpus.reduce((sum, counts) => sum + Number(`0x${counts[names.indexOf('drop')]}`), 0)
}

async function sustained(engine: Engine): Promise<Row[]> {
  const { service, routes } = await publish(engine, 'udp', 'list', 8000)
  const upcalls = await settle(engine)
  const startMs = performance.now()
  let [queries, failures] = [0, 0]
  for (; performance.now() - startMs < limits.sustainedMs; queries += routes.length) {
    failures += service.exchange(routes)
    await setImmediate()
  }
  const ours = (1000 * (queries - failures)) / (performance.now() - startMs)
  service.close()
  const dropped = await netfilterDrops(engine)
  return [
    { name: 'dns-sustained', unit: '1/s', ours, peer: null, goal: 5_000, better: 'higher' },
    ...countsOf('dns-sustained', {
      failures,
      'netfilter-drops': dropped,
      upcalls: await upcalls(),
    }),
  ]
}

async function holdClients(engine: Engine, kind: Kind, firstPort: number) {
  const ports = `${firstPort}-${firstPort + limits.holders - 1}`
  const backend = await start(engine, kind, 'backend', [
    `ingress=proxy-list:${ports}`,
    'egress=none',
  ])
  const lists = [`ingress=any:${ports}`, `egress=backend-list:${ports}`]
  const proxy = await start(engine, kind, 'proxy', lists, '-p', `${hostAddress}:${ports}:${ports}`)
  const upstream = await engine.address(`backend-${kind}`, networkOf(kind))
  const path = [await engine.namespaceOf('outside'), proxy, backend, hostAddress, upstream]
  const upcalls = await settle(engine)
  const each = limits.held / limits.holders
  const children = Array.from({ length: limits.holders }, (_, at) =>
    fork(
      new URL('proxy-load.js', import.meta.url),
      [...path, firstPort + at, at * each, each].map(String),
    ),
  )
  const answerOf = (child: ChildProcess) =>
    once(child, 'message', { signal: AbortSignal.timeout(300_000) })
  try {
    await Promise.all(children.map(answerOf))
    for (const child of children) child.send('check')
    const failures = (await Promise.all(children.map(answerOf))).reduce(
      (sum, [count]) => sum + count,
      0,
    )
    return { failures, upcalls: await upcalls() }
  } finally {
    for (const child of children) child.kill()
  }
}

async function reverseProxy(engine: Engine): Promise<Row[]> {
  const { failures } = await holdClients(engine, 'bridge', 8000)
  return countsOf('proxy', {
    ...(await holdClients(engine, 'list', 9000)),
    'failures-bridge': failures,
  })
}

/** The workloads by name. */
export const workloads: Readonly<Record<string, () => Promise<Row[]>>> = {
  web: () => onMachine(1, server('web', 'tcp')),
  dns: () => onMachine(1, server('dns', 'udp')),
  crawler: () => onMachine(1, crawler),
  large: () => onMachine(1, server('large', 'udp', 4_000)),
  'large-ipv6': () => onMachine(1, largeIpv6),
  proxy: () => onMachine(2, reverseProxy),
  'dns-sustained': () => onMachine(1, sustained),
}
