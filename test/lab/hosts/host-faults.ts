/** The faults of a cluster that shares a store. Each ends with all processes running and reachable again. */

import { spawnSync } from 'node:child_process'
import { readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { waitFor } from '../../wait.ts'
import { HostsError, hostName, storeAddress, underlayOf } from '../hosts.ts'
import type { Random } from '../random.ts'
import { secondsAhead } from '../wall-clock.ts'
import { call } from './fault-call.ts'
import type { FaultWorld } from './fault-world.ts'

export interface HostFault {
  /** A description that completes a title ending in "after". */
  readonly what: string
  /** True if the default run includes the fault. */
  readonly isShort: boolean
  /** In a long outage the host's lease expires, and its learned state must be published again. */
  readonly canExpireLease?: boolean
  befall(world: FaultWorld, random: Random, outage: Outage): Promise<void>
}

/** How long a process is paused, and how long a link is cut. Every sleep here is such an outage. */
export interface Outage {
  readonly pauseMs: number
  readonly cutMs: number
}

/** A lease lives for 10 s. */
export const outages = {
  short: { pauseMs: 2_500, cutMs: 3_000 },
  long: { pauseMs: 30_000, cutMs: 15_000 },
} as const satisfies Record<string, Outage>

/** The duration of the workload beside the fault. */
const lastMs = 1_000

const hostOf = (world: FaultWorld, random: Random): number => random.below(world.stages.length)

function pidOf(world: FaultWorld, host: number): number {
  return Number(readFileSync(`${world.hosts.stage(host).dir}/run/agent.pid`, 'utf8'))
}

/** Drops the matching inbound and outbound packets of a host. */
function drop(host: number, inbound: string, outbound: string): void {
  nft(
    host,
    `table inet fault {
  chain in {
    type filter hook input priority -300
    ${inbound} drop
  }
  chain out {
    type filter hook output priority -300
    ${outbound} drop
  }
}
`,
  )
}

function undrop(host: number): void {
  nft(host, 'delete table inet fault\n')
}

function nft(host: number, input: string): void {
  const words = ['netns', 'exec', hostName(host), 'nft', '-f', '-']
  const { status, stderr } = spawnSync('ip', words, { input, encoding: 'utf8' })
  if (status !== 0) throw new HostsError(`nft: ${stderr}`)
}

async function cut(host: number, addresses: readonly string[], cutMs: number): Promise<void> {
  const set = `{ ${addresses.join(', ')} }`
  drop(host, `ip saddr ${set}`, `ip daddr ${set}`)
  await sleep(cutMs)
  undrop(host)
}

async function restartAgent(world: FaultWorld, host: number, between: () => void): Promise<void> {
  const stage = world.hosts.stage(host)
  await stage.stopAgent('KILL')
  between()
  await stage.startAgent()
}

const agentFaults: readonly HostFault[] = [
  {
    what: 'an agent is killed and another one started',
    isShort: true,
    befall: (world, random) => restartAgent(world, hostOf(world, random), () => {}),
  },
  {
    what: 'an agent is stopped for a while',
    isShort: false,
    canExpireLease: true,
    async befall(world, random, { pauseMs }) {
      const pid = pidOf(world, hostOf(world, random))
      process.kill(pid, 'SIGSTOP')
      await sleep(pauseMs)
      process.kill(pid, 'SIGCONT')
    },
  },
  {
    what: 'the replica of a host is damaged while its agent is down',
    isShort: false,
    async befall(world, random) {
      const host = hostOf(world, random)
      const { dir } = world.hosts.stage(host)
      const replica = `${dir}/state/replica`
      await restartAgent(world, host, () => {
        for (const name of readdirSync(replica).filter((file) => /\.(log|ldb)$/.test(file)))
          writeFileSync(`${replica}/${name}`, 'damaged on purpose')
      })
      const log = () => world.hosts.stage(host).said
      await waitFor('a report of the damage', log, /damaged.*the replica will be rebuilt from etcd/)
      rmSync(`${replica}.damaged`, { recursive: true })
    },
  },
  {
    what: 'the disk under a replica is full for a while',
    isShort: false,
    async befall(world, random) {
      const host = hostOf(world, random)
      const { dir } = world.hosts.stage(host)
      const replica = `${dir}/state/replica`
      const words = ['-t', 'tmpfs', '-o', 'size=1m', 'midonet-test', replica]
      await restartAgent(world, host, () => run('mount', ...words))
      try {
        spawnSync('dd', ['if=/dev/zero', `of=${replica}/filler`, 'bs=4k'], { stdio: 'ignore' })
        const status = async () => (await call(`${dir}/run/agent.sock`, 'GET', '/status')).text
        await waitFor('a report of the full disk', status, /the replica on disk cannot be written/)
      } finally {
        // Unmounting exposes the previous replica, which is older than what the agent wrote in the meantime.
        await restartAgent(world, host, () => run('umount', replica))
      }
    },
  },
]

const clockFaults: readonly HostFault[] = [
  { what: 'the clock of a host is set an hour ahead', seconds: 3_600 },
  { what: 'the clock of a host is set an hour back', seconds: -3_600 },
].map(({ what, seconds }) => ({
  what,
  isShort: false,
  async befall(world, random, { cutMs }) {
    const host = hostOf(world, random)
    world.hosts.clocks[host]?.set(seconds)
    await waitFor(
      `the clock of host ${host + 1} to be ${seconds} s ahead`,
      () => secondsAhead(`${world.hosts.stage(host).dir}/run/agent.sock`),
      (ahead) => Math.abs(ahead - seconds) < 60,
    )
    // The clock is not set back afterwards.
    await sleep(cutMs / 3)
  },
}))

const etcdFaults: readonly HostFault[] = [
  {
    what: 'a member of etcd is killed and comes back',
    isShort: false,
    async befall({ hosts: { etcd } }, random) {
      const at = random.below(etcd.size)
      await etcd.kill(at)
      await sleep(lastMs)
      etcd.run(at)
      await etcd.healthy()
    },
  },
  {
    what: 'the leader of etcd is killed and comes back',
    isShort: true,
    async befall({ hosts: { etcd } }) {
      const at = await etcd.leader()
      await etcd.kill(at)
      await sleep(lastMs)
      etcd.run(at)
      await etcd.healthy()
    },
  },
  {
    what: 'a member of etcd is stopped for a while',
    isShort: false,
    async befall({ hosts: { etcd } }, random, { pauseMs }) {
      const at = ((await etcd.leader()) + 1 + random.below(etcd.size - 1)) % etcd.size
      etcd.signal(at, 'SIGSTOP')
      await sleep(pauseMs)
      etcd.signal(at, 'SIGCONT')
      await etcd.healthy()
    },
  },
  {
    what: 'the leader of etcd is stopped for a while',
    isShort: false,
    async befall({ hosts: { etcd } }, _, { pauseMs }) {
      const at = await etcd.leader()
      etcd.signal(at, 'SIGSTOP')
      await sleep(pauseMs)
      etcd.signal(at, 'SIGCONT')
      await etcd.healthy()
    },
  },
  {
    what: 'all of etcd is lost and comes back with its data',
    isShort: true,
    canExpireLease: true,
    async befall({ hosts: { etcd } }, _, { cutMs }) {
      for (let at = 0; at < etcd.size; at++) await etcd.kill(at)
      await sleep(cutMs)
      for (let at = 0; at < etcd.size; at++) etcd.run(at)
      await etcd.healthy()
    },
  },
]

const networkFaults: readonly HostFault[] = [
  {
    what: 'a host is cut off from etcd',
    isShort: false,
    canExpireLease: true,
    befall: (world, random, { cutMs }) => cut(hostOf(world, random), [storeAddress], cutMs),
  },
  {
    what: 'a host is cut off from another host',
    isShort: false,
    befall: (world, random, { cutMs }) => {
      const host = hostOf(world, random)
      return cut(host, [underlayOf((host + 1) % world.stages.length)], cutMs)
    },
  },
  {
    what: 'a host is cut off from etcd and the other hosts',
    isShort: true,
    canExpireLease: true,
    befall: (world, random, { cutMs }) => {
      const host = hostOf(world, random)
      const others = world.stages.map((_, at) => underlayOf(at)).filter((_, at) => at !== host)
      return cut(host, [storeAddress, ...others], cutMs)
    },
  },
  {
    what: '5 % of all packets between hosts, and between them and etcd, are lost',
    isShort: false,
    async befall(world, _, { cutMs }) {
      const loss = 'numgen random mod 100 < 5'
      for (const at of world.stages.keys()) drop(at, loss, `ip daddr ${storeAddress} ${loss}`)
      await sleep(cutMs)
      for (const at of world.stages.keys()) undrop(at)
    },
  },
]

export const hostFaults: readonly HostFault[] = [
  ...agentFaults,
  ...clockFaults,
  ...etcdFaults,
  ...networkFaults,
]

function run(command: string, ...args: readonly string[]): void {
  const { status, stderr } = spawnSync(command, args, { encoding: 'utf8' })
  if (status !== 0) throw new HostsError(`${command} ${args.join(' ')}: ${stderr}`)
}
