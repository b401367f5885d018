/** The command line of etcd. */
import { basename } from 'node:path'
import type { ClusterFiles } from '../membership.ts'
import { endpointOf, peerUrlOf, ports, type RosterMember } from '../roster.ts'

const limits = {
  quotaBytes: 8 * 2 ** 30,
  /** The interval at which the leader compares the data of the members. */
  corruptionCheckMs: 300_000,
} as const

/** The paths by which etcd reaches the folders that it inherits (account.ts), in the order of their descriptors. */
export const inherited = {
  data: '/proc/self/fd/3',
  tls: '/proc/self/fd/4',
  program: '/proc/self/fd/5',
} as const

/** The parameters of a member. */
export interface EtcdPlan {
  readonly hostId: string
  readonly data: string
  /** The address at which the other hosts reach the member, and the one on which it listens. */
  readonly address: string
  readonly listen: string
  readonly members: readonly (Pick<RosterMember, 'host' | 'address'> & Partial<RosterMember>)[]
  /** Without this, a member that has lost its data never starts an empty cluster. */
  readonly bootstrap?: { readonly generation: number; readonly keepsData: boolean }
  readonly corruptionCheckMs?: number | undefined
}

/** Returns the arguments whose change requires a restart. */
export function addressArguments({ address, listen }: EtcdPlan): readonly string[] {
  const clientUrl = (at: string) => `https://${endpointOf(at, ports.store)}`
  return [
    `--listen-peer-urls=${peerUrlOf(listen)}`,
    `--listen-client-urls=${clientUrl(listen)}`,
    `--initial-advertise-peer-urls=${peerUrlOf(address)}`,
    `--advertise-client-urls=${clientUrl(address)}`,
  ]
}

/** Returns all arguments for a minor version of etcd. */
export function argumentsOf(plan: EtcdPlan, files: ClusterFiles, minor: number): string[] {
  const { hostId, data, address, members, bootstrap } = plan
  const copyOf = (path: string) => `${inherited.tls}/${basename(path)}`
  const urlOf = (member: EtcdPlan['members'][number]) =>
    `${member.host}=${peerUrlOf(member.host === hostId ? address : member.address)}`
  const checkMs = plan.corruptionCheckMs ?? limits.corruptionCheckMs
  return [
    // etcd uses the second value, and agents find the process by the first, including its final slash.
    `--data-dir=${data}/`,
    `--data-dir=${inherited.data}`,
    ...addressArguments(plan),
    `--name=${hostId}`,
    `--initial-cluster=${members.map(urlOf).join()}`,
    `--initial-cluster-state=${bootstrap === undefined ? 'existing' : 'new'}`,
    ...(bootstrap === undefined
      ? []
      : [
          `--initial-cluster-token=midonet-${bootstrap.generation}`,
          // This process never has a peer, and would wait for up to a second before it elects itself.
          '--heartbeat-interval=10',
          '--election-timeout=50',
        ]),
    ...(bootstrap?.keepsData === true ? ['--force-new-cluster'] : []),
    ...['', 'peer-'].flatMap((side) => [
      `--${side}cert-file=${copyOf(files.certificate)}`,
      `--${side}key-file=${copyOf(files.key)}`,
      `--${side}trusted-ca-file=${copyOf(files.ca)}`,
      `--${side}client-cert-auth`,
      `--${side || 'client-'}crl-file=${copyOf(files.revoked)}`,
    ]),
    // A copy of a member's data must not be compared with its former peers.
    ...(bootstrap === undefined ? corruptionChecks(minor, checkMs) : []),
    // Without it, which is the default of release 3.4, a member that returns from a partition deposes the leader.
    '--pre-vote=true',
    '--auto-compaction-retention=5m',
    `--quota-backend-bytes=${limits.quotaBytes}`,
    // The default keeps 100,000 entries of the log in memory.
    // --force-new-cluster of older releases discards the last entries of a killed member's log, although its database
    // has them. After a snapshot, new members copy the database instead of replaying that log, and so cannot diverge.
    `--snapshot-count=${bootstrap?.keepsData === true ? 1 : 10_000}`,
    '--enable-grpc-gateway=false',
    '--logger=zap',
    '--log-level=warn',
  ]
}

/** Release 3.6 has renamed the options, and 3.7 rejects the old names. */
function corruptionChecks(minor: number, everyMs: number): readonly string[] {
  return minor < 6
    ? ['--experimental-initial-corrupt-check', `--experimental-corrupt-check-time=${everyMs}ms`]
    : ['--feature-gates=InitialCorruptCheck=true', `--corrupt-check-time=${everyMs}ms`]
}
