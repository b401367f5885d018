/**
 * Agents without Docker that form a cluster with `midonet cluster`, on this machine or in a guest. Each has one
 * station on a shared bridge. With `MIDONET_TEST_ENCRYPT`, the cluster uses WireGuard.
 */
import { cpSync, existsSync, readFileSync } from 'node:fs'
import type { ExecutionContext } from 'ava'
import type { Credentials } from '../../../cluster/credentials.ts'
import type { ClusterMembership } from '../../../cluster/membership.ts'
import type { Timers } from '../../../core/timers.ts'
import { waitFor } from '../../wait.ts'
import type { Result } from '../engine.ts'
import { answered } from '../hosts/hosts-traffic.ts'
import {
  hostName,
  joinUnderlay,
  makeCore,
  namespace,
  removeNamespaces,
  sh,
  underlayOf,
} from '../hosts.ts'
import { slowness } from '../slowness.ts'
import { Stage } from '../stage.ts'
import { timers } from '../timers.ts'
import type { Host } from './commands.ts'
import { form, problemsOf, settle, slowMs } from './state.ts'

/** One machine. */
export class Machine implements Host {
  readonly name: string
  readonly address: string
  readonly stage: Stage
  readonly #index: number

  constructor(index: number, periods: Timers) {
    const plain = namespace(hostName(index))
    this.#index = index
    this.name = `h${index + 1}`
    this.address = underlayOf(index)
    const named = ['-u', 'sh', '-c', `hostname ${this.name}; exec "$@"`, 'sh']
    this.stage = new Stage(
      { ...plain, spawn: (...words) => plain.spawn('unshare', ...named, ...words) },
      process.env.MIDONET_TEST_DATAPATH ?? 'ebpf',
      {
        MIDONET_DOCKER_SOCKET: '/nonexistent/docker.sock',
        ...timers({
          lease: Math.min(5_000 * slowness, 30_000),
          writeBack: 15_000,
          pathProbe: 3_000 * slowness,
          ...periods,
        }),
      },
    )
    sh(`ip netns add ${hostName(index)}; ip -n ${hostName(index)} link set lo up`)
    joinUnderlay(hostName(index), index)
  }

  get folder(): string {
    return `${this.stage.dir}/state/cluster`
  }

  get credentials(): Credentials {
    return { ca: this.read('ca.crt'), cert: this.read('host.crt'), key: this.read('host.key') }
  }

  get membership(): ClusterMembership {
    return JSON.parse(this.read('cluster.json'))
  }

  get hasKey(): boolean {
    return existsSync(`${this.folder}/ca.key`)
  }

  read(name: string): string {
    return readFileSync(`${this.folder}/${name}`, 'utf8')
  }

  run(command: string, ...words: string[]): Promise<Result> {
    return this.stage.machine.run('env', `MIDONET_RUN_DIR=${this.stage.dir}/run`, command, ...words)
  }

  async ask<T>(path: string): Promise<T> {
    return (await this.stage.ask('GET', path)) as T
  }

  /** Creates the station, with the address 10.1.0.N. */
  async addStation(mtu = 1300): Promise<void> {
    const { stage } = this
    const n = this.#index + 1
    sh(`ip netns add hs-s${n}
ip link add v-s netns ${stage.machine.name} mtu ${mtu} type veth peer name eth0 netns hs-s${n} mtu ${mtu}
ip -n ${stage.machine.name} link set v-s up
ip -n hs-s${n} link set eth0 up; ip -n hs-s${n} addr add 10.1.0.${n}/24 dev eth0`)
    await stage.put('bridge', { id: 'red', adminUp: true, mtu })
    await stage.put('port', { id: `s${n}`, kind: 'bridge', bridge: 'red', adminUp: true })
    await this.bindStation()
  }

  /** The removal of a host deletes its bindings. */
  async bindStation(): Promise<void> {
    const { stage } = this
    await stage.put('binding', {
      id: `s${this.#index + 1}`,
      host: await stage.id(),
      interface: 'v-s',
    })
  }

  async reaches(other: Machine): Promise<boolean> {
    const ping = `busybox ping -c 1 -W ${slowness} 10.1.0.${other.#index + 1}`
    return answered.test(await this.stage.in(`hs-s${this.#index + 1}`, ping))
  }

  /** Replaces the address of the underlay interface, and the default route. */
  async renumber(cidr: string, gateway?: string): Promise<void> {
    const route = gateway === undefined ? '' : `; ip route replace default via ${gateway}`
    await this.stage.sh(`ip -4 address flush dev under0; ip address add ${cidr} dev under0${route}`)
  }

