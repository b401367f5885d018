/** Problems of this host's membership in the cluster, and of the write-back after a restore. */
import type { Catalog, Failure } from './catalog.ts'

interface OtherHost {
  readonly host: string
  readonly id: string
  readonly address: string
}

/** Quotes a name for the topology CLI, if it needs that. */
function wordOf(name: string): string {
  return name.includes(' ') ? `"${name}"` : name
}

/** Returns the message for a change that a removed host attempts. */
export function hostRemoved(host: string, id: string, time: string): string {
  return (
    `host ${host} was removed from the cluster at ${time}, and its containers are disconnected; to add it again, run ` +
    `midonet cluster leave and midonet cluster join TOKEN on it, or with your own etcd ` +
    `midonet host admit ${id.slice(0, 8)} on another host, and then create its networks and containers again`
  )
}

/** The catalog of membership problems. */
export const hostProblems = {
  'host-removed': ({ host, id, time }: { host: string; id: string; time: string }) =>
    hostRemoved(host, id, time),
  'host-replaced': ({ host, id, address }: OtherHost) =>
    `host ${host} is down, and this host now has its address ${address}; to release the addresses and names of ` +
    `its containers, run: midonet host remove ${id}`,
  'underlay-address-taken': ({
    host,
    id,
    address,
    isSetting,
  }: OtherHost & { isSetting: boolean }) =>
    `the running host ${host} has the underlay address ${address}, so this host has no tunnels; change ` +
    `${isSetting ? 'MIDONET_UNDERLAY or ' : ''}the address, or run: midonet host remove --force ${id}`,
  'host-id-shared': () =>
    'another running machine has the id of this host, and the two overwrite each other in the store; switch off the ' +
    'one that is a copy, and prepare it as the manual describes for machine images',
  'store-writing-back': () =>
    'the store was restored, and this host is writing its containers back; forwarding continues',
  'store-awaits-hosts': ({ hosts }: { hosts: readonly string[] }) =>
    `the store was restored, and no address is allocated until ${hosts.slice(0, 10).join(', ')}` +
    `${hosts.length > 10 ? ' and others' : ''} have written their containers back, or a minute has passed; start ` +
    'their agents, or run midonet host remove NAME',
  'write-back-failed': ({ container, reason }: Failure & { container: string }) =>
    `container ${container} is disconnected, because it does not fit the restored store (${reason}); ` +
    'create the container again',
  'security-group-lost': ({ container, group }: { container: string; group: string }) =>
    `container ${container} is in the security group ${group}, which the restored store lacks, so that group ` +
    `allows nothing; create it with: midonet cli -e 'chain create name ${wordOf(group)}', and add its rules`,
} satisfies Catalog
