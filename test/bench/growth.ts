/**
 * The cost of one operation on a host of a usual size (`peer`) and of ten times that size (`ours`), and the cost of
 * an idle agent. An operation adds one item and removes it, and waits each time until the host reflects that.
 */
import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import koffi from 'koffi'
import { check, close, setSocketOptionBytes, socket } from '../../datapath/linux/syscall.ts'
import { parseIp } from '../../packet/address.ts'
import { hostAddress } from '../lab/engine.ts'
import { GrowthHost } from './growth-host.ts'
import type { Row } from './row.ts'
import { socketAddress } from './socket-address.ts'

/** The kernel counts the time of commands in ticks of 10 ms, so cycles are measured in batches. */
const limits = {
  warmUp: 60,
  batches: 7,
  batchSize: 10,
  connections: 500,
  restMs: 15_000,
  /** In the first minute, V8 still compiles the periodic checks and collects the garbage of the setup. */
  idleMinutes: 5,
} as const

const range = (from: number, to: number) => Array.from({ length: to - from }, (_, at) => from + at)
const median = (values: readonly number[]) =>
  values.toSorted((a, b) => a - b)[values.length >> 1] ?? 0

function growthRow(name: string, unit: string, [peer = 0, ours = 0]: readonly number[]): Row {
  return { name: `growth-${name}`, unit, ours, peer, goal: 1.5, better: 'lower' }
}

/** Returns the agent's CPU time for one cycle, in milliseconds. */
async function costOf(host: GrowthHost, cycle: () => Promise<void>): Promise<number> {
  await host.settle()
  // Cold code would make the small host look expensive.
  for (let left = limits.warmUp; left > 0; left--) await cycle()
  const samples: number[] = []
  while (samples.length < limits.batches) {
    const before = host.agent.cpuMs
    for (let left = limits.batchSize; left > 0; left--) await cycle()
    samples.push((host.agent.cpuMs - before) / limits.batchSize)
  }
  return median(samples)
}

/** Grows a host to `size` items and then to ten times as many, and measures it at both sizes. */
async function atBothSizes<T>(
  size: number,
  add: (at: number) => Promise<void>,
  measure: () => Promise<T>,
): Promise<readonly T[]> {
  for (const at of range(0, size)) await add(at)
  const usual = await measure()
  for (const at of range(size, 10 * size)) await add(at)
  return [usual, await measure()]
}

/** One network with its router, beside 20 and 200. */
export function benchNetworkGrowth(): Promise<readonly Row[]> {
  return GrowthHost.use(async (host) => {
    const cycle = async () => {
      await host.createNetwork('probe', '10.3.0')
      await host.settle()
      await host.deleteNetwork('probe')
      await host.settle()
    }
    const costs = await atBothSizes(
      20,
      (at) => host.createNetwork(`n${at}`, `10.2.${at}`),
      () => costOf(host, cycle),
    )
    const ours = (costs[1] ?? 0) / 1000
    return [
      growthRow('network', 'ms of CPU', costs),
      {
        name: 'network-beside-200',
        unit: 's of CPU',
        ours,
        peer: null,
        goal: 0.3,
        better: 'lower',
      },
    ]
  })
}

/** One CNI attachment beside 50 and 500. With `group`, all of them are members of one security group. */
export function benchAttachmentGrowth(group?: string): Promise<readonly Row[]> {
  return GrowthHost.use(async (host) => {
    if (group !== undefined) await host.addGroup(group)
    const config = {
      subnet: '10.1.0.0/16',
      ...(group !== undefined && { securityGroups: [group] }),
    }
    await host.addNamespaces(['probe'])
    const cycle = async () => {
      await host.attach('probe', 'shop', config)
      await host.detach('probe', 'shop')
      await host.settle()
    }
    const add = async (at: number) => {
      if (at % 50 === 0) await host.addNamespaces(range(at, at + 50).map((n) => `c${n}`))
      await host.attach(`c${at}`, 'shop', config)
    }
    const costs = await atBothSizes(50, add, () => costOf(host, cycle))
    return [growthRow(group === undefined ? 'cni' : 'member', 'ms of CPU', costs)]
  })
}

