/** The creation of a managed cluster, and the waits for its state. With `MIDONET_TEST_ENCRYPT`, it uses WireGuard. */
import type { ClusterHostStatus, ClusterStatus, MemberStatus } from '../../../api/cluster.ts'
import type { Status } from '../../../diagnostics/status/status.ts'
import { waitFor } from '../../wait.ts'
import { type Host, must } from './commands.ts'

/** The time in which a cluster settles. */
export const slowMs = 120_000
/** The options of `init`. A machine's default route does not lead to the underlay. */
export const encryption = process.env.MIDONET_TEST_ENCRYPT ? [] : ['--no-encrypt']
export const onUnderlay = ['--address', '192.168.77.0/24'] as const

/** Returns the token in the output of `init`. */
export function tokenIn(output: string): string {
  return /midonet cluster join (\S+)/.exec(output)?.[1] ?? ''
}

/** Makes a cluster of single hosts, waits for its voters, and returns the token. */
export async function form(hosts: readonly Host[], options = encryption): Promise<string> {
  const [first, ...others] = hosts as readonly [Host, ...Host[]]
  const token = tokenIn(await must(first, 'cluster', 'init', ...options, ...onUnderlay))
  for (const host of others) await must(host, 'cluster', 'join', token)
  await settle(first, hosts.length < 3 ? 1 : 3, hosts.length)
  return token
}

/** Returns the state of the cluster, or undefined while the agent restarts or is not a member. */
export function clusterOf(host: Host, probes = false): Promise<MemberStatus | undefined> {
  return host.ask<ClusterStatus>(`/cluster?check=${probes}`).then(
    ({ cluster }) => cluster,
    () => undefined,
  )
}

/** Waits until a host sees a number of working voters and of running agents, and returns the names of the voters. */
export async function settle(host: Host, voters: number, alive?: number): Promise<string[]> {
  const read = async () => (await clusterOf(host))?.hosts ?? []
  const isSettled = (hosts: readonly ClusterHostStatus[]) =>
    hosts.filter(({ role }) => role !== 'client').length === voters &&
    hosts.filter(({ role, etcd }) => role === 'voter' && etcd === 'up').length === voters &&
    (alive === undefined || hosts.filter(({ agent }) => agent === 'alive').length === alive)
  const hosts = await waitFor(
    `${voters} voters and ${alive ?? 'any'} agents`,
    read,
    isSettled,
    slowMs,
  )
  return hosts.filter(({ role }) => role === 'voter').map(({ name }) => name)
}

/** Returns the messages of a host's problems by their codes. An agent without Docker also reports that. */
export async function problemsOf(host: Host): Promise<Record<string, string>> {
  const status = await host.ask<Status>('/status').catch(() => undefined)
  if (status?.ready !== true) return { 'agent-starting': '' }
  const own = (status.problemDetails ?? []).filter(({ code }) => !code.startsWith('docker-'))
  return Object.fromEntries(own.map(({ code, message }) => [code, message]))
}

/** Waits for a problem, and returns its message. */
export async function waitForProblem(host: Host, code: string): Promise<string> {
  const found = await waitFor(
    code,
    () => problemsOf(host),
    (problems) => code in problems,
    slowMs,
  )
  return found[code] ?? ''
}
