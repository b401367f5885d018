/**
 * Machines as the nodes of one Swarm: each has a Docker Engine and the managed plugin, and all share one store.
 *
 *   etcd in a namespace of its own ═ Linux bridge 10.200.0.254 ═ under0 in m1, m2, m3
 */
import { spawnSync } from 'node:child_process'
import { existsSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { waitFor } from '../../wait.ts'
import { setResolvers } from '../dns-upstream.ts'
import { Engine, EngineError } from '../engine.ts'
import { sh } from '../hosts.ts'
import { pluginName, startPlugin } from './plugin-machine.ts'
import { SwarmStore } from './swarm-store.ts'

/** The name includes the PID, because several Swarms may run concurrently. */
const namespace = `msw-${process.pid}`
const center = '10.200.0.254'

/** The limit for Swarm to schedule tasks or to elect a leader. */
export const swarmMs = 120_000

/** The kinds of objects that networks and services create in the store. */
const kinds = [
  ...['network', 'endpoint', 'bridge', 'router', 'port', 'binding', 'uplink', 'route', 'chain'],
  ...['rule', 'pool', 'address', 'loadBalancer', 'balancerPool', 'poolMember', 'vip'],
  ...['addressGroup', 'portActive', 'learnedMac', 'learnedNeighbor'],
]

/** Lists the plugin's networks by id, because concurrent commands can create two networks of one name. */
export const listNetworks = ['network', 'ls', '-q', '--no-trunc', '-f', `driver=${pluginName}`]

/** Removes what a command lists, and returns the list with any errors. Docker may refuse until tasks have ended. */
async function remove(engine: Engine, list: readonly string[], rm: readonly string[]) {
  const listed = await engine.mustDocker(...list)
  if (listed === '') return ''
  const { stderr } = await engine.docker(...rm, ...listed.split('\n'))
  return `${listed}\n${stderr}`
}

export class SwarmMachines {
  readonly engines: readonly Engine[]
  readonly store: SwarmStore
  readonly #dir: string

  private constructor(engines: readonly Engine[], dir: string) {
    this.engines = engines
    this.store = new SwarmStore(namespace, `http://${center}:2379`, dir)
    this.#dir = dir
  }

  /**
   * Starts the machines and etcd, installs `plugin` everywhere, and creates the Swarm. All nodes are managers.
   * With the store `none`, each plugin starts as a single host.
   */
  static async open(
    plugin: string,
    count = 3,
    store: 'etcd' | 'none' = 'etcd',
  ): Promise<SwarmMachines> {
    removeNamespace()
    makeUnderlay()
    const engines = await Engine.all(Array.from({ length: count }, () => Engine.startBare()))
    const machines = new SwarmMachines(engines, mkdtempSync(join(tmpdir(), 'midonet-swarm-')))
    const shared = [
      `MIDONET_STORE=etcd://${center}:2379`,
      'MIDONET_UNDERLAY=10.200.0.0/24',
      'MIDONET_ENCRYPT=off',
    ]
    const settings = store === 'etcd' ? shared : []
    if (store === 'none') machines.store.kill()
    try {
      await Promise.all(engines.map((engine, index) => connect(engine, index)))
      await Promise.all(engines.map((engine) => startPlugin(engine, plugin, ...settings)))
      await machines.#join(store === 'etcd' ? ['--data-path-port', '7789'] : [])
      return machines
    } catch (error) {
      await machines.close()
      throw error
    }
  }

  /** The address, port and network namespace of the machines' DNS server. Nothing listens there by default. */
  get resolver(): readonly [string, number, string] {
    return [center, 53, `/run/netns/${namespace}`]
  }

  /** The first machine, which is the initial leader. */
  get leader(): Engine {
    return this.machine(0)
  }

  machine(index: number): Engine {
    const engine = this.engines[index]
    if (engine === undefined) throw new EngineError(`there is no machine ${index}`)
    return engine
  }

  /** Creates an attachable network, and waits until every node knows its subnet. */
  async createNetwork(name: string, subnet: string, ...options: readonly string[]): Promise<void> {
    const create = ['network', 'create', '--driver', pluginName, '--attachable']
    await this.leader.mustDocker(...create, '--subnet', subnet, ...options, name)
    // The leader allocates the network after the command has returned.
    const format = '{{.Driver}} {{.Scope}} {{range .IPAM.Config}}{{.Subnet}}{{end}}'
    for (const engine of this.engines) {
      const read = async () =>
        (await engine.docker('network', 'inspect', '-f', format, name)).stdout
      await waitFor(`network ${name}`, read, `${pluginName} swarm ${subnet}\n`)
    }
  }

  /** Waits until a service has its desired number of running tasks. */
  async converged(service: string, manager = this.leader, timeoutMs = swarmMs): Promise<void> {
    const words = ['service', 'ls', '--filter', `name=${service}`, '--format', '{{.Replicas}}']
    const replicas = async () => (await manager.docker(...words)).stdout
    await waitFor(`the tasks of ${service}`, replicas, /^([1-9]\d*)\/\1\s/, timeoutMs)
  }

  /** Counts the objects of a kind in one machine's replica. */
  async count(kind: string, index = 0): Promise<number> {
    return (await this.machine(index).objects(kind)).length
  }

  /** Removes all services and containers. */
  async clearWorkloads(timeoutMs = swarmMs): Promise<void> {
    const { leader, engines } = this
    const services = () => remove(leader, ['service', 'ls', '-q'], ['service', 'rm'])
    await waitFor('the removal of services', services, '', timeoutMs)
    const containers = async () =>
      (
        await Promise.all(engines.map((engine) => remove(engine, ['ps', '-aq'], ['rm', '-f'])))
      ).join('')
    await waitFor('the removal of containers', containers, '', timeoutMs)
  }

  /** Removes all services, containers and networks of the plugin, and makes every node active. */
  async clear(timeoutMs = swarmMs): Promise<void> {
    const { leader, engines } = this
    await this.clearWorkloads(timeoutMs)
    const networks = () => remove(leader, listNetworks, ['network', 'rm'])
    await waitFor('the removal of networks', networks, '', timeoutMs)
    for (const index of engines.keys())
      await leader.mustDocker('node', 'update', '--availability', 'active', `m${index + 1}`)
  }

  /**
   * The objects, links and nftables chains that exist for networks and services, on all machines. The table
   * itself stays while a machine is in a tunnel zone, because it guards the tunnel ports.
   */
  async leftovers(): Promise<readonly string[]> {
    const found: string[] = []
    for (const kind of kinds)
      for (const { id } of await this.leader.objects(kind)) found.push(`${kind} ${id}`)
    for (const [index, engine] of this.engines.entries()) {
      const { code, stdout, stderr } = await engine.run('sh', '-ec', 'ip -o link; nft list chains')
      if (code !== 0) throw new EngineError(stderr)
      const ours =
        stdout.match(/(?<=^\d+: )m[npu][0-9a-f]{11}|chain (from|to)_mu[0-9a-f]{11}/gm) ?? []
      found.push(...ours.map((name) => `m${index + 1}: ${name}`))
    }
    return found
  }

  /** Removes a machine's node from the Swarm, and joins the machine as a new manager. */
  async rejoin(index: number): Promise<void> {
    const [engine, name] = [this.machine(index), `m${index + 1}`]
    const otherIndex = (index + 1) % this.engines.length
    const other = this.machine(otherIndex)
    await other.mustDocker('node', 'demote', name)
    const isManager = () => engine.mustDocker('info', '-f', '{{.Swarm.ControlAvailable}}')
    await waitFor(`the demotion of ${name}`, isManager, 'false', swarmMs)
    await engine.mustDocker('swarm', 'leave')
    // The removal fails while the others elect a leader.
    const removal = async () => (await other.docker('node', 'rm', '-f', name)).stderr
    await waitFor(`the removal of ${name}`, removal, '', swarmMs)
    await this.#joinManager(index, otherIndex)
  }

  /** The end of each Docker's log, which includes the output of its plugin. */
  log(): string {
    return this.engines.map((engine) => engine.log('dockerd')).join('\n')
  }

  async close(): Promise<void> {
    await Promise.all(this.engines.map((engine) => engine.close()))
    this.store.kill()
    removeNamespace()
    rmSync(this.#dir, { recursive: true, force: true })
  }

  /** Only a managed cluster avoids the port of Docker's VXLAN by itself. */
  async #join(ports: readonly string[]): Promise<void> {
    await this.leader.mustDocker('swarm', 'init', ...ports, ...addressesOf(0))
    for (const index of this.engines.keys()) if (index > 0) await this.#joinManager(index, 0)
  }

  async #joinManager(index: number, through: number): Promise<void> {
    const token = await this.machine(through).mustDocker('swarm', 'join-token', '-q', 'manager')
    await this.machine(index).mustDocker(
      ...['swarm', 'join', '--token', token, ...addressesOf(index), `${underlayOf(through)}:2377`],
    )
  }
}

