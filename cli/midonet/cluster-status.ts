/** `midonet cluster status`. */
import type { Command } from 'commander'
import { type AgentOptions, agentCommand, printJson } from './agent-command.ts'
import { readCluster } from './cluster-client.ts'
import { formatCluster } from './cluster-view.ts'

/** Adds the command to `cluster`. */
export function addStatusCommand(cluster: Command): void {
  agentCommand('status', cluster)
    .description('Show the hosts and the voters; exit with status 1 if the cluster has a problem')
    .action(async (options: AgentOptions & { json?: boolean }) => {
      const status = await readCluster(options)
      if (options.json === true) printJson({ mode: status.mode, ...status.cluster })
      else console.log(formatCluster(status))
      const { hasQuorum = true, problems = [] } = status.cluster ?? {}
      if (!hasQuorum || problems.length > 0) process.exitCode = 1
    })
}
