/** Problems that a member of a managed cluster finds by looking at the other hosts. */
import type { Catalog } from './catalog.ts'

interface OtherHost {
  readonly host: string
}

/** The voters of a cluster without a quorum. */
interface LostQuorum {
  readonly voters: number
  /** The names of the other voters whose etcd does not respond. */
  readonly down: readonly string[]
  readonly isOwnDown: boolean
  /** The path of this host's last snapshot. */
  readonly snapshot: string | undefined
}

const ports = 'TCP ports 7379 to 7381'
const ownEtcd = 'see cluster/etcd.log in the state directory'

function remedyOf({ voters, down, isOwnDown, snapshot }: LostQuorum): string {
  if (isOwnDown && voters === 1)
    return (
      `the etcd of this host, which is the only voter, does not respond; ${ownEtcd}. If its data is ` +
      `damaged, run: midonet cluster restore ${snapshot ?? 'FILE'}`
    )
  const who = voters === 1 ? `its only voter ${down.join()}` : `the voters ${down.join(', ')}`
  const cause =
    down.length === 0
      ? `the voters have no leader; check that they reach each other's ${ports}`
      : `this host cannot reach ${who}; start the hosts that are down, and allow their ${ports}`
  return (
    `${cause}. If the other hosts have new addresses, run midonet cluster address --peer ADDRESS with one ` +
    '--peer for each. If they will not return, run: midonet cluster recover'
  )
}

/** The catalog of these problems. */
export const verdictProblems = {
  'cluster-no-quorum': (lost: LostQuorum) =>
    `the cluster has no quorum, so running containers keep their connectivity, but none can start: ${remedyOf(lost)}`,
  'cluster-own-etcd-down': () =>
    `the etcd of this host does not take part in the cluster; ${ownEtcd}, and allow the ${ports} between the voters`,
  'cluster-voter-unreachable': ({ host }: OtherHost) =>
    `the etcd of the voter ${host} does not serve this host, although its agent was running seconds ago; ` +
    `run midonet status there, and allow its ${ports}`,
  'cluster-agent-down': ({ host }: OtherHost) =>
    `the agent of host ${host} is down; start it, or run midonet host remove ${host} if it will not return`,
  'cluster-tunnel-down': ({ hosts, remedy }: { hosts: readonly string[]; remedy: string }) =>
    `no packet passes between the hosts ${hosts.join(' and ')}, so their containers cannot reach each other; ${remedy}`,
  'cluster-no-tunnel': ({ host }: OtherHost) =>
    `host ${host} shares no tunnel zone with this host, so their containers cannot reach each other; ` +
    'run midonet status there, and compare the zones in midonet host list',
} satisfies Catalog