function underlayOf(index: number): string {
  return `10.200.0.${index + 1}`
}

function addressesOf(index: number): readonly string[] {
  const address = underlayOf(index)
  return ['--advertise-addr', address, '--listen-addr', `${address}:2377`]
}

/**
 * Creates the underlay. Its ICMP rate limit is disabled, because Docker queries DNS for a registry with each
 * task and waits five seconds for every query that gets no ICMP error.
 */
function makeUnderlay(): void {
  sh(`ip netns add ${namespace}
ip -n ${namespace} link set lo up
ip -n ${namespace} link add under0 type bridge
ip -n ${namespace} address add ${center}/24 dev under0
ip -n ${namespace} link set under0 up
ip netns exec ${namespace} sysctl -qw net.ipv4.icmp_ratemask=0`)
}

/** Removes this process's namespace and those of killed test processes. */
function removeNamespace(): void {
  const { stdout } = spawnSync('ip', ['netns', 'list'], { encoding: 'utf8' })
  for (const [name, pid] of (stdout ?? '').matchAll(/^msw-(\d+)/gm))
    if (name === namespace || !existsSync(`/proc/${pid}`))
      spawnSync('ip', ['netns', 'delete', name])
}

/** Sets a machine's host name, connects it to the underlay, and gives it a DNS server that fails immediately. */
async function connect(engine: Engine, index: number): Promise<void> {
  const link = `msw-m${index + 1}`
  sh(`ip link add ${link} netns ${engine.pid} type veth peer name ${link} netns ${namespace}
ip -n ${namespace} link set ${link} master under0 up`)
  const script = `hostname m${index + 1}
ip link set ${link} name under0
ip address add ${underlayOf(index)}/24 dev under0
ip link set under0 up
# As under systemd: the plugin sees the namespaces of containers that start after it.
mount --make-shared /run`
  const { code, stderr } = await engine.run('sh', '-ec', script)
  if (code !== 0) throw new EngineError(stderr)
  await setResolvers(engine, center)
}
