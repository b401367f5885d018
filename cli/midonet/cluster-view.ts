/** The text of `midonet cluster status`. */

import type { ClusterHostStatus, ClusterStatus, MemberStatus } from '../../api/cluster.ts'
import { joinLines } from '../../text/escape.ts'
import { table } from '../../text/table.ts'

/** Formats the status. */
export function formatCluster({ mode, cluster }: ClusterStatus): string {
  if (mode === 'external')
    return 'This host uses an etcd that MidoNet does not manage. midonet host list shows the hosts.'
  if (cluster === undefined)
    return 'This host is not in a cluster. Run midonet cluster init, or midonet cluster join TOKEN.'
  const { hosts, lastSnapshot } = cluster
  const rows = hosts.map((one) => [
    `${one.name}${one.isLocal ? ' (this host)' : ''}`,
    one.address ?? '-',
    one.isLeader ? 'leader' : one.role,
    one.agent,
    etcdOf(one),
  ])
  return joinLines([
    summaryOf(cluster),
    '',
    ...table(['HOST', 'ADDRESS', 'ROLE', 'AGENT', 'ETCD'], rows),
    '',
    `The certificate of this host renews itself before it expires on ${cluster.certificateExpires.slice(0, 10)}.`,
    ...(lastSnapshot === undefined ? [] : [`The last snapshot is ${lastSnapshot.path}.`]),
    ...adviceOf(cluster),
    ...cluster.problems.map(({ message }) => `Problem: ${message}`),
  ])
}

/** Returns one sentence about the size and the state of a cluster. */
export function summaryOf({ id, hosts, voters, hasQuorum, encrypts }: MemberStatus): string {
  const count = (number: number, noun: string) => `${number} ${noun}${number === 1 ? '' : 's'}`
  const size = `${count(hosts.length, 'host')} and ${count(voters, 'voter')}`
  const traffic = `Traffic between hosts is ${encrypts ? '' : 'not '}encrypted.`
  return `Cluster ${id} has ${size}${hasQuorum ? '' : ', but no quorum'}. ${traffic}`
}

function etcdOf({ etcd, etcdVersion, etcdBytes = 0 }: ClusterHostStatus): string {
  if (etcd === undefined || etcd === 'down') return etcd ?? '-'
  return `${etcd === 'up' ? 'up' : 'no leader'}, ${etcdVersion}, ${Math.ceil(etcdBytes / 1e6)} MB`
}

function adviceOf({
  hasQuorum,
  mayStop,
  voters,
  votersWanted = 0,
}: MemberStatus): readonly string[] {
  if (!hasQuorum)
    return [
      'Running containers keep their connectivity, but none can start. Start the voters that are down.',
      'If they are lost, run midonet cluster recover on one surviving voter.',
    ]
  const missing =
    `The cluster is waiting for ${votersWanted} voters. ` +
    'A voter needs etcd, and the other hosts must reach its TCP ports 7379 to 7381.'
  return [
    ...(voters < votersWanted ? [missing] : []),
    mayStop
      ? 'The cluster keeps its quorum if this host stops.'
      : 'The cluster loses its quorum while this host is stopped.',
  ]
}
