/** Problems of the DNS proxy. */
import type { Catalog, Failure } from './catalog.ts'

/** The catalog of DNS proxy problems. */
export const dnsProblems = {
  'dns-proxy-failed': ({ reason }: Failure) =>
    `the DNS proxy cannot run, so containers that use it resolve no external names: ${reason}`,
  'dns-upstream-missing': ({ file }: { file: string }) =>
    `${file} names no DNS server, so containers that use the DNS proxy resolve no external names; ` +
    'add a nameserver line',
  'dns-address-limit': ({ container, limit }: { container: string; limit: number }) =>
    `container ${container} has open connections to ${limit} resolved addresses, so its lookups of further ` +
    'addresses fail; allow subnets or internet in its egress list instead of names',
  'dns-addresses-unsaved': ({ reason }: Failure) =>
    `the DNS proxy cannot save resolved addresses, so a restart of the agent would cut their connections: ${reason}; ` +
    'free space in the run directory',
} satisfies Catalog
