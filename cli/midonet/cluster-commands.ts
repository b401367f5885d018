/** The commands of `midonet cluster`. */

import { statSync } from 'node:fs'
import { pipeline } from 'node:stream/promises'
import type { Command } from 'commander'
import type { TokenStatus } from '../../api/cluster.ts'
import { writeSecretFile } from '../../files/file.ts'
import { joinLines } from '../../text/escape.ts'
import { table } from '../../text/table.ts'
import { errorMessage } from '../../values/error.ts'
import { printJson } from './agent-command.ts'
import { change, operate } from './cluster-client.ts'
import { addEncryptCommand } from './cluster-encrypt.ts'
import { addStatusCommand, probeTunnels } from './cluster-status.ts'
import { CommandError } from './error.ts'
import { readArgument } from './input.ts'

const unitsMs: Readonly<Record<string, number>> = { s: 1e3, m: 6e4, h: 36e5, d: 864e5 }
/** A token admits any number of voters, and often stays in the history of a shell. */
const defaultTtl = '1h'
const addressHelp = 'Use this address of the host, or its address in this subnet'

const advertiseHelp =
  'Let the other hosts reach this host at this address, which 1:1 NAT translates'

interface TokenOptions {
  readonly ttl: string
  readonly vote?: boolean
  readonly uses?: string
  readonly quiet?: boolean
}

interface Options {
  readonly advertise?: string
  readonly address?: string
  readonly force?: boolean
  readonly json?: boolean
}

/** Adds the commands to `program`. */
export function addClusterCommands(program: Command): void {
  const cluster = program
    .command('cluster')
    .description('Create, join and maintain a cluster of hosts')
  cluster
    .command('init')
    .description('Create a cluster on this host, and print the command that joins it')
    .option('--address <address>', `${addressHelp} (default: that of the default route)`)
    .option('--advertise <address>', advertiseHelp)
    .option('--no-encrypt', 'Do not encrypt the traffic between hosts')
    .action(async ({ address, advertise, encrypt }: Options & { encrypt: boolean }) => {
      await change({ operation: 'init', address, advertise, encrypts: encrypt })
      await printToken({ ttl: defaultTtl })
    })
  cluster
    .command('join')
    .description('Join a cluster, and bring the networks of this host along')
    .argument('<token>', 'Token from midonet cluster init or token, or - for standard input')
    .option('--address <address>', `${addressHelp} (default: the one that reaches the cluster)`)
    .option('--advertise <address>', advertiseHelp)
    .action(async (word: string, { address, advertise }: Options) => {
      const token = word === '-' ? await readArgument(word) : word
      await change({ operation: 'join', token, address, advertise })
      await probeTunnels()
    })
  addStatusCommand(cluster)
  addEncryptCommand(cluster)
  addTokenCommands(cluster)
  cluster
    .command('voters')
    .description('Set the number of voters for a cluster that has enough hosts')
    .argument('<count>', '3 (the default) or 5')
    .action(async (word: string) => {
      if (word !== '3' && word !== '5') throw new CommandError('specify 3 or 5 voters')
      await operate({ operation: 'voters', count: word === '5' ? 5 : 3 })
      console.log(`The cluster will have ${word} voters when it has ${word} hosts.`)
    })
  cluster
    .command('replace-voter')
    .description("Replace a voter's damaged or lost data with a copy from the other voters")
    .argument('<host>', 'Name or id of the voter')
    .action(async (host: string) => {
      await operate({ operation: 'replace-voter', host })
      console.log('The voter is replaced.')
    })
  cluster
    .command('leave')
    .description('Leave the cluster; the containers and networks of this host stay')
    .option('-f, --force', 'Leave even if the cluster is unreachable or loses its only voter')
    .action(({ force = false }: Options) => change({ operation: 'leave', force }))
  addAddressCommand(cluster)
  addRecoveryCommands(cluster)
}

function addAddressCommand(cluster: Command): void {
  cluster
    .command('address')
    .description('Set the address of this host, or look for other hosts at new addresses')
    .argument(
      '[address]',
      'Address of the host, or its subnet (default: the current one, or that of the default route)',
    )
    .option('--advertise <address>', advertiseHelp)
    .option(
      '--peer <address>',
      'Look for another host at this address; can be repeated',
      (value: string, all: string[] = []) => [...all, value],
    )
    .action(
      async (
        address: string | undefined,
        { advertise, peer = [] }: Options & { peer?: string[] },
      ) => {
        await change(
          { operation: 'address', address, advertise, peers: peer },
          { operation: 'reconnect' },
        )
      },
    )
}

