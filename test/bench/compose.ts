/**
 * What users wait for: `compose up` of 20 services with lists against Docker's bridge, and the commands and a restart
 * of the agent on a host with many containers. Serial starts of one container hide the costs of these.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import pMap from 'p-map'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import { cli } from '../lab/bundle.ts'
import { ComposeFolder, installCommands } from '../lab/docker/compose-folder.ts'
import { Engine, EngineError, image } from '../lab/engine.ts'
import { Usage } from '../lab/usage.ts'
import { waitFor } from '../wait.ts'
import { median } from './docker.ts'
import { costRow, withShippedNode } from './footprint.ts'
import type { Row } from './row.ts'

const limits = { services: 20, perNetwork: 20, commandRounds: 31 } as const
const networks = ['front', 'back', 'data']
const sides = ['midonet', 'bridge'] as const

/** Every fourth service has two networks, and every fifth publishes a port. */
function applicationOn(driver: string): string {
  const nameOf = (at: number) => `s${at % limits.services}`
  const serviceAt = (at: number) => ({
    ...{ image, command: 'sleep 999', stop_grace_period: '0s' },
    networks: (at % 4 === 0 ? [at, at + 1] : [at]).map((one) => networks[one % networks.length]),
    ...(at % 5 === 0 && { ports: [`${8000 + at}:80`] }),
    ...(driver === 'midonet' && {
      dns: dnsProxyAddress,
      labels: {
        'org.midonet.ingress': `${nameOf(at + limits.services - 3)}:80 host:80`,
        'org.midonet.egress': `${nameOf(at + 3)}:80 api${at}.example.com:443`,
      },
    }),
  })
  const services = Array.from({ length: limits.services }, (_, at) => [nameOf(at), serviceAt(at)])
  return JSON.stringify({
    services: Object.fromEntries(services),
    networks: Object.fromEntries(networks.map((name) => [name, { driver }])),
  })
}

/** Returns the forwarder's status when it has prepared all flows. */
export async function settle(engine: Engine) {
  const read = async () => (await engine.status()).forwarding?.forwarder
  await waitFor('the flows to be prepared', async () => (await read())?.isPreparing, false, 120_000)
  return read()
}

/** Returns the time of some work, and the agent's CPU time for it. */
export async function costOf(engine: Engine, work: () => Promise<unknown>) {
  const agent = Usage.ofAgent(engine)
  const [startMs, beforeMs] = [performance.now(), agent.cpuMs]
  await work()
  return { seconds: (performance.now() - startMs) / 1000, cpuMs: agent.cpuMs - beforeMs }
}

/** Starts and removes the application on both drivers in alternation. */
async function compareCompose(engine: Engine, name: string, rounds: number): Promise<Row[]> {
  const runs: { side: string; up: number; down: number; cpuMs: number; flows: number }[] = []
  for (let round = 0; round < rounds; round++)
    for (const side of round % 2 === 0 ? sides : sides.toReversed()) {
      const folder = new ComposeFolder(engine, side, '5')
      await folder.write({ 'compose.yaml': applicationOn(side) })
      const before = (await settle(engine))?.installed ?? 0
      const { seconds: up, cpuMs } = await costOf(engine, () => folder.compose('up -d'))
      await settle(engine)
      const { seconds: down } = await costOf(engine, () => folder.compose('down'))
      runs.push({ side, up, down, cpuMs, flows: ((await settle(engine))?.installed ?? 0) - before })
      // The kernel removes namespaces in the background.
      await sleep(1_000)
    }
  const of = (side: string, field: 'up' | 'down' | 'cpuMs' | 'flows') =>
    median(runs.filter((run) => run.side === side).map((run) => run[field]))
  const timeRow = (verb: 'up' | 'down'): Row => ({
    ...costRow(`${name}-${verb}`, 's', of('midonet', verb), 1.05),
    peer: of('bridge', verb),
  })
  return [
    timeRow('up'),
    timeRow('down'),
    costRow(`${name}-cpu`, 'ms of CPU', of('midonet', 'cpuMs'), 3_000),
    costRow(`${name}-cpu-bridge`, 'ms of CPU', of('bridge', 'cpuMs'), 500),
    costRow(`${name}-flows`, 'flows', of('midonet', 'flows'), 4_000),
  ]
}

