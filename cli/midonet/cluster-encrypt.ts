/** `midonet cluster encrypt on`. The agents do the work (cluster/encryption/rollout.ts), and it watches them. */
import { setTimeout as sleep } from 'node:timers/promises'
import { Argument, type Command } from 'commander'
import type { ClusterHostStatus, EncryptionStart, MemberStatus } from '../../api/cluster.ts'
import { escapeControls } from '../../text/escape.ts'
import { CliError } from '../error.ts'
import { withAgent } from './agent-command.ts'
import { checkCluster } from './cluster-status.ts'
import { summaryOf } from './cluster-view.ts'
import { CommandError } from './error.ts'

const limits = { totalMs: 300_000, pollMs: 1_000, names: 10 } as const

/** The problems that do not end without the operator. */
const obstacles: ReadonlySet<string> = new Set([
  'encryption-failed',
  'encryption-unsupported',
  'encryption-no-handshake',
])

const continues = 'The hosts continue by themselves, and this command can be repeated'

/** Adds the command to `cluster`. */
export function addEncryptCommand(cluster: Command): void {
  cluster
    .command('encrypt')
    .description('Encrypt the traffic between all hosts; containers keep their connections')
    .addArgument(new Argument('<state>', 'The wanted state').choices(['on']))
    .action(async () => {
      const { warnings } = (await withAgent({}, (client) =>
        client.call('POST', '/cluster/encrypt', {}),
      )) as EncryptionStart
      for (const warning of warnings) progress(`warning: ${warning}`)
      progress('checked the hosts; their agents restart up to twice, and containers keep running')
      console.log(escapeControls(summaryOf(await untilEncrypted())))
    })
}

async function untilEncrypted(): Promise<MemberStatus> {
  let shown = ''
  // A host whose lease ends during a slow restart is still waited for.
  const running = new Set<string>()
  for (const endMs = performance.now() + limits.totalMs; ; await sleep(limits.pollMs)) {
    const cluster = await readUnlessRestarting()
    if (cluster !== undefined) {
      for (const { id, agent } of cluster.hosts) if (agent === 'alive') running.add(id)
      const step = stepOf(cluster.hosts.filter(({ id }) => running.has(id)))
      if (step === undefined) return cluster
      const obstacle = cluster.problems.find(({ code }) => obstacles.has(code))
      if (obstacle !== undefined) throw new CommandError(`${obstacle.message}. ${continues}`)
      if (step !== shown) progress(step)
      shown = step
    }
    if (performance.now() > endMs)
      throw new CommandError(
        `still ${shown || 'waiting for this host'}; run midonet status there. ${continues}`,
      )
  }
}

async function readUnlessRestarting(): Promise<MemberStatus | undefined> {
  try {
    const { cluster, isChanging } = await checkCluster({})
    const isCurrent = cluster?.hosts.some(({ isLocal, agent }) => isLocal && agent === 'alive')
    return isCurrent === true && !isChanging ? cluster : undefined
  } catch (error) {
    if (error instanceof CliError) return undefined
    throw error
  }
}

/** Returns the outstanding step with the hosts that have not taken it, or undefined after the last. */
export function stepOf(hosts: readonly ClusterHostStatus[]): string | undefined {
  const steps: readonly (readonly [string, (host: ClusterHostStatus) => boolean])[] = [
    ['a key from', ({ encryption }) => encryption === 'off'],
    ['an encrypted tunnel to', ({ tunnel }) => tunnel?.isEncrypted === false],
    ['the end of unencrypted traffic on', ({ encryption }) => encryption !== 'on'],
    ['a reply through the tunnel from', ({ tunnel }) => (tunnel?.state ?? 'up') !== 'up'],
  ]
  for (const [what, isBehind] of steps) {
    const names = hosts.filter(isBehind).map(({ name }) => name)
    const more = names.length > limits.names ? ' and others' : ''
    if (names.length > 0)
      return `waiting for ${what} ${names.slice(0, limits.names).join(', ')}${more}`
  }
  return undefined
}

function progress(line: string): void {
  console.error(escapeControls(line))
}