  /** Waits until the agent serves the other hosts at an address that ends in `suffix`. */
  async untilAt(suffix: string): Promise<void> {
    const listening = () => this.stage.sh('ss -Hltn sport = 7381')
    await waitFor(
      `${this.name} to listen`,
      listening,
      (text) => text.includes(`${suffix}:7381`),
      slowMs,
    )
  }

  /** Kills the agent and etcd. */
  async kill(): Promise<void> {
    await this.stage.stopAgent('KILL')
    const pid = `${this.stage.dir}/run/etcd.pid`
    await this.stage.sh(`[ ! -e ${pid} ] || { kill -KILL $(cat ${pid}); rm ${pid}; }`)
  }

  /** Gives this machine a copy of another's disk. */
  copyDisk(original: Machine): void {
    const state = (machine: Machine) => `${machine.stage.dir}/state`
    cpSync(state(original), state(this), { recursive: true })
  }

  /** Connects or disconnects the machine at the switch. It keeps its carrier. */
  plug(isPlugged: boolean): void {
    sh(`ip -n hs-net link set ${hostName(this.#index)} ${isPlugged ? 'master br0' : 'nomaster'}`)
  }
}

type Machines = readonly [Machine, Machine, Machine, Machine]

/** Creates machines without running agents. */
export function openMachines(count: number, periods: Timers = {}): Machines {
  removeNamespaces()
  makeCore(1500)
  return Array.from({ length: count }, (_, index) => new Machine(index, periods)) as [...Machines]
}

export async function closeMachines(machines: readonly Machine[]): Promise<void> {
  for (const machine of machines) {
    await machine.kill()
    await machine.stage.clean()
    await machine.stage.close()
  }
  removeNamespaces()
}

/** Creates machines that end with the test. */
export function makeMachines(t: ExecutionContext, count: number): Machines {
  t.timeout(600_000 * slowness)
  const machines = openMachines(count)
  t.teardown(async () => {
    for (const { name, stage, folder } of t.passed ? [] : machines)
      t.log(name, await stage.sh(`tail -n 5 ${folder}/etcd.log`))
    await closeMachines(machines)
  })
  return machines
}

/** Makes the switch a router with some addresses. */
export function route(...cidrs: readonly string[]): void {
  const addresses = cidrs.map((cidr) => `ip address add ${cidr} dev br0`).join('; ')
  sh(`ip netns exec hs-net sh -ec '${addresses}; echo 1 >/proc/sys/net/ipv4/ip_forward
for one in /proc/sys/net/ipv4/conf/*/send_redirects; do echo 0 >$one; done'`)
}

/** Routes 198.51.100.0/24, and translates 203.0.113.N to 10.9.N.1 for N of 1 and 2. Each gateway ends in 254. */
export function makeClouds(): void {
  route('10.9.1.254/24', '10.9.2.254/24', '198.51.100.254/24')
  // As in a cloud, the private addresses are not routed, and a host cannot reach its own public one.
  sh(`ip netns exec hs-net nft 'table ip cloud {
  chain raw { type filter hook prerouting priority -300; ip daddr { 10.9.1.1, 10.9.2.1 } drop; ip saddr 10.9.1.1 ip daddr 203.0.113.1 drop; ip saddr 10.9.2.1 ip daddr 203.0.113.2 drop; }
  chain in { type nat hook prerouting priority -100; dnat to ip daddr map { 203.0.113.1 : 10.9.1.1, 203.0.113.2 : 10.9.2.1 }; }
  chain out { type nat hook postrouting priority 100; snat to ip saddr map { 10.9.1.1 : 203.0.113.1, 10.9.2.1 : 203.0.113.2 }; }
}'`)
}

/** Starts the agents, each with its station. */
export async function start(...machines: readonly Machine[]): Promise<void> {
  await Promise.all(machines.map((machine) => machine.stage.startAgent()))
  for (const machine of machines) await machine.addStation()
}

/** Starts the agents and forms a cluster. Returns the token. */
export async function startCluster(...machines: readonly Machine[]): Promise<string> {
  await start(...machines)
  const token = await form(machines)
  await waitForHealth(machines)
  return token
}

/** Waits until the hosts have their voters, no problem, and connectivity, and until only the voters have the key. */
export async function waitForHealth(
  machines: readonly Machine[],
  voters = machines.length < 3 ? 1 : 3,
): Promise<void> {
  for (const machine of machines) await settle(machine, voters)
  await waitFor('the keys', () => machines.filter(({ hasKey }) => hasKey).length, voters, slowMs)
  for (const machine of machines) {
    for (const other of machines)
      if (other !== machine)
        await waitFor(
          `${machine.name} to reach ${other.name}`,
          () => machine.reaches(other),
          true,
          slowMs,
        )
    await waitFor(`no problem on ${machine.name}`, () => problemsOf(machine), {}, slowMs)
  }
}
