/** Lookups through Docker's resolver with an egress list, against Docker's bridge. */
import { createSocket } from 'node:dgram'
import { setTimeout as sleep } from 'node:timers/promises'
import dns from 'dns-packet'
import { formatIp } from '../../packet/address.ts'
import { dnsProxyAddress, dockerResolver } from '../../topology/policy/list.ts'
import { withTimeout } from '../../values/error.ts'
import { MockUpstream, setResolvers, summarize } from '../lab/dns-upstream.ts'
import { Engine, EngineError, outsideAddress } from '../lab/engine.ts'
import { bindSocket } from '../lab/traffic/sockets.ts'
import { Usage } from '../lab/usage.ts'
import { median } from './docker.ts'
import type { Row } from './row.ts'

const upstreamMs = 20

/** Sends one query for each name at once, and returns the time of each. */
type Client = (names: readonly string[]) => Promise<readonly number[]>

/** Measures the rows of `lookups`. */
export async function* benchLookups(): AsyncGenerator<Row> {
  const engine = await Engine.start([], {}, (engine) => setResolvers(engine, outsideAddress))
  const upstream = new MockUpstream({ 'known.example.org': ['44.1.0.1'] })
  const closers: (() => void)[] = []
  try {
    await upstream.listen(outsideAddress, 53, await engine.namespaceOf('outside'))
    await engine.mustDocker('network', 'create', '--driver', 'midonet', 'ruled')
    await engine.mustDocker('network', 'create', 'plain')
    const list = '--label=org.midonet.egress=*.example.org:443'
    await engine.sleeper('proxied', 'ruled', '--dns', dnsProxyAddress, list)
    await engine.sleeper('direct', 'plain', '--dns', outsideAddress)
    const ours = clientIn(await engine.namespaceOf('proxied'), closers)
    const peer = clientIn(await engine.namespaceOf('direct'), closers)
    let count = 0
    const newName = (addressOf: (number: number) => readonly number[]) => {
      const name = `n${++count}.example.org`
      upstream.records.set(name, addressOf(count).map(formatIp))
      return name
    }
    const near = () => newName((number) => [0x2c01_1000 + number])
    // The subnets are scattered over 64.0.0.0/3, so that no two ranges join.
    const subnetOf = (number: number) => 0x4000_0000 + ((number * 648_055) % 2 ** 21) * 256
    const far = () => newName((number) => [1, 2].map((host) => subnetOf(number) + host))
    const known = () => ['known.example.org']

    // The proxy drops queries beyond its rate.
    for (const [kind, names] of [
      ['known', known],
      ['new', () => [near()]],
    ] as const) {
      const times = await compare([ours, peer], names, { rounds: 2_000, burst: 1, pauseMs: 1 })
      const added = times.ours - times.peer
      yield {
        name: `dns-proxy-${kind}`,
        unit: 'ms',
        ours: added,
        peer: null,
        goal: 2,
        better: 'lower',
      }
    }
    Object.assign(upstream, { ttlS: 3_600, delayMs: upstreamMs })
    // In bursts, because the pause of the other side would let the CPUs sleep.
    const repeated = await compare([ours, peer], known, { rounds: 5, burst: 100, pauseMs: 0 })
    yield { name: 'dns-proxy-repeated', unit: 'ms', ...repeated, goal: 0.05, better: 'lower' }
    const batch = () => Array.from({ length: 32 }, far)
    const parallel = await compare([ours, peer], batch, { rounds: 20, burst: 1, pauseMs: 200 })
    yield { name: 'dns-proxy-parallel', unit: 'ms', ...parallel, goal: 1.5, better: 'lower' }
    await engine.mustDocker('restart', 'proxied')
    const restarted = clientIn(await engine.namespaceOf('proxied'), closers)
    await sleep(2_000)
    const [lookups, beforeMs] = [400, Usage.ofAgent(engine).cpuMs]
    for (let left = lookups; left > 0; left--) await restarted([far()])
    const cpuMs = (Usage.ofAgent(engine).cpuMs - beforeMs) / lookups
    yield {
      name: 'dns-proxy-subnet-cpu',
      unit: 'ms',
      ours: cpuMs,
      peer: null,
      goal: 3,
      better: 'lower',
    }
  } finally {
    for (const close of closers) close()
    upstream.close()
    await engine.close()
  }
}

/** Returns the median times of both sides, which take turns. */
async function compare(
  clients: readonly Client[],
  names: () => readonly string[],
  { rounds, burst, pauseMs }: Readonly<Record<'rounds' | 'burst' | 'pauseMs', number>>,
): Promise<{ readonly ours: number; readonly peer: number }> {
  const times = clients.map((): number[] => [])
  for (let round = 0; round < rounds; round++)
    for (const [side, client] of clients.entries()) {
      for (let left = burst; left > 0; left--) times[side]?.push(...(await client(names())))
      await sleep(pauseMs)
    }
  const [ours = 0, peer = 0] = times.map(median)
  return { ours, peer }
}

/** The socket stays open and the messages are built ahead, so that the client's own time hardly counts. */
function clientIn(namespace: string, closers: (() => void)[]): Client {
  const socket = createSocket('udp4').bind({ fd: bindSocket(namespace, 'udp', '0.0.0.0', 0) })
  closers.push(() => socket.close())
  return async (names) => {
    const queries = names.map((name, id) =>
      dns.encode({ id, flags: dns.RECURSION_DESIRED, questions: [{ name, type: 'A' }] }),
    )
    const received: { readonly message: Buffer; readonly ms: number }[] = []
    const begunMs = performance.now()
    const all = new Promise<void>((resolve) => {
      socket.removeAllListeners('message').on('message', (message) => {
        if (received.push({ message, ms: performance.now() - begunMs }) === names.length) resolve()
      })
    })
    for (const query of queries) socket.send(query, 53, dockerResolver)
    await withTimeout(10_000, all, () => new EngineError('a lookup has no answer'))
    const failed = received.find(({ message }) => summarize(message).addresses.length === 0)
    if (failed) throw new EngineError(`a lookup failed with ${summarize(failed.message).rcode}`)
    return received.map(({ ms }) => ms)
  }
}