/** Starts observed containers with the numbers from `from` to before `to`. */
async function addObserved(engine: Engine, from: number, to: number): Promise<void> {
  const options = ['--dns', dnsProxyAddress, '--label', 'org.midonet.observe=true']
  for (let first = from; first < to; first += limits.perNetwork) {
    const network = `net${first}`
    await engine.mustDocker(
      'network',
      'create',
      '-d',
      'midonet',
      '--subnet',
      `10.50.${first}.0/24`,
      network,
    )
    const names = Array.from({ length: limits.perNetwork }, (_, at) => `c${first + at}`)
    await pMap(names, (name) => engine.sleeper(name, network, ...options), { concurrency: 4 })
  }
  await settle(engine)
}

/** The shell times the commands, because entering the machine would add the same to both. */
async function comparePs(engine: Engine): Promise<Row> {
  const timed = (command: string) =>
    `start=$EPOCHREALTIME; ${command} >/dev/null; echo -n "$start $EPOCHREALTIME "`
  const script = `unset NODE_EXTRA_CA_CERTS; LC_ALL=C; for _ in $(seq ${limits.commandRounds}); do
    ${timed(`${process.execPath} ${cli} ps`)}; ${timed('/usr/bin/docker ps')}; echo; done`
  const lines = (await engine.sh('bash --norc -ec "$0"', script)).trim().split('\n')
  const medianAt = (column: number) =>
    median(
      lines.map((line) => {
        const [start = 0, end = 0] = line.split(' ').slice(column).map(Number)
        return 1000 * (end - start)
      }),
    )
  return { ...costRow('ps', 'ms', medianAt(0), 2.8), peer: medianAt(2) }
}

async function medianOf(rounds: number, measure: () => Promise<number>): Promise<number> {
  const figures: number[] = []
  while (figures.length < rounds) figures.push(await measure())
  return median(figures)
}

async function measureCrowd(engine: Engine): Promise<Row[]> {
  const { problemDetails } = await engine.status()
  const unprepared = problemDetails.filter(({ code }) => code === 'flows-unprepared').length
  const status = async () => {
    const { stdout, stderr } = await engine.midonet('status')
    if (stdout === '') throw new EngineError(`midonet status: ${stderr}`)
  }
  const statusMs = await medianOf(11, async () => (await costOf(engine, status)).cpuMs)
  const restartMs = await medianOf(3, async () => {
    await engine.stopAgent()
    await engine.startAgent()
    await settle(engine)
    return Usage.ofAgent(engine).cpuMs
  })
  return [
    costRow('crowd-unprepared', 'problems', unprepared, 0),
    costRow('crowd-status-cpu', 'ms of CPU', statusMs, 150),
    costRow('crowd-restart-cpu', 'ms of CPU', restartMs, 10_000),
  ]
}

/** Runs `measure` on a machine with Compose, on the Node.js of the packages. */
function withCompose(measure: (engine: Engine) => Promise<Row[]>): Promise<Row[]> {
  return withShippedNode(async () => {
    const engine = await Engine.start()
    try {
      await installCommands(engine, ['5'])
      return await measure(engine)
    } finally {
      await engine.close()
    }
  })
}

/** The application on an empty host. */
export function benchCompose(): Promise<Row[]> {
  return withCompose((engine) => compareCompose(engine, 'compose', 7))
}

/** `midonet ps` with 20 containers, the application beside 100, and the agent with 200. */
export function benchCrowd(): Promise<Row[]> {
  return withCompose(async (engine) => {
    await addObserved(engine, 0, 20)
    const ps = await comparePs(engine)
    await addObserved(engine, 20, 100)
    const beside = await compareCompose(engine, 'crowd-compose', 3)
    await addObserved(engine, 100, 200)
    const times = beside.filter(({ peer }) => peer !== null)
    return [ps, ...times, ...(await measureCrowd(engine))]
  })
}
