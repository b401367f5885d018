/** Problems of a cluster that MidoNet manages. */
import type { Catalog, Failure } from './catalog.ts'

interface Move {
  /** The address in the cluster, and the most likely one of the machine. */
  readonly address: string
  readonly current: string
}

/** The catalog of cluster problems. */
export const clusterProblems = {
  'cluster-etcd-failed': ({ reason }: Failure) =>
    `the etcd of this host does not run (${reason}); the agent keeps trying to start it`,
  'cluster-service-failed': ({ reason }: Failure) =>
    `this host cannot serve the other hosts of its cluster (${reason}); check that it has its address ` +
    'and that no other program uses the port',
  'cluster-renewal-failed': ({ reason }: Failure) =>
    `this host cannot get its certificates from a voter (${reason}); check the voters with midonet cluster status`,
  'cluster-snapshot-failed': ({ reason }: Failure) =>
    `the hourly snapshot of the cluster has failed (${reason}); check the free space of the state directory`,
  'cluster-voter-down': ({ host }: { host: string }) =>
    `the voter ${host} is down; start it, or run midonet host remove ${host} if it will not return. ` +
    'A spare host takes its vote after 10 minutes',
  'cluster-record-invalid': ({ record }: { record: string }) =>
    `the cluster's record ${record} is not valid in this version, so this host leaves it alone; upgrade all hosts ` +
    'to the same version',
  'cluster-copy': ({ address, current }: Move) =>
    `this machine is a copy of the cluster's host at ${address}, so it stays out of the cluster. To make it a new ` +
    `host, run midonet cluster leave. If it replaces that machine, run midonet cluster address ${current}`,
  'cluster-address-lost': ({ address, current }: Move) =>
    `this host does not have its address in the cluster, ${address}; restore that address, or run ` +
    `midonet cluster address ${current}`,
  'cluster-superseded': ({ host }: { host: string }) =>
    `host ${host} has recovered the cluster without this one, so there are two; to follow it, run ` +
    `midonet cluster follow. To keep this one, run midonet host remove ${host}`,
  'cluster-revoked': () =>
    'this host was removed from its cluster, so its containers are disconnected; remove those that run elsewhere ' +
    'now, run midonet cluster leave, and then join again if you need to',
} satisfies Catalog
