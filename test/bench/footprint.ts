/**
 * What the agent costs a host with 1 GiB, on the Node.js of the packages: memory, the CPU time of a start and of a
 * command against the last release, disk writes, and memory under churn.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { fetchNode } from '../../packaging/source.ts'
import { nativeTarget } from '../../packaging/target.ts'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import { latestRelease } from '../compat/releases.ts'
import { releasedProgram } from '../downloads/catalog.ts'
import { lookUp } from '../lab/dns-upstream.ts'
import { Engine, EngineError, outsideAddress } from '../lab/engine.ts'
import { bindDatagrams } from '../lab/traffic/sockets.ts'
import { limitMemory, Usage } from '../lab/usage.ts'
import { median } from './docker.ts'
import { GrowthHost } from './growth-host.ts'
import type { Row } from './row.ts'

const limits = {
  containers: 30,
  rounds: 7,
  /** The time after which V8 has given back the garbage of a start. */
  restMs: 45_000,
  /** Longer than the longest delay of a write. */
  writesMs: 12 * 60_000,
  cycles: Number(process.env.MIDONET_BENCH_CYCLES ?? 10_000),
  lanes: 4,
} as const

const programs = {
  ours: (name: 'main' | 'cli') => new URL(`../../bundle/${name}.js`, import.meta.url).pathname,
  peer: (name: 'main' | 'cli') => releasedProgram(latestRelease, name),
}
type Side = keyof typeof programs

/** Returns a row without a peer, for which less is better. */
export function costRow(name: string, unit: string, ours: number, goal: number): Row {
  return { name, unit, ours, peer: null, goal, better: 'lower' }
}

/** Makes the lab start its programs with the Node.js of the packages. */
export async function withShippedNode<T>(work: () => Promise<T>): Promise<T> {
  const own = process.execPath
  process.execPath = fetchNode(nativeTarget())
  try {
    return await work()
  } finally {
    process.execPath = own
  }
}

function onSmallHost<T>(engine: Engine, side: Side, work: () => Promise<T>): Promise<T> {
  return withShippedNode(async () => {
    try {
      limitMemory(engine, 2 ** 30)
      await engine.startAgent('022', {}, programs[side]('main'))
      return await work()
    } catch (error) {
      console.error(engine.log('node'))
      throw error
    } finally {
      await engine.close()
    }
  })
}

/** Starts containers on three networks. The lists of each name its two neighbors and a DNS name. */
async function startContainers(engine: Engine): Promise<void> {
  for (const at of [0, 1, 2])
    await engine.mustDocker(
      'network',
      'create',
      '-d',
      'midonet',
      '--subnet',
      `10.${at + 1}.0.0/24`,
      `app${at}`,
    )
  for (let at = 0; at < limits.containers; at++) {
    const lists = [`ingress=c${at - 3}:8080`, `egress=c${at + 3}:8080 api.example.com:443`]
    const options = lists.map((list) => `driver-opt=org.midonet.${list}`)
    await engine.sleeper(`c${at}`, `name=app${at % 3},${options.join()}`, '--dns', dnsProxyAddress)
  }
}

async function timeStart(engine: Engine, side: Side): Promise<number> {
  await engine.stopAgent()
  await engine.startAgent('022', {}, programs[side]('main'))
  return Usage.ofAgent(engine).cpuMs
}

async function timePs(engine: Engine, side: Side): Promise<number> {
  const script = `TIMEFORMAT='%3U %3S'; time ${process.execPath} ${programs[side]('cli')} ps`
  const { code, stderr } = await engine.run('bash', '--norc', '-c', script)
  if (code !== 0) throw new EngineError(`midonet ps: ${stderr}`)
  return stderr.split(' ').reduce((sum, seconds) => sum + 1000 * Number(seconds), 0)
}

export async function benchMemory(): Promise<readonly Row[]> {
  const engine = await Engine.startBare()
  return onSmallHost(engine, 'ours', async () => {
    await startContainers(engine)
    await sleep(limits.restMs)
    const agent = Usage.ofAgent(engine)
    const [anonymous, maps] = [agent.memoryMb('RssAnon'), agent.mapsMb]
    console.log('memory in MB:', { resident: agent.memoryMb(), anonymous, maps })
    return [costRow('footprint-memory', 'MB', anonymous + maps, 101)]
  })
}

