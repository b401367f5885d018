/** `midonet cluster status`, and the probe of the tunnels with which `join` ends. */
import { setTimeout as sleep } from 'node:timers/promises'
import type { Command } from 'commander'
import type { ClusterHostStatus, ClusterStatus } from '../../api/cluster.ts'
import { escapeControls } from '../../text/escape.ts'
import { errorMessage } from '../../values/error.ts'
import { type AgentOptions, agentCommand, printJson, withAgent } from './agent-command.ts'
import { formatCluster, tunnelWarning } from './cluster-view.ts'

/** A new tunnel may need a second handshake of WireGuard, which follows the first after 5 s. */
const limits = { tunnelMs: 12_000, pollMs: 250 } as const

/** Adds the command to `cluster`. */
export function addStatusCommand(cluster: Command): void {
  agentCommand('status', cluster)
    .description(
      'Show the hosts, voters and tunnels; exit with status 1 if the cluster has a problem',
    )
    .action(async (options: AgentOptions & { json?: boolean }) => {
      const status = await checkCluster(options)
      if (options.json === true) printJson({ mode: status.mode, ...status.cluster })
      else console.log(formatCluster(status))
      const { hasQuorum = true, problems = [] } = status.cluster ?? {}
      if (!hasQuorum || problems.length > 0) process.exitCode = 1
    })
}

/** Reads the state of the cluster after the agent has probed its tunnels. */
export function checkCluster(options: AgentOptions): Promise<ClusterStatus> {
  return withAgent(
    options,
    async (client) => (await client.call('GET', '/cluster?check=true')) as ClusterStatus,
  )
}

/** Probes the tunnels to the running hosts, and warns of those that fail. The host has joined, so it never rejects. */
export async function probeTunnels(): Promise<void> {
  const isDown = ({ tunnel }: ClusterHostStatus) => tunnel?.state !== 'up'
  for (const endMs = performance.now() + limits.tunnelMs; ; await sleep(limits.pollMs)) {
    let warning: string
    try {
      const { hosts = [] } = (await checkCluster({})).cluster ?? {}
      const peers = hosts.filter(({ tunnel, agent }) => tunnel !== undefined && agent !== 'down')
      if (peers.length === 0) return
      if (!peers.some(isDown)) return console.error('checked the tunnels to the other hosts')
      warning = tunnelWarning(peers.filter(isDown))
    } catch (error) {
      warning = `the tunnels could not be checked (${errorMessage(error)}); run: midonet cluster status`
    }
    if (performance.now() > endMs) return console.error(`warning: ${escapeControls(warning)}`)
  }
}
