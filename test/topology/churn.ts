/** The workload of the scale model and of its check on real agents: hosts that keep starting and stopping containers. */
import type { Clock } from '../../runtime/clock.ts'
import {
  DockerCalls,
  type PlayedContainer,
  type PlayedNetwork,
  type SendCall,
} from '../driver/docker-calls.ts'
import type { LoggedCommit } from '../lab/etcd/commit-log.ts'

/** The parameters of a workload. */
export interface Churn {
  /** With MidoNet's IPAM driver, each network spans `networkHosts` hosts. With Docker's, each host has its own. */
  readonly ipam: 'midonet' | 'docker'
  readonly networkHosts: number
  /** The number of containers that each host starts or stops at the same time. */
  readonly parallel: number
  /** Whether containers keep running, instead of stopping directly after their start. */
  readonly isStartOnly?: boolean
  /** The time during which hosts begin new starts. */
  readonly ms: number
}

/** A real or simulated host. */
export interface ChurnHost {
  readonly send: SendCall
  /** Publishes a container's name. A real agent does that only with a real Docker Engine. */
  readonly name?: (container: PlayedContainer) => Promise<void>
}

/** The result of a workload. */
export interface ChurnFigures {
  /** The containers per second that completed the workload. */
  readonly rate: number
  /** The time that the calls of one start took. */
  readonly startMs: { readonly p50: number; readonly p99: number }
  /** The commits per container, in total and of those for which hosts contend. */
  readonly commits: number
  readonly serialized: number
  readonly failed: number
}

/** A host with its network. */
export interface PreparedHost extends ChurnHost {
  readonly docker: DockerCalls
  readonly network: PlayedNetwork
}

/** Docker's own work before each call. A real engine takes longer, which would only lower the load. */
const dockerMs = 5

/** Creates the network of each host. */
export async function prepareChurn(
  hosts: readonly ChurnHost[],
  { ipam, networkHosts }: Churn,
  clock: Clock,
): Promise<readonly PreparedHost[]> {
  const prepared: PreparedHost[] = []
  for (const [at, host] of hosts.entries()) {
    const docker = new DockerCalls(String(at), async (name, body) => {
      await clock.sleep(dockerMs)
      return host.send(name, body)
    })
    const number = ipam === 'docker' ? at : Math.floor(at / networkHosts)
    const bridge = ipam === 'docker' ? undefined : `churn-${number}`
    const prefix = `10.${200 + (number >> 8)}.${number & 255}`
    prepared.push({
      ...host,
      docker,
      network: await docker.createNetwork({ prefix, ipam, bridge }),
    })
  }
  return prepared
}

/** Runs the workload. `log` is the growing record of etcd's commits. */
export async function runChurn(
  hosts: readonly PreparedHost[],
  { parallel, ms, isStartOnly }: Churn,
  clock: Clock,
  log: readonly LoggedCommit[],
): Promise<ChurnFigures> {
  const [began, logged] = [clock.now(), log.length]
  const starts: number[] = []
  let failed = 0
  const cycle = async ({ docker, network, name }: PreparedHost) => {
    const before = clock.now()
    const container = await docker.start(network)
    const startMs = clock.now() - before
    await name?.(container)
    if (isStartOnly !== true) await docker.stop(container)
    starts.push(startMs)
  }
  const repeat = async (host: PreparedHost) => {
    while (clock.now() - began < ms) await cycle(host).catch(() => failed++)
  }
  await Promise.all(hosts.flatMap((host) => Array.from({ length: parallel }, () => repeat(host))))
  const commits = log.slice(logged)
  starts.sort((a, b) => a - b)
  const at = (share: number) => starts[Math.floor(starts.length * share)] ?? Number.NaN
  return {
    rate: (1000 * starts.length) / (clock.now() - began),
    startMs: { p50: at(0.5), p99: at(0.99) },
    commits: commits.length / starts.length,
    serialized: commits.filter(({ isSerialized }) => isSerialized).length / starts.length,
    failed,
  }
}