function addTokenCommands(cluster: Command): void {
  const token = cluster.command('token').description('Create, list and revoke join tokens')
  token
    .command('create', { isDefault: true })
    .description('Print a command that joins this cluster (the default)')
    .option('--ttl <duration>', 'Let the token expire after this time, at most 365d', defaultTtl)
    .option('--uses <count>', 'Admit at most this many hosts')
    .option('--no-vote', "Admit hosts that never vote, and never get the authority's key")
    .option('-q, --quiet', 'Print only the token')
    .action(printToken)
  token
    .command('ls')
    .alias('list')
    .description('List the valid tokens, without their secrets')
    .option('--json', 'Print JSON')
    .action(async ({ json }: Options) => {
      const { tokens = [] } = await operate({ operation: 'tokens' })
      if (json === true) printJson(tokens)
      else console.log(formatTokens(tokens))
    })
  token
    .command('rm')
    .alias('revoke')
    .description('Revoke a token; the hosts that have joined with it stay')
    .argument('<id>', 'ID from midonet cluster token list, or the token')
    .action(async (id: string) => {
      const { tokens = [] } = await operate({ operation: 'revoke', id })
      console.log(`The token ${tokens[0]?.id} is revoked.`)
    })
}

function addRecoveryCommands(cluster: Command): void {
  cluster
    .command('backup')
    .description("Write the cluster's topology and keys to a file; run it on a voter")
    .argument(
      '<file>',
      'Output file (mode 0600, because it contains keys), or - for standard output',
    )
    .option('-f, --force', 'Replace the file if it exists')
    .action(backUpCluster)
  cluster
    .command('restore')
    .description('Return the whole cluster to a backup; containers keep running')
    .argument('<file>', 'File from midonet cluster backup, a snapshot, or - for standard input')
    .option('--address <address>', `${addressHelp}, if it is not a member yet`)
    .option('--advertise <address>', advertiseHelp)
    .option('-f, --force', 'Restore even though the cluster is working')
    .action(async (file: string, { address, advertise, force = false }: Options) => {
      const text = await (await import('./store.js')).readTopology(file)
      await change({ operation: 'restore', text, address, advertise, force })
    })
  cluster
    .command('recover')
    .description('Continue with the data of this host after the voters were lost')
    .action(() => change({ operation: 'recover' }))
  cluster
    .command('follow')
    .description('Follow the host that has recovered the cluster while this one was away')
    .action(() => change({ operation: 'follow' }))
  cluster
    .command('rotate')
    .description(
      'Replace the certificate authority, which locks out removed voters; run it on a voter',
    )
    .action(() => change({ operation: 'rotate' }))
}

/** Writes the backup of a managed cluster. */
export async function backUpCluster(
  file: string,
  { force }: Pick<Options, 'force'>,
): Promise<void> {
  if (
    force !== true &&
    file !== '-' &&
    statSync(file, { throwIfNoEntry: false })?.isFile() === true
  )
    throw new CommandError(
      `${file} already exists; choose another name, or replace it with --force`,
    )
  const { text = '' } = await operate({ operation: 'backup' })
  try {
    if (file === '-') return await pipeline([text], process.stdout, { end: false })
    writeSecretFile(file, text)
  } catch (error) {
    throw new CommandError(`cannot write ${file}: ${errorMessage(error).replace(/, \w+ '.*/, '')}`)
  }
  console.error(`wrote ${file}; keep it secret, because it contains the key of the cluster`)
}

function formatTokens(tokens: readonly TokenStatus[]): string {
  const rows = tokens.map(({ id, expires, mayVote, usesLeft, hosts }) => [
    id,
    expires,
    mayVote ? 'yes' : 'no',
    String(usesLeft ?? '-'),
    hosts.join(', ') || '-',
  ])
  return joinLines(table(['ID', 'EXPIRES', 'VOTE', 'USES LEFT', 'USED BY'], rows))
}

async function printToken({ ttl, vote, uses, quiet }: TokenOptions): Promise<void> {
  const [, count, unit = ''] = /^(\d+) *([smhd])$/i.exec(ttl.trim()) ?? []
  const ttlMs = Number(count) * (unitsMs[unit.toLowerCase()] ?? 0)
  if (!(ttlMs > 0 && ttlMs <= 365 * 864e5))
    throw new CommandError(`--ttl ${ttl} is invalid; use a time from 1s to 365d, such as 30m or 7d`)
  if (uses !== undefined && !/^[1-9]\d{0,5}$/.test(uses))
    throw new CommandError(`--uses ${uses} is invalid; specify a number of hosts, such as 1`)
  const limits = {
    ...(vote === false && { noVote: true }),
    ...(uses !== undefined && { uses: Number(uses) }),
  }
  const { text, tokens = [] } = await operate({ operation: 'token', ttlMs, ...limits })
  if (quiet === true) return console.log(text)
  const until = `${tokens[0]?.expires.slice(0, 16).replace('T', ' ')} UTC`
  console.log(`Run this command on each host that joins. It is valid until ${until}.\n`)
  console.log(`  midonet cluster join ${text}`)
}
