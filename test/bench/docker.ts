/**
 * MidoNet compared with Docker's bridge network on the same engine, in alternation:
 *
 *    bench1 ─ a, b        bench2 ─ c        plain (Docker's bridge) ─ p, q
 *        └─── router ───────┘
 *
 * The row `limit` compares with two namespaces that are joined by a plain veth pair. Docker's DNS server
 * enables connection tracking in every container, which no driver can avoid, so the row `line` compares with
 * a veth pair between a and b themselves.
 *
 * The tools run directly in the containers' network namespaces, so that only the network is measured.
 */
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { inNamespace } from '../../datapath/linux/namespace.ts'
import { close } from '../../datapath/linux/syscall.ts'
import { Engine, EngineError, image } from '../lab/engine.ts'
import type { Row } from './row.ts'
import { connectTo, echoPort, pingPong, port, send } from './udp-load.ts'

const rounds = 11
/** The speed of a virtual machine drifts by a tenth within seconds, which only short turns spread over all sides. */
const short = { rounds: 151, seconds: 0.02, streamRounds: 51, streamSize: '256M' } as const
const attachRounds = 41
const udpLoad = new URL('udp-load.js', import.meta.url).pathname

/** Both ends of a round trip share a CPU, because scheduler placement would otherwise dominate the result. */
export const oneCpu = ['taskset', '-c', '0'] as const

/** The server of `roundTrips`. */
export const echoServer = [...oneCpu, process.execPath, udpLoad, 'echo'] as const

/** A client container and a server container. */
export interface Pair {
  readonly name: string
  readonly client: number
  readonly server: number
  readonly address: string
}

export type Measure = (pair: Pair) => Promise<number>

/** Measures all rows that require Docker. */
export async function* benchDocker(): AsyncGenerator<Row> {
  const engine = await Engine.start()
  try {
    const { ours, routed, peer, bare, line } = await makePairs(engine)
    const limits = Object.entries({ limit: bare, line })
    const all = [ours, routed, peer, bare, line]
    const tcp = await compare(tcpStream(engine, ['-n', short.streamSize]), all, short.streamRounds)
    yield row('tcp-stream', 'Gbit/s', tcp, ours, peer, 1.15)
    yield row('tcp-stream-routed', 'Gbit/s', tcp, routed, peer, 0.95)
    yield* limits.map(([name, other]) => row(`${name}-stream`, 'Gbit/s', tcp, ours, other, 0.95))
    const udp = await compare(smallUdp(engine), [ours, peer, bare, line], short.rounds)
    yield row('udp-small', 'packet/s', udp, ours, peer, 1.6)
    yield* limits.map(([name, other]) => row(`${name}-udp`, 'packet/s', udp, ours, other, 0.95))
    const rr = await compare(roundTrips(engine, short.seconds), all, short.rounds)
    yield row('rr', '1/s', rr, ours, peer, 1.25)
    yield row('rr-routed', '1/s', rr, routed, peer, 0.95)
    yield* limits.map(([name, other]) => row(`${name}-rr`, '1/s', rr, ours, other, 0.95))
    yield await compareAttach('attach', engine, 'bench1', 'plain')
  } finally {
    await engine.close()
  }
}

export function row(
  name: string,
  unit: string,
  medians: ReadonlyMap<Pair, number>,
  ours: Pair,
  peer: Pair,
  goal: number,
): Row {
  const figure = (pair: Pair) => medians.get(pair) ?? Number.NaN
  return { name, unit, ours: figure(ours), peer: figure(peer), goal, better: 'higher' }
}

async function makePairs(engine: Engine) {
  const router = ['-o', 'org.midonet.router=bench']
  const create = ['network', 'create', '--driver']
  await engine.mustDocker(...create, 'midonet', '--subnet', '10.1.0.0/24', ...router, 'bench1')
  await engine.mustDocker(...create, 'midonet', '--subnet', '10.2.0.0/24', ...router, 'bench2')
  await engine.mustDocker(...create, 'bridge', '--subnet', '10.3.0.0/24', 'plain')
  const a = await makeContainer(engine, 'bench-a', 'bench1')
  const b = await makeContainer(engine, 'bench-b', 'bench1')
  const c = await makeContainer(engine, 'bench-c', 'bench2')
  const p = await makeContainer(engine, 'bench-p', 'plain')
  const q = await makeContainer(engine, 'bench-q', 'plain')
  const x = await makeContainer(engine, 'bench-x', 'none')
  const y = await makeContainer(engine, 'bench-y', 'none')
  return {
    ours: { name: 'ours', client: a.pid, server: b.pid, address: b.address },
    routed: { name: 'routed', client: a.pid, server: c.pid, address: c.address },
    peer: { name: 'peer', client: p.pid, server: q.pid, address: q.address },
    bare: await wire(engine, 'bare', x.pid, y.pid),
    line: await wire(engine, 'line', a.pid, b.pid),
  } satisfies Record<string, Pair>
}