export async function benchFootprint(): Promise<readonly Row[]> {
  const [ours, peer] = [await Engine.startBare(), await Engine.startBare()]
  const engines = { ours, peer }
  const inTurn = async (time: typeof timeStart) => {
    const times = { ours: [] as number[], peer: [] as number[] }
    for (let round = 0; round < limits.rounds; round++)
      for (const side of ['ours', 'peer'] as const)
        times[side].push(await time(engines[side], side))
    return {
      unit: 'ms of CPU',
      ours: median(times.ours),
      peer: median(times.peer),
      better: 'lower',
    } as const
  }
  const measure = async (): Promise<readonly Row[]> => {
    await Promise.all([ours, peer].map(startContainers))
    return [
      { name: 'footprint-ps', ...(await inTurn(timePs)), goal: 1.1 },
      { name: 'footprint-start', ...(await inTurn(timeStart)), goal: 1.1 },
    ]
  }
  return onSmallHost(ours, 'ours', () => onSmallHost(peer, 'peer', measure))
}

/** A container sends a denied packet every two seconds, after a scan has filled the history. */
export async function benchWrites(): Promise<readonly Row[]> {
  const engine = await Engine.startBare()
  return onSmallHost(engine, 'ours', async () => {
    await engine.mustDocker('network', 'create', '-d', 'midonet', 'app')
    await engine.sleeper(
      'client',
      'name=app,driver-opt=org.midonet.egress=none',
      '--dns',
      dnsProxyAddress,
    )
    const socket = await bindDatagrams(await engine.namespaceOf('client'), '0.0.0.0', 0)
    const send = async (port: number, pauseMs: number) => {
      socket.send('x', port, outsideAddress)
      await sleep(pauseMs)
    }
    for (let port = 1; port <= 600; port++) await send(port, 100)
    for (let left = 20; left > 0; left--) await send(9, 2_000)
    const agent = Usage.ofAgent(engine)
    const before = agent.writtenMb
    for (let left = limits.writesMs; left > 0; left -= 2_000) await send(9, 2_000)
    socket.close()
    const perHour = ((agent.writtenMb - before) * 3_600_000) / limits.writesMs
    return [costRow('footprint-writes', 'MB an hour', perHour, 2)]
  })
}

/** Each cycle attaches a container with its own name and lists, has a lookup and a packet denied, and detaches it. */
export async function benchEndurance(): Promise<readonly Row[]> {
  const engine = await Engine.open()
  return onSmallHost(engine, 'ours', async () => {
    const host = new GrowthHost(engine)
    const lanes = Array.from({ length: limits.lanes }, (_, at) => `lane${at}`)
    await host.addNamespaces(lanes)
    const samples: string[] = []
    let begun = 0
    const cycle = async (lane: string, at: number) => {
      const lists = { ingress: `c${at - 1}:80`, egress: `c${at + 1}:80 host${at}.example.com:443` }
      await host.attach(`c${at}`, 'jobs', { subnet: '10.8.0.0/20', ...lists }, lane)
      await lookUp(host.namespaceOf(lane), dnsProxyAddress, `other${at}.example.com`, {
        withinMs: 2_000,
      })
      const socket = await bindDatagrams(host.namespaceOf(lane), '0.0.0.0', 0)
      await new Promise((sent) => socket.send('x', 9, outsideAddress, sent))
      socket.close()
      await host.detach(`c${at}`, 'jobs')
      if (at % (limits.cycles / 10) === 0) samples.push(host.agent.memoryMb().toFixed())
    }
    await Promise.all(
      lanes.map(async (lane) => {
        while (begun < limits.cycles) await cycle(lane, ++begun)
      }),
    )
    console.log(`resident MB after each tenth of ${limits.cycles} cycles: ${samples.join(' ')}`)
    return [costRow('footprint-churn-peak', 'MB', host.agent.memoryMb('VmHWM'), 200)]
  })
}
