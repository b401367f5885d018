/** The text of `midonet cluster status`. */

import type { ClusterHostStatus, ClusterStatus, MemberStatus } from '../../api/cluster.ts'
import { escapeControls, joinLines } from '../../text/escape.ts'
import { table } from '../../text/table.ts'

const namesShown = 10

/** Formats the status. */
export function formatCluster({ mode, cluster }: ClusterStatus): string {
  if (mode === 'external')
    return 'This host uses an etcd that MidoNet does not manage. midonet host list shows the hosts.'
  if (cluster === undefined)
    return 'This host is not in a cluster. Run midonet cluster init, or midonet cluster join TOKEN.'
  const { hosts, joining, unchecked = [], lastSnapshot } = cluster
  const rows = hosts.map((host) => [
    `${host.name}${host.isLocal ? ' (this host)' : ''}`,
    host.address ?? '-',
    host.isLeader ? 'leader' : host.role,
    host.agent,
    tunnelOf(host),
    etcdOf(host),
  ])
  return joinLines([
    summaryOf(cluster),
    '',
    ...table(
      ['HOST', 'ADDRESS', 'ROLE', 'AGENT', 'TUNNEL', 'ETCD'],
      [...rows, ...joining.map(({ name, address }) => [name, address, 'joining', '-', '-', '-'])],
    ),
    '',
    ...joining.map(
      ({ name, since }) =>
        `${name} began to join at ${since.slice(11, 16)} UTC. ` +
        'Unless it finishes, its certificate is revoked within an hour.',
    ),
    ...(unchecked.length === 0
      ? []
      : [`The tunnels between ${listOf(unchecked)} were not checked. Run this command there.`]),
    `The certificate of this host renews itself before it expires on ${cluster.certificateExpires.slice(0, 10)}.`,
    ...(lastSnapshot === undefined ? [] : [`The last snapshot is ${lastSnapshot.path}.`]),
    // Without a quorum, the problem has the advice.
    ...(cluster.hasQuorum ? adviceOf(cluster) : []),
    ...cluster.problems.map(({ message }) => `Problem: ${message}`),
  ])
}

/** Returns two sentences about the size and the state of a cluster. */
export function summaryOf(cluster: MemberStatus): string {
  const { id, hosts, voters, hasQuorum, encrypts, unencrypted } = cluster
  const count = (number: number, noun: string) => `${number} ${noun}${number === 1 ? '' : 's'}`
  const size = `${count(hosts.length, 'host')} and ${count(voters, 'voter')}`
  const traffic =
    unencrypted.length > 0
      ? `only partly encrypted, because encryption is not active on ${listOf(unencrypted)}`
      : `${encrypts ? '' : 'not '}encrypted`
  return `Cluster ${id} has ${size}${hasQuorum ? '' : ', but no quorum'}. Traffic between hosts is ${traffic}.`
}

/** Returns the warning of `join` for the hosts whose tunnels do not work. */
export function tunnelWarning(hosts: readonly ClusterHostStatus[]): string {
  const remedies = new Set(hosts.flatMap(({ tunnel }) => tunnel?.remedy ?? []))
  const remedy =
    remedies.size === 0 ? 'find the cause with' : `${[...remedies].join('; ')}. Then check with`
  return (
    `this host has joined, but no packet passes the tunnel to ${listOf(hosts.map(({ name }) => name))}, ` +
    `so containers cannot reach those hosts; ${remedy}: midonet cluster status`
  )
}

function listOf(names: readonly string[]): string {
  const more = names.length > namesShown ? ' and others' : ''
  return escapeControls(`${names.slice(0, namesShown).join(', ')}${more}`)
}

function tunnelOf({ tunnel, unreachable = [] }: ClusterHostStatus): string {
  if (tunnel === undefined) return '-'
  if (tunnel.state === 'up' && unreachable.length > 0)
    return `down to ${unreachable.length === 1 ? unreachable[0] : `${unreachable.length} hosts`}`
  return tunnel.state === 'up' && tunnel.isEncrypted ? 'encrypted' : tunnel.state
}

function etcdOf({ etcd, etcdVersion, etcdBytes = 0 }: ClusterHostStatus): string {
  if (etcd !== 'up' && etcd !== 'no-leader') return etcd ?? '-'
  return `${etcd === 'up' ? 'up' : 'no leader'}, ${etcdVersion}, ${Math.ceil(etcdBytes / 1e6)} MB`
}

function adviceOf({ hosts, mayStop, voters, votersWanted = 0 }: MemberStatus): readonly string[] {
  const missing =
    `The cluster is waiting for ${votersWanted} voters. ` +
    'A voter needs etcd, and the other hosts must reach its TCP ports 7379 to 7381.'
  return [
    ...(voters < votersWanted ? [missing] : []),
    mayStop
      ? 'The cluster keeps its quorum if this host stops.'
      : 'The cluster loses its quorum while this host is stopped.',
    ...(voters === 1 ? [lossOfOnlyVoter(hosts)] : []),
  ]
}

function lossOfOnlyVoter(hosts: readonly ClusterHostStatus[]): string {
  const [other, ...more] = hosts.filter(({ role }) => role !== 'voter')
  if (other === undefined)
    return 'No other host has a copy of the cluster. Keep the file of midonet cluster backup FILE on another machine.'
  const voter = hosts.find(({ role }) => role === 'voter')?.name
  return (
    `${voter} is the only voter, so no container can start while it is down. If it is lost, run ` +
    `midonet cluster recover on ${more.length === 0 ? other.name : 'another host'}, which has a copy.`
  )
}