/** One container with a published port, and one connection to the last port, beside 100 and 1,000 ports. */
export function benchPortGrowth(): Promise<readonly Row[]> {
  return GrowthHost.use(async (host) => {
    await host.createNetwork('shop', '10.2.0')
    let last = { name: '', address: '', link: '', port: 0 }
    const add = async (at: number) => {
      const [name, address, first] = [`c${at}`, `10.2.0.${10 + at}`, 10_000 + 10 * at]
      const link = await host.start('shop', name, address, range(first, first + 10))
      last = { name, address, link, port: first + 9 }
    }
    const cycle = async () => {
      await host.start('shop', 'probe', '10.2.0.2', [9000])
      await host.stop('shop', 'probe')
      await host.settle()
    }
    const measured = await atBothSizes(10, add, async () => {
      const { name, address, link, port } = last
      await host.addNamespaces([name])
      await host.sh(`ip link set ${link} netns ${name}; ip -n ${name} address add ${address}/24 dev ${link}
        ip -n ${name} link set ${link} up; ip -n ${name} route add default via 10.2.0.1`)
      return { cycle: await costOf(host, cycle), connection: connectionCost(host, name, port) }
    })
    return [
      growthRow(
        'port',
        'ms of CPU',
        measured.map((sample) => sample.cycle),
      ),
      growthRow(
        'last-port-connection',
        'µs of CPU',
        measured.map((sample) => sample.connection),
      ),
    ]
  })
}

const [afInet, sockStream, solSocket, soSndtimeo, econnrefused] = [2, 1, 1, 21, 111]
const connect = koffi.load(null).func('int connect(int, const uint8_t *, unsigned int)')
/** struct timeval of a 64-bit kernel. */
const connectTimeout = new Uint8Array(new BigInt64Array([10n, 0n]).buffer)

/**
 * Returns the microseconds of a connection from outside that the container refuses. The kernel does all of its work
 * in the client's thread.
 */
function connectionCost(host: GrowthHost, container: string, port: number): number {
  const target = socketAddress(parseIp(hostAddress) ?? 0, port)
  const attempt = () => {
    const fd = check('socket', socket(afInet, sockStream, 0))
    setSocketOptionBytes(fd, solSocket, soSndtimeo, connectTimeout)
    const errno = connect(fd, target, 16) === 0 ? 0 : koffi.errno()
    close(fd)
    if (errno !== econnrefused)
      throw new Error(`a connection to port ${port} ended with errno ${errno}`)
  }
  const batch = () => {
    const before = process.cpuUsage()
    for (let left = limits.connections; left > 0; left--) attempt()
    const { user, system } = process.cpuUsage(before)
    return (user + system) / limits.connections
  }
  const samples = host.inside('outside', () => range(0, 2 * limits.batches).map(batch))
  // The host would refuse a port that is not forwarded in the same way.
  const counters = host.inside(container, () => readFileSync('/proc/thread-self/net/snmp', 'utf8'))
  const resets = Number(
    counters
      .match(/^Tcp: .*$/gm)?.[1]
      ?.split(' ')
      .at(-2),
  )
  if (!(resets >= samples.length * limits.connections))
    throw new Error(`${container} refused only ${resets} connections`)
  return median(samples)
}

/** The CPU time of an agent with 200 networks and 500 containers, and the memory of an agent without any. */
export function benchIdle(): Promise<readonly Row[]> {
  return GrowthHost.use((empty) =>
    GrowthHost.use(async (host): Promise<readonly Row[]> => {
      const names = range(0, 500).map((at) => `c${at}`)
      await host.addNamespaces(names)
      for (const [at, name] of names.entries())
        await host.attach(name, `n${at % 200}`, { subnet: `10.2.${at % 200}.0/24` })
      await sleep(limits.restMs)
      const minutes: number[] = []
      while (minutes.length < limits.idleMinutes) {
        const before = host.agent.cpuMs
        await sleep(60_000)
        minutes.push((host.agent.cpuMs - before) / 1000)
      }
      console.log(
        'idle CPU seconds in each minute:',
        minutes.map((minute) => minute.toFixed(2)).join(' '),
      )
      const perMinute = minutes.reduce((sum, minute) => sum + minute) / minutes.length
      const common = { peer: null, better: 'lower' } as const
      return [
        { ...common, name: 'idle-cpu', unit: 's a minute', ours: perMinute, goal: 1 },
        { ...common, name: 'idle-memory', unit: 'MB', ours: empty.agent.memoryMb(), goal: 136 },
      ]
    }),
  )
}
