/**
 * A cluster on this machine. Each host is a network namespace with an agent and a datapath, and all share an
 * underlay and a store.
 *
 *   etcd ── hs-store ═ Linux bridge in namespace hs-net ═ under0 in hs-1, hs-2, hs-3
 *   station a: namespace hs-a, eth0 ═ va in the namespace of its host
 */
import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { waitFor } from '../wait.ts'
import { runCommand } from './command.ts'
import { EtcdCluster } from './etcd/etcd-cluster.ts'
import { type Machine, type Named, Stage } from './stage.ts'
import { WallClock } from './wall-clock.ts'

export interface HostsOptions {
  /** The datapath of all hosts. The default is `MIDONET_TEST_DATAPATH`, or else eBPF. */
  readonly datapath?: string
  readonly count?: number
  /** The MTU of the underlay. */
  readonly mtu?: number
  readonly family?: 4 | 6
  /** Members of etcd. Default 1: only tests of etcd's own faults need more. */
  readonly members?: number
  /** True if etcd requires TLS and a password. */
  readonly isSecure?: boolean
  /** True if each agent has a separate wall clock. */
  readonly hasClocks?: boolean
  /** True if the agents start one after the other, which leaves etcd enough time on one emulated processor. */
  readonly startsInTurn?: boolean
  /** The settings of all agents. */
  readonly settings?: Readonly<Record<string, string>>
}

/** An operation on the test hosts failed. */
export class HostsError extends Error {
  override readonly name = 'HostsError'
  readonly code = 'HOSTS'
}

/** The address of etcd. */
export const storeAddress = '192.168.77.254'
/** The errors after which an idempotent transaction is sent again. */
const repeatable = ['UNREACHABLE', 'OUTCOME_UNKNOWN']
/** An environment without npm's PATH entries, one of which contains another `nft`. */
export const env = { ...process.env, PATH: '/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin' }

/** The namespace of host `index`, counted from 0. */
export const hostName = (index: number): string => `hs-${index + 1}`

/** Returns the host's underlay address. */
export function underlayOf(index: number, family: 4 | 6 = 4): string {
  return family === 4 ? `192.168.77.${index + 1}` : `fd77::${index + 1}`
}

/** Runs a script in the network of the test. @throws HostsError */
export function sh(script: string): void {
  const { status, stdout, stderr } = spawnSync('sh', ['-ec', script], { encoding: 'utf8' })
  if (status !== 0) throw new HostsError(`${script}\n${stdout}${stderr}`)
}

/** A network namespace of this machine. */
export function namespace(name: string): Machine {
  return {
    name,
    run: (command, ...args) => runCommand('ip', ['netns', 'exec', name, command, ...args], { env }),
    spawn: (command, ...args) =>
      spawn('ip', ['netns', 'exec', name, command, ...args], {
        env,
        stdio: ['ignore', 'pipe', 'pipe'],
      }),
    async close() {},
  }
}

export class Hosts {
  readonly etcd: EtcdCluster
  readonly stages: readonly Stage[]
  /** The clock of each host, if `hasClocks` is set. */
  readonly clocks: readonly WallClock[]
  /** Ids of the hosts in the topology. */
  ids: readonly string[] = []
  readonly #stations = new Map<string, number>()

  private constructor(etcd: EtcdCluster, stages: readonly Stage[], clocks: readonly WallClock[]) {
    this.etcd = etcd
    this.clocks = clocks
    this.stages = stages
  }

  /** Creates the namespaces, and starts etcd and the agents. */
  static async open(options: HostsOptions = {}): Promise<Hosts> {
    const {
      datapath = process.env.MIDONET_TEST_DATAPATH ?? 'ebpf',
      count = 3,
      family = 4,
      hasClocks = false,
    } = options
    const etcd = await startStore(options.mtu, options.isSecure, options.members)
    makeHosts(options)
    const clocks = hasClocks ? Array.from({ length: count }, () => new WallClock()) : []
    const stages = Array.from({ length: count }, (_, index) => {
      const settings = {
        ...etcd.settings,
        ...clocks[index]?.settings,
        ...options.settings,
        MIDONET_UNDERLAY: family === 4 ? '192.168.77.0/24' : 'fd77::/64',
        MIDONET_DOCKER_SOCKET: '/nonexistent/docker.sock',
      }
      return new Stage(namespace(hostName(index)), datapath, settings)
    })
    const hosts = new Hosts(etcd, stages, clocks)
    try {
      if (options.startsInTurn) for (const stage of stages) await stage.startAgent()
      else {
        const starts = stages.map((stage) => stage.startAgent())
        await Promise.allSettled(starts)
        await Promise.all(starts)
      }
    } catch (error) {
      // The other agents would keep the test's process alive until the job's timeout.
      await hosts.close()
      throw error
    }
    hosts.ids = await Promise.all(stages.map((stage) => stage.id()))
    return hosts
  }

  stage(index: number): Stage {
    const stage = this.stages[index]
    if (stage === undefined) throw new HostsError(`there is no host ${index}`)
    return stage
  }

