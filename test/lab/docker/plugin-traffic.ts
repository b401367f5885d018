/** Traffic that must continue while the managed plugin is disabled or replaced. */
import type { ChildProcess } from 'node:child_process'
import type { ExecutionContext } from 'ava'
import { waitFor } from '../../wait.ts'
import { type Engine, hostAddress } from '../engine.ts'
import { slowness } from '../slowness.ts'
import { Pings } from '../traffic/pings.ts'

const pingProgram = new URL('../../../../test/lab/programs/ping.py', import.meta.url).pathname

/** The command prefix that enters the network namespace of a container. */
export async function inside(engine: Engine, container: string): Promise<readonly string[]> {
  const pid = await engine.mustDocker('inspect', '-f', '{{.State.Pid}}', container)
  return ['nsenter', '-t', pid, '-n', '--']
}

/** Starts a command in the machine. `output()` returns what it has printed so far. */
function watch(
  engine: Engine,
  [command = '', ...args]: readonly string[],
): { readonly child: ChildProcess; readonly output: () => string } {
  const child = engine.spawn(command, ...args)
  let output = ''
  for (const stream of [child.stdout, child.stderr])
    stream?.on('data', (text) => {
      output += text
    })
  return { child, output: () => output }
}

/** Pings from a container until the machine is closed, for at most half an hour. Resolves when replies arrive. */
export async function startPings(
  engine: Engine,
  container: string,
  address: string,
): Promise<Pings> {
  // 200 per second; an emulated machine gets 5.
  const ping = ['python3', pingProgram, address, slowness === 1 ? '0.005' : '0.2', '1800']
  const pings = new Pings(engine.spawn('env', ...(await inside(engine, container)), ...ping))
  await pings.waitForReplies(10)
  return pings
}

/** Waits for further replies, so that a pause which has just ended shows, and asserts that none is missing. */
export async function assertNoLoss(
  t: ExecutionContext,
  ...streams: readonly Pings[]
): Promise<void> {
  for (const pings of streams) {
    await pings.waitForReplies(20)
    await pings.assertNoLoss(t)
  }
}

/** An established TCP connection. It is idle between round trips. */
export interface Connection {
  /**
   * Sends a line from the server to the client and back. The server sends first, because a packet of
   * the client could recreate state that was lost. @throws WaitError
   */
  readonly roundTrip: () => Promise<void>
}

export interface Route {
  /** The container that listens, and its port. */
  readonly server: string
  readonly serverPort: number
  /** The container that connects. Default: the network outside the machine. */
  readonly client?: string
  /** The destination of the client. Default: the host's address, and the server's port. */
  readonly address?: string
  readonly port?: number
}

/** Opens a connection and makes one round trip. It ends with the machine. */
export async function openConnection(engine: Engine, route: Route): Promise<Connection> {
  const { serverPort, client, address = hostAddress, port = serverPort } = route
  const listen = ['busybox', 'nc', '-l', '-p', String(serverPort)]
  const atServer = await inside(engine, route.server)
  const server = watch(engine, [...atServer, ...listen])
  const sockets = async () => (await engine.run('env', ...atServer, 'ss', '-ltnH')).stdout
  await waitFor('the server to listen', sockets, new RegExp(`:${serverPort} `))
  const from =
    client === undefined ? ['ip', 'netns', 'exec', 'outside'] : await inside(engine, client)
  const echo = watch(engine, [...from, 'busybox', 'nc', address, String(port), '-e', 'cat'])
  let trips = 0
  async function roundTrip(): Promise<void> {
    const line = `trip ${++trips}\n`
    server.child.stdin?.write(line)
    const outputs = () => server.output() + echo.output()
    await waitFor(`the echo from the client of ${address}:${port}`, outputs, new RegExp(line))
  }
  await roundTrip()
  return { roundTrip }
}

/** The datapath's entries for TCP connections to a port, sorted and without their remaining time. */
export async function trackedTo(engine: Engine, port: number): Promise<readonly string[]> {
  const { stdout } = await engine.midonet('dpctl', 'dump-conntrack')
  const entries = stdout.match(new RegExp(`^tcp.*dport=${port}\\b.*$`, 'gm')) ?? []
  return entries.map((entry) => entry.replace(/timeout=\d+/, '')).sort()
}