/** Connects the network namespaces of two processes with a veth pair. */
async function wire(engine: Engine, name: string, asks: number, server: number): Promise<Pair> {
  const pair = { name, client: asks, server, address: '10.4.0.2' }
  const script = `ip link add wire type veth peer name wire netns ${server}
ip address add 10.4.0.1/24 dev wire; ip link set wire up
nsenter -t ${server} -n sh -ec 'ip address add ${pair.address}/24 dev wire; ip link set wire up'`
  await client(engine, pair, 'sh', '-ec', script)
  return pair
}

export async function makeContainer(engine: Engine, name: string, network: string) {
  await engine.sleeper(name, network)
  const pid = Number(await engine.mustDocker('inspect', '-f', '{{.State.Pid}}', name))
  const net = ['nsenter', '-t', String(pid), '-n', '--'] as const
  engine.spawn(...net, 'iperf3', '-s')
  engine.spawn(...net, ...echoServer)
  engine.spawn(...net, process.execPath, udpLoad, 'receive')
  return { pid, address: await engine.address(name, network) }
}

/** Returns the median for each pair. The pairs alternate, and their order rotates. */
export async function compare(
  measure: Measure,
  pairs: readonly Pair[],
  times = rounds,
): Promise<Map<Pair, number>> {
  const figures = new Map<Pair, number[]>(pairs.map((pair) => [pair, []]))
  for (let round = -1; round < times; round++)
    for (const [at] of pairs.entries()) {
      const pair = pairs[(at + round + pairs.length) % pairs.length]
      if (pair === undefined) continue
      const figure = await measure(pair)
      // The first round warms up flows, neighbor tables and caches.
      if (round >= 0) figures.get(pair)?.push(figure)
    }
  return new Map([...figures].map(([pair, all]) => [pair, median(all)]))
}

/** Runs a tool as the pair's client. */
export async function client(engine: Engine, pair: Pair, ...command: string[]): Promise<string> {
  const args = ['-t', String(pair.client), '-n', '--', ...command]
  const { code, stdout, stderr } = await engine.run('nsenter', ...args)
  if (code === 0) return stdout
  throw new EngineError(`${pair.name}: ${command.join(' ')}: ${stderr} ${stdout.slice(-500)}`)
}

/** `length` has the options of iperf3 that end a round. */
export function tcpStream(engine: Engine, length = ['-t', '1', '-O', '0.3']): Measure {
  return async (pair) => {
    const text = await client(engine, pair, 'iperf3', '-c', pair.address, '-J', ...length)
    return JSON.parse(text).end.sum_received.bits_per_second / 1e9
  }
}

/** Runs `use` with a UDP socket of the pair's client. */
function withSocket<T>(engine: Engine, pair: Pair, to: number, use: (fd: number) => T): T {
  const namespace = `/proc/${engine.pid}/root/proc/${pair.client}/ns/net`
  const fd = inNamespace(namespace, () => connectTo(pair.address, to))
  try {
    return use(fd)
  } finally {
    close(fd)
  }
}

/** Measures the rate of small UDP packets at the receiver. */
function smallUdp(engine: Engine): Measure {
  const received = ({ server }: Pair) => {
    const counters = readFileSync(`/proc/${engine.pid}/root/proc/${server}/net/snmp`, 'utf8')
    return Number(/^Udp: (\d+)/m.exec(counters)?.[1])
  }
  return async (pair) => {
    const [before, startMs] = [received(pair), performance.now()]
    withSocket(engine, pair, port, (fd) => send(fd, short.seconds))
    return (1000 * (received(pair) - before)) / (performance.now() - startMs)
  }
}

/** Derives round trips from the median latency, because background load distorts the mean. */
export function roundTrips(engine: Engine, seconds = 1): Measure {
  const taskset = (...words: string[]) =>
    execFileSync('taskset', ['-p', ...words, String(process.pid)], { encoding: 'utf8' })
  const allCpus = taskset().trim().split(' ').at(-1) ?? ''
  return async (pair) => {
    taskset('1')
    try {
      return 1000 / median(withSocket(engine, pair, echoPort, (fd) => pingPong(fd, seconds)))
    } finally {
      taskset(allCpus)
    }
  }
}

/** Measures a container's complete life cycle, including Docker's own work. `ours` and `peer` are networks. */
export async function compareAttach(
  name: string,
  engine: Engine,
  ours: string,
  peer: string,
  ourFlags: readonly string[] = [],
  pauseMs = 0,
): Promise<Row> {
  const networks = [ours, peer] as const
  const times = new Map<string, number[]>(networks.map((network) => [network, []]))
  for (let round = -1; round < attachRounds; round++)
    for (const at of [0, 1] as const) {
      const network = networks[(at + round + 2) % 2] ?? peer
      const flags = network === ours ? ourFlags : []
      const started = performance.now()
      await engine.mustDocker('run', '--rm', '--network', network, ...flags, image, 'true')
      if (round >= 0) times.get(network)?.push((performance.now() - started) / 1000)
      // Docker finishes its cleanup shortly after the command exits.
      await sleep(300 + pauseMs)
    }
  const of = (network: string) => median(times.get(network) ?? [])
  return { name, unit: 's', ours: of(ours), peer: of(peer), goal: 1, better: 'lower' }
}

export function median(figures: readonly number[]): number {
  const sorted = figures.toSorted((a, b) => a - b)
  return sorted[Math.floor(sorted.length / 2)] ?? Number.NaN
}
