/**
 * Three hosts under faults, and the invariants that must be true after they recover:
 * - Every agent's topology equals the store's.
 * - Every pair of endpoints can communicate.
 * - No address or tunnel key is allocated twice.
 * - No link, namespace, process, lease or flow has leaked.
 */
import { spawnSync } from 'node:child_process'
import { waitFor } from '../../wait.ts'
import { Hosts, HostsError, type HostsOptions, hostName } from '../hosts.ts'
import type { Stage } from '../stage.ts'
import { call, objectsOf } from './fault-call.ts'
import { furnishHosts, stations } from './hosts-world.ts'
import { Mesh } from './mesh.ts'

const mtu = 1450
const convergenceMs = 60_000

/** The resources that are counted before and after a test to detect leaks. */
interface Inventory {
  readonly links: readonly (readonly string[])[]
  readonly namespaces: readonly string[]
}

/** The hosts, with checks for the invariants. */
export class FaultWorld {
  readonly hosts: Hosts
  readonly mesh: Mesh
  readonly #before: Inventory

  private constructor(hosts: Hosts, mesh: Mesh) {
    this.hosts = hosts
    this.mesh = mesh
    this.#before = this.#inventory()
  }

  static async open(options: HostsOptions = {}, all = stations): Promise<FaultWorld> {
    const hosts = await Hosts.open({ members: 3, ...options })
    await furnishHosts(hosts, mtu, all)
    const mesh = await Mesh.start(all)
    return new FaultWorld(hosts, mesh)
  }

  get stages(): readonly Stage[] {
    return this.hosts.stages
  }

  async close(): Promise<void> {
    this.mesh.close()
    await this.hosts.close()
  }

  /**
   * Waits until all agents have etcd's topology and all endpoints reach each other. Returns the start time of
   * the first successful check, as a value of `performance.now()`.
   * @throws WaitError
   */
  async converge(): Promise<number> {
    let checkedMs = 0
    const problems = async () => {
      checkedMs = performance.now()
      return [...(await this.topologies()), ...(await this.#silent())]
    }
    await waitFor('the cluster to converge', problems, [], convergenceMs)
    return checkedMs
  }

  /** Flows of ports that no longer exist. Do not poll this: such flows also expire when idle. */
  async staleFlows(): Promise<readonly string[]> {
    await this.hosts.synchronize()
    return (await Promise.all(this.stages.map((stage, at) => staleFlows(stage, at)))).flat()
  }

  /** Reports differences between the agents' topologies and the store, and duplicate allocations. */
  async topologies(): Promise<readonly string[]> {
    const [store, ...agents] = await Promise.all([
      this.#stored(),
      ...this.stages.map(({ dir }) => objectsOf(`${dir}/run/agent.sock`)),
    ])
    if (store === undefined) return ['etcd does not answer']
    return [
      ...agents.flatMap((agent, at) => differences(`host ${at + 1}`, store, agent)),
      ...twice(store),
    ]
  }

  async #silent(): Promise<readonly string[]> {
    return (await this.mesh.silent()).map((pair) => `${pair} is silent`)
  }

  async #stored(): Promise<Map<string, string> | undefined> {
    try {
      return this.hosts.etcd.objects()
    } catch {
      return undefined
    }
  }

  /** Reports leaked links, namespaces, processes and leases. An agent's short-lived subprocesses can appear. */
  leaks(): readonly string[] {
    const { links, namespaces } = this.#inventory()
    const more = links.flatMap((names, at) => {
      const known = this.#before.links[at] ?? []
      return names
        .filter((name) => !known.includes(name))
        .map((name) => `link ${name} at ${at + 1}`)
    })
    const spaces = namespaces.filter((name) => !this.#before.namespaces.includes(name))
    const processes = this.stages.flatMap((_, at) => {
      const pids = ip('netns', 'pids', hostName(at)).split('\n').filter(Boolean)
      return pids.length === 1 ? [] : [`host ${at + 1} has processes ${pids.join(' ')}`]
    })
    return [
      ...more,
      ...spaces.map((name) => `namespace ${name}`),
      ...processes,
      ...this.hosts.etcd.leftovers(this.stages.length),
    ]
  }

  #inventory(): Inventory {
    const links = this.hosts.stages.map((_, at) =>
      [...ip('-n', hostName(at), '-o', 'link').matchAll(/^\d+: ([^:@]+)/gm)].map(
        ([, name = '']) => name,
      ),
    )
    const list = ip('netns', 'list').split('\n')
    const names = list.map((line) => line.split(' ')[0] ?? '')
    // Namespaces of other programs on this machine are ignored.
    return { links, namespaces: names.filter((name) => /^(hs-|mn)/.test(name)) }
  }
}

function ip(...words: readonly string[]): string {
  return spawnSync('ip', words, { encoding: 'utf8' }).stdout
}

function differences(
  who: string,
  store: ReadonlyMap<string, string>,
  agent: ReadonlyMap<string, string> | undefined,
): readonly string[] {
  if (agent === undefined) return [`${who} does not answer`]
  const wrong = [...store].filter(([key, value]) => agent.get(key) !== value).map(([key]) => key)
  const more = [...agent.keys()].filter((key) => !store.has(key))
  return [
    ...wrong.map((key) => `${who}: ${key} is not the store's`),
    ...more.map((key) => `${who}: ${key} is not in the store`),
  ]
}

/** Reports tunnel keys and pool addresses that two objects share. */
function twice(store: ReadonlyMap<string, string>): readonly string[] {
  const seen = new Set<string>()
  return [...store].flatMap(([key, text]) => {
    const [kind] = key.split('/')
    if (kind !== 'binding' && kind !== 'address') return []
    const { tunnelKey, pool, address } = JSON.parse(text)
    const unique = kind === 'binding' ? `key ${tunnelKey}` : `${pool} ${address}`
    if (seen.has(unique)) return [`${unique} is there twice`]
    seen.add(unique)
    return []
  })
}

/** Flows that reference a port that is no longer in the datapath. */
async function staleFlows(stage: Stage, at: number): Promise<readonly string[]> {
  const ask = async (command: string): Promise<string> => {
    const body = { command, words: [] }
    const socket = `${stage.dir}/run/agent.sock`
    const { status, text } = await call(socket, 'POST', '/dpctl', { body, ms: convergenceMs })
    if (status !== 200) throw new HostsError(`dpctl ${command}: ${status} ${text}`)
    return String(JSON.parse(text).text)
  }
  const [ports, flows] = [await ask('show'), await ask('dump-flows')]
  const known = new Set([...ports.matchAll(/port (\d+)/g)].map(([, number]) => number))
  return [...flows.matchAll(/in_port\((\d+)\).*/g)]
    .filter(([, number]) => !known.has(number))
    .map(([flow]) => `host ${at + 1} has a flow of a port that is gone: ${flow}`)
}
