/** Problems of packet forwarding: tunnels, bandwidth limits, and exhausted ports or connection tables. */
import type { Catalog, Failure } from './catalog.ts'

/** The connections that were recently dropped for lack of a resource. */
interface Dropped {
  readonly count: number
  /** The address and port of the last one. */
  readonly destination: string
}

/** This host's share of the SNAT ports of a zone. */
interface PortShare extends Dropped {
  readonly zone: string
  readonly held: number
}

/** The names of some hosts, and the number of further hosts that are not listed. */
interface HostList {
  readonly hosts: readonly string[]
  readonly more: number
}

/** A port that has reached its connection limit. */
interface FullPort {
  readonly port: string
  readonly refused: number
}

/** A port that has reached a limit of the check of server names. */
interface TlsLimit {
  readonly port: string
  readonly count: number
}

const reuseConnections = 'have clients reuse their connections'
interface FullPorts {
  readonly limit: number
  readonly ports: readonly FullPort[]
  readonly isTableShort?: boolean
}

const growTable = 'check midonet dpctl dump-conntrack, or raise MIDONET_CONNECTION_LIMIT'
const growPool = `add ports or addresses to the snat rule, or ${reuseConnections}`

/** The messages of the forwarder's problems. */
export const forwardingProblems = {
  'tunnel-interface-failed': (
    p: Failure & { name: string; isPortTaken?: boolean; remedy?: string },
  ) => `tunnel interface ${p.name} is not available: ${p.reason}${p.remedy ? `; ${p.remedy}` : ''}`,
  'meter-failed': ({ reason }: Failure) => `bandwidth limits are not enforced: ${reason}`,
  'flow-state-full': (dropped: Dropped) =>
    `${droppedText(dropped)}: the flow state table is full; find the source with midonet dpctl dump-conntrack`,
  'connections-lost': ({ count }: { count: number }) =>
    `the flow state table was full, and could not take over ${count} open connections; ` +
    'find the source with midonet dpctl dump-conntrack',
  'nat-ports-exhausted': (dropped: Dropped) =>
    `${droppedText(dropped)}: all ports of the SNAT address are in use; ${growPool}`,
  'nat-ports-delayed': (share: PortShare) =>
    `${shareText(share)}, and its request for more has timed out; check its connection to the store`,
  'nat-ports-reserved': (share: PortShare & HostList) =>
    `${shareText(share)}, and fixed ranges are reserved for ${hostsText(share)}; start the agent there`,
  'nat-ports-held-elsewhere': (share: PortShare & HostList) =>
    `${shareText(share)}, and the rest is allocated to ${hostsText(share)}; ${growPool}`,
  'connection-table-full': () =>
    `the connection table is nearly full, so new connections from outside were refused; ${growTable}`,
  'port-connection-limit': ({ limit, ports, isTableShort }: FullPorts) => {
    const list = ports.map(({ port, refused }) => `${port} (${refused} refused)`).join(', ')
    if (isTableShort)
      return `the connection table is nearly full, so the busiest ports got no new connections: ${list}; ${growTable}`
    const remedy = 'check midonet dpctl dump-conntrack, or raise MIDONET_PORT_CONNECTION_LIMIT'
    return `ports have reached the limit of ${limit} tracked connections: ${list}; ${remedy}`
  },
  'tls-limit': ({ port, count }: TlsLimit) =>
    `${count} packets from ${port} were dropped: it has too many TLS connections whose server has not acknowledged ` +
    `the ClientHello; check that its servers respond, and ${reuseConnections}`,
  'datapath-nat-ports-exhausted': ({ count }: { count: number }) => {
    const cause = 'all ports of the SNAT address are in use for one server'
    const remedy = `check midonet dpctl dump-conntrack, and ${reuseConnections}`
    return `new connections are dropped (${count} so far): ${cause}; ${remedy}`
  },
  'upcalls-lost': ({ count, ports }: { count: number; ports: readonly string[] }) => {
    const source = ports.length === 0 ? '' : ` from ${ports.join(', ')}`
    const remedy =
      'find the scan or flood with midonet flows and stop it, or give the agent more CPU time'
    const cause = 'new flows arrived faster than the agent could install them'
    return `${count} packets${source} were dropped: ${cause}; ${remedy}`
  },
} satisfies Catalog

function droppedText({ count, destination }: Dropped): string {
  return `new connections are dropped (${count} recently, the last one to ${destination})`
}

function shareText(share: PortShare): string {
  return `${droppedText(share)}: this host has ${share.held} of the shared SNAT ports of ${share.zone}`
}

function hostsText({ hosts, more }: HostList): string {
  const list = `${hosts.join(', ')}${more > 0 ? ` and ${more} more` : ''}`
  return `${hosts.length === 1 ? 'host' : 'hosts'} ${list}`
}