  /** The stage of the host that a station is on. */
  of(station: string): Stage {
    return this.stage(this.#stations.get(station) ?? -1)
  }

  /** Creates a namespace whose eth0 is paired with `v-<name>` on a host, and runs the `ip` commands in `script`. */
  addStation(name: string, host: number, script: readonly string[], mtu = 1450): void {
    const station = `hs-${name}`
    sh(`ip netns add ${station}
ip link add name v-${name} netns ${hostName(host)} mtu ${mtu} type veth peer name eth0 mtu ${mtu} netns ${station}
ip -n ${hostName(host)} link set v-${name} up
ip -n ${station} link set lo up
ip -n ${station} link set eth0 up
${script.map((words) => `ip -n ${station} ${words}`).join('\n')}`)
    this.#stations.set(name, host)
  }

  /** Moves a station's eth0 to another host, where it is `v-<name>` again. */
  moveStation(name: string, host: number): void {
    sh(`ip -n ${hostName(this.#stations.get(name) ?? 0)} link set v-${name} netns ${hostName(host)}
ip -n ${hostName(host)} link set v-${name} up`)
    this.#stations.set(name, host)
  }

  /** Starts a process in a station until the end of the test, and waits for its first output. */
  async serve(station: string, command: string, ...args: readonly string[]): Promise<void> {
    const child = this.of(station).spawn('ip', 'netns', 'exec', `hs-${station}`, command, ...args)
    if (child.stdout !== null) await once(child.stdout, 'data')
  }

  /** Runs a script in a station and returns its output. */
  async in(station: string, script: string): Promise<string> {
    const { code, stdout, stderr } = await namespace(`hs-${station}`).run('sh', '-c', script)
    return code === 0 ? stdout : `${stdout}${stderr} (status ${code})`
  }

  /** Writes objects in one transaction through the agent of the first host. */
  async put(...objects: readonly (readonly [kind: string, value: Named])[]): Promise<void> {
    const operations = objects.map(([kind, value]) => ({ op: 'put', kind, id: value.id, value }))
    await this.transact(operations, repeatable)
  }

  /**
   * Waits until the datapath of every host reflects the topology. An agent answers a transaction
   * only after it has applied that transaction and all earlier ones.
   */
  async synchronize(hosts: Iterable<number> = this.stages.keys()): Promise<void> {
    const operations = [{ op: 'put', kind: 'chain', id: 'barrier', value: { id: 'barrier' } }]
    for (const host of hosts) await this.transact(operations, repeatable, host)
  }

  /** Tries again after the errors with the codes `retried`. */
  async transact(
    operations: readonly object[],
    retried: readonly string[] = ['UNREACHABLE'],
    host = 0,
  ): Promise<void> {
    const answer = await waitFor(
      'etcd to take a transaction',
      () => this.stage(host).ask('POST', '/v1/transaction', { operations }),
      // A busy machine, especially an emulated one, occasionally fails to accept a connection.
      (outcome) => !retried.includes(Object(outcome).code),
    )
    if (typeof answer === 'object' && answer !== null && 'code' in answer)
      throw new HostsError(JSON.stringify(answer))
  }

  /** Binds port `name` to interface `v-<name>` of a host. */
  bind(name: string, host: number): Promise<void> {
    const binding = { id: name, host: this.ids[host] ?? '', interface: `v-${name}` }
    return this.put(['binding', binding])
  }

  async close(): Promise<void> {
    await Promise.all(this.stages.map((stage) => stage.close()))
    for (const clock of this.clocks) clock.close()
    await stopStore(this.etcd)
  }
}

/** Creates the underlay network and starts etcd on it. */
export function startStore(mtu = 1500, isSecure = false, members = 1): Promise<EtcdCluster> {
  removeNamespaces()
  makeCore(mtu)
  return EtcdCluster.start(members, storeAddress, isSecure)
}

/** Undoes `startStore`. */
export async function stopStore(etcd: EtcdCluster): Promise<void> {
  await etcd.stop()
  removeNamespaces()
}

/** Connects a network namespace, given by name or PID, to the underlay. */
export function joinUnderlay(namespace: string, index: number, mtu = 1500): void {
  const far = `hs-${index + 1}`
  const inside = `ip link set under0 up; ip addr add ${underlayOf(index)}/24 dev under0`
  sh(`ip link add under0 netns ${namespace} mtu ${mtu} type veth peer name ${far} netns hs-net mtu ${mtu}
ip -n hs-net link set ${far} master br0 up
${/^\d+$/.test(namespace) ? `nsenter -t ${namespace} -n` : `ip netns exec ${namespace}`} sh -ec '${inside}'`)
}

/** Creates the underlay. */
export function makeCore(mtu: number): void {
  sh(`ip netns add hs-net
ip -n hs-net link add br0 mtu ${mtu} type bridge
ip -n hs-net link set br0 up
ip link add hs-store mtu ${mtu} type veth peer name store netns hs-net mtu ${mtu}
ip addr add ${storeAddress}/24 dev hs-store
ip link set hs-store up
ip -n hs-net link set store master br0 up`)
}

/** The namespaces of the hosts, joined to the underlay. */
export function makeHosts({ count = 3, mtu = 1500, family = 4 }: HostsOptions): void {
  for (let index = 0; index < count; index++) {
    const host = hostName(index)
    const address = underlayOf(index, family)
    sh(`ip netns add ${host}
ip -n ${host} link set lo up`)
    joinUnderlay(host, index, mtu)
    if (family === 6) sh(`ip -n ${host} addr add ${address}/64 dev under0 nodad`)
  }
}

export function removeNamespaces(): void {
  const { stdout } = spawnSync('ip', ['netns', 'list'], { encoding: 'utf8' })
  for (const line of stdout.split('\n')) {
    const [name = ''] = line.split(' ')
    if (name.startsWith('hs-')) spawnSync('ip', ['netns', 'del', name])
  }
  spawnSync('ip', ['link', 'del', 'hs-store'])
}
