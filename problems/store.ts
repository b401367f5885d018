/** Problems of the topology store. */
import type { Catalog, Failure } from './catalog.ts'

interface Expiry {
  readonly file: string
  readonly time: string
}

const renew = 'replace the file, which the agent then reads without a restart'

/** The catalog of store problems. */
export const storeProblems = {
  'store-unavailable': ({ reason }: Failure) => reason,
  'store-unreachable': ({ reason }: Failure) =>
    `the store is unreachable (${reason}); forwarding continues, but changes are not possible`,
  'store-certificate-expiring': ({ file, time }: Expiry) =>
    `the certificate ${file} for the store expires at ${time}; ${renew}`,
  'store-certificate-expired': ({ file, time }: Expiry) =>
    `the certificate ${file} for the store expired at ${time}, so new connections fail; ${renew}`,
  'store-certificate-unusable': ({ reason }: Failure) =>
    `the previous certificates for the store stay in use, because ${reason}`,
  'store-write-failed': ({ reason }: Failure) =>
    `the store cannot be written (${reason}); free up space on its disk, or make it writable. Forwarding ` +
    'continues, and changes are accepted again as soon as writes succeed',
  'store-lease-failed': ({ reason }: Failure) =>
    `this host cannot renew its lease in etcd (${reason}), so the other hosts consider it down; ` +
    'check the health of etcd and the network to it',
  'store-objects-ignored': (p: { count: number; example: string; closed: number }) =>
    `this version cannot read ${p.count} of the objects in etcd (${p.example}), ` +
    (p.closed === 0
      ? 'and ignores their latest values; '
      : `so it has closed the ports, bridges and routers that depend on them (${p.closed}); `) +
    'upgrade this host, or correct or delete those keys with etcdctl',
  'agent-unsupported': ({ hosts, version }: { hosts: readonly string[]; version: string }) =>
    `the agent on ${hosts.slice(0, 10).join(', ')} is older than ${version} and cannot run beside this ` +
    `version; upgrade all hosts to ${version} first, or stop all older agents`,
  'etcd-quota-exceeded': ({ endpoint, reason }: Failure & { endpoint: string }) =>
    `etcd at ${endpoint} has reached its quota and rejects changes (${reason}); with your own etcd, free up ` +
    'space with etcdctl compact REVISION, etcdctl defrag and etcdctl alarm disarm, or raise --quota-backend-bytes. ' +
    'etcdctl endpoint status -w fields shows the revision. The agents of a managed ' +
    'cluster free the space by themselves while all voters run. Forwarding continues',
  'replica-write-failed': ({ reason }: Failure) =>
    `the replica on disk cannot be written (${reason}); check the disk's space and speed. The agent continues from ` +
    'memory, but cannot restart without etcd',
} satisfies Catalog
