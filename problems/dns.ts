/** Problems of the DNS proxy. */
import type { Catalog, Failure } from './catalog.ts'

/** The catalog of DNS proxy problems. */
export const dnsProblems = {
  'dns-proxy-failed': ({ reason }: Failure) =>
    `the DNS proxy cannot run, so containers that use it resolve no external names: ${reason}`,
  'dns-forwarder-failed': ({ reason }: Failure) =>
    "the DNS forwarder does not work, so containers on Docker's bridges and on the host's network resolve no " +
    `external names: ${reason}`,
  'dns-forwarder-off': ({ server }: { server: string }) =>
    `dockerd gives containers the DNS server ${server}, but the DNS forwarder is off, ` +
    "so containers on Docker's bridges and on the host's network resolve no external names; " +
    'set MIDONET_DNS_FORWARDER=on, or remove the address from the settings of dockerd',
  'dns-forwarder-unreachable': (p: { container: string; network: string; server: string }) =>
    `container ${p.container} cannot reach its DNS server ${p.server} from network ${p.network}, which has no IPv4 ` +
    'route through this host; create it again with --dns and a server that it can reach',
  'dns-forwarder-waiting': ({ container }: { container: string }) =>
    `the DNS forwarder does not answer builds and new containers until Docker lists container ${container}, which ` +
    'has an egress list and may be one of them; check that `docker ps` works',
  'dns-upstream-unknown': ({ file }: { file: string }) =>
    `the agent cannot find the process of dockerd, so it uses the DNS servers in ${file} even if dockerd has others; ` +
    'set MIDONET_DNS_SERVERS, or start dockerd with its default pid file',
  'dns-upstream-missing': ({ file }: { file: string }) =>
    `${file} names no DNS server, so containers that use the DNS proxy or forwarder resolve no external names; ` +
    'add a nameserver line, or set MIDONET_DNS_SERVERS',
  'dns-upstream-silent': ({ servers, origin }: { servers: string; origin: string }) =>
    `no DNS server of ${origin} responds (${servers}), so the DNS proxy cannot resolve external names with them; ` +
    `check that ${origin.startsWith('container ') ? 'the container' : 'the host'} reaches them, or name others`,
  'dns-query-unsent': ({ reason }: Failure) =>
    `lookups have failed, because the agent cannot send their queries: ${reason}; raise its limit of open files, ` +
    'or free memory on the host',
  'dns-proxy-unreachable': ({ container, server }: { container: string; server: string }) =>
    `container ${container} has no IPv4 address, so it cannot reach the DNS proxy's IPv4 address; ` +
    `create it again with --dns ${server}`,
  'dns-queries-leak': ({
    container,
    server,
    isMember,
  }: {
    container: string
    server: string
    isMember?: boolean
  }) =>
    isMember
      ? `container ${container} has started before its security groups restricted egress, so Docker may send ` +
        `its queries from the host; create it again with --dns ${server}`
      : `container ${container} can look up any name despite its egress list, because this version of Docker lets ` +
        `queries leave an internal network (CVE-2024-29018); create it again with --dns ${server}, or upgrade Docker`,
  'dns-address-limit': ({ container, limit }: { container: string; limit: number }) =>
    `container ${container} has ${limit} resolved addresses and too many of them in use, so its lookups of further ` +
    'addresses fail; allow subnets or internet in its egress list instead of names',
  'dns-target-limit': ({ container, limit }: { container: string; limit: number }) =>
    `container ${container} has received more than ${limit} CNAME targets, so a program that asks for an early one ` +
    'by itself may be denied; add their domain to its egress list',
  'dns-lookup-timeout': ({ container }: { container: string }) =>
    `a lookup of container ${container} failed, because its addresses were not allowed in time; look for a flood ` +
    'with midonet flows, or give the agent more CPU time',
  'dns-addresses-unsaved': ({ reason }: Failure) =>
    `the DNS proxy cannot save resolved addresses, so a restart of the agent would cut their connections: ${reason}; ` +
    'free space in the run directory',
  'name-on-two-hosts': (p: {
    name: string
    container: string
    returned: string
    current: string
  }) =>
    `the name ${p.name} moved to host ${p.current} while ${p.returned} was down, and now exists on both. Clients ` +
    `get the container on ${p.current} first; stop that one to move back, or else run on ${p.returned}: ` +
    `docker rm --force ${p.container}`,
} satisfies Catalog
