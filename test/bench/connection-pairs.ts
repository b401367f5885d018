/** Containers that ask and answer by connection-load.ts, and what stands between them. */
import { type Engine, EngineError } from '../lab/engine.ts'
import { portCount } from './connection-load.ts'
import { client, type Measure, type Pair } from './docker.ts'

/** The program that makes and takes connections. */
export const load = new URL('connection-load.js', import.meta.url).pathname
/** Of the `portCount` that servers listen on. */
export const firstPort = 7000
const rules = 100

/** One way that new connections take, and the one of Docker's bridge that it is compared with. */
export interface Way {
  readonly name: string
  readonly measure: Measure
  readonly ours: Pair
  readonly peer: Pair
  readonly goal: number
}

/** Starts a container; returns its process. `options` are those of `docker run`. */
export async function start(
  engine: Engine,
  name: string,
  network: string,
  options: readonly string[] = [],
): Promise<number> {
  await engine.sleeper(name, network, ...options)
  return Number(await engine.mustDocker('inspect', '-f', '{{.State.Pid}}', name))
}

/** Starts a container that answers. `prefix` is a command that runs its server. */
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

/** TCP connections in a second. `prefix` is a command that runs the client. */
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
 * A security group of a hundred rules, whose last lets connections in. Returns what `docker run` takes
 * for the network of a member.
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

/** Does lines of `midonet cli`. @throws EngineError */
export async function command(engine: Engine, lines: readonly string[]): Promise<void> {
  const { code, stderr } = await engine.midonet('cli', ...lines.flatMap((one) => ['-e', one]))
  if (code !== 0) throw new EngineError(`midonet cli: ${stderr}`)
}
