/** Problems of the OpenStack integration. */
import { andMore, type Catalog, type Failure } from './catalog.ts'

/** The first affected Neutron object, and the number of further ones. */
interface Affected extends Failure {
  readonly object: string
  readonly more: number
}

/** The catalog of OpenStack problems. */
export const openStackProblems = {
  'openstack-host-failed': ({ reason }: Failure) =>
    `OpenStack physical networks or metadata are unavailable on this host: ${reason}`,
  'openstack-metadata-failed': (p: Failure & { readonly url: string }) =>
    `the last request to Nova's metadata service at ${p.url} failed: ${p.reason}; check that service, ` +
    'and set MIDONET_METADATA_CA if its certificate is from a private CA',
  'openstack-object-rejected': (p: Affected) =>
    `OpenStack object ${p.object} cannot be applied: ${p.reason}${andMore(p.more)}`,
  'openstack-object-incomplete': (p: Affected) =>
    `OpenStack object ${p.object}: ${p.reason}${andMore(p.more)}`,
  'physical-network-unbound': ({ network }: { network: string }) =>
    `physical network ${network} is not connected to any host; set ` +
    `MIDONET_PHYSICAL_NETWORKS=${network}:INTERFACE on a host, or check the link of that interface`,
} satisfies Catalog
