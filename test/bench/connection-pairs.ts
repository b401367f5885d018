/** Client and server containers that run connection-load.ts, and the policy between them. */
import { type Engine, EngineError } from '../lab/engine.ts'
import { client, type Measure, type Pair } from './docker.ts'
import { portCount } from './socket-address.ts'

/** The path of the load generator. */
export const load = new URL('connection-load.js', import.meta.url).pathname
/** The first of the `portCount` ports that servers listen on. */
export const firstPort = 7000
const rules = 100

/** A path for new connections, and the equivalent path on Docker's bridge. */
export interface Way {
  readonly name: string
  readonly measure: Measure
  readonly rounds?: number
  readonly ours: Pair
  readonly peer: Pair
  readonly goal: number
}

/** Starts a container with the `docker run` options, and returns its PID. */
export async function start(
  engine: Engine,
  name: string,
  network: string,
  options: readonly string[] = [],
): Promise<number> {
  await engine.sleeper(name, network, ...options)
  return Number(await engine.mustDocker('inspect', '-f', '{{.State.Pid}}', name))
}

/** Starts a server container. `prefix` is a wrapper command for the server. */
export async function pairTo(
  engine: Engine,
  asks: number,
  name: string,
  network: string,
  options: readonly string[] = [],
  prefix: readonly string[] = [],
): Promise<Pair> {
  const server = await start(engine, `bench-${name}`, network, options)
  const inside = ['nsenter', '-t', String(server), '-n', '--'] as const
  engine.spawn(...inside, ...prefix, process.execPath, load, 'answer', String(firstPort))
  const address = await engine.mustDocker(
    ...['inspect', '-f', '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}'],
    `bench-${name}`,
  )
  return { name, client: asks, server, address: address.trim() }
}

/** Measures TCP connections per second. `prefix` is a wrapper command for the client. */
export function newConnections(
  engine: Engine,
  seconds = 1,
  prefix: readonly string[] = [],
): Measure {
  const ask = [...prefix, process.execPath, load, 'ask']
  return async (pair) =>
    Number(await client(engine, pair, ...ask, pair.address, String(firstPort), String(seconds)))
}

/**
 * Creates a security group of 100 rules, of which only the last allows the connections. Returns the
 * `--network` value for a member.
 */
export async function makeGroup(engine: Engine, network: string): Promise<string> {
  const words = ['chain create name web']
  for (let at = 1; at < rules; at++)
    words.push(`chain web add rule src 10.9.${at}.0/24 proto tcp dst-port ${at} type accept`)
  words.push(
    `chain web add rule proto tcp dst-port ${firstPort}-${firstPort + portCount - 1} type accept`,
  )
  await command(engine, words)
  return `name=${network},driver-opt=org.midonet.security-groups=web`
}

/** Runs commands of `midonet cli`. @throws EngineError */
export async function command(engine: Engine, lines: readonly string[]): Promise<void> {
  const { code, stderr } = await engine.midonet('cli', ...lines.flatMap((line) => ['-e', line]))
  if (code !== 0) throw new EngineError(`midonet cli: ${stderr}`)
}
