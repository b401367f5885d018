/** Problems of containers that have reached their share of a resource. docs/reference/limits.md lists the resources. */
import { andMore, type Catalog } from './catalog.ts'

const listedMax = 5

/** The bounds of prepared flows, each with what exceeds it and the remedy. */
const bounds = {
  ports: ['the rules name too many ports', 'join neighboring ports into ranges'],
  subnets: [
    'the rules treat too many subnets differently',
    'give the subnets the same ports, or list fewer',
  ],
  pairs: [
    'the router has too many containers to prepare every pair',
    'put the applications on separate routers',
  ],
  senders: [
    'too many containers of other hosts can reach this host',
    'put the applications on separate routers',
  ],
  flows: ['the flow table has no room', 'raise MIDONET_FLOW_LIMIT, or use fewer rules'],
  masks: ['the rules need too many flow masks', 'match on fewer kinds of header fields'],
} as const

/** A bound that can leave traffic without prepared flows. */
export type Bound = keyof typeof bounds

/** The kinds of a container's traffic that need the agent by design. */
const uses = {
  datapath:
    'the first packet of each new kind of traffic, because Open vSwitch has no prepared flows',
  names: 'DNS lookups, and the first connection to each resolved address',
  tls: 'new connections whose TLS server name is read',
  observe: 'traffic that observe mode reports, after 30 idle seconds',
  vips: 'new connections to load balancers',
  nat: 'the first external connection, because the router translates it',
  internal: 'new connections from the host, because the network is internal',
  server: 'replies from its ports behind a load balancer, except on established connections',
} as const

/** A reason for which some traffic of a container stops without the agent. */
export type Dependence = keyof typeof uses | Bound

/** Describes the traffic that needs the agent for a reason. */
export function describeDependence(reason: Dependence): string {
  return isBound(reason) ? `some new connections, because ${bounds[reason][0]}` : uses[reason]
}

function isBound(reason: Dependence): reason is Bound {
  return Object.hasOwn(bounds, reason)
}

interface Ports {
  /** The ids of the ports, which the status replaces with the names of their containers. */
  readonly ports: readonly string[]
}

function listOf({ ports }: Ports): string {
  return ports.slice(0, listedMax).join(', ') + andMore(Math.max(0, ports.length - listedMax))
}

/** The catalog of exceeded shares. */
export const shareProblems = {
  'flows-unprepared': (p: Ports & { bound: Bound }) =>
    `some connections of ${listOf(p)} would fail while the agent is stopped, because ` +
    bounds[p.bound].join('; '),
  'flow-limit': (p: Ports & { limit: number }) =>
    `the flow table has reached its ${p.limit} entries, so idle flows of ${listOf(p)} are evicted; find the ` +
    'scan with midonet flows and stop it, or raise MIDONET_FLOW_LIMIT',
  'mask-limit': (p: Ports) =>
    `${listOf(p)} cannot get more flow masks, so more packets need the agent; look for a scan with ` +
    'midonet flows --denied, or use fewer different prefix lengths in the rules and routes',
  'foreign-filter': (p: Ports) =>
    `another program's tc filter or eBPF program gets the packets of ${listOf(p)} first, so they can bypass all ` +
    'policies; find it with bpftool net and tc filter show, and make that program skip the interfaces mn*',
  'sensor-limit': (p: Ports) =>
    `midonet flows omits some connections of ${listOf(p)}, which went to too many different addresses and ports; ` +
    'find the scan with midonet flows and stop it',
  'proxy-limit': (p: Ports) =>
    `the proxy for IPv6 clients of ${listOf(p)} is full, so the client with the most connections loses some; ` +
    'give the network IPv6 with --ipv6, which needs no proxy for other machines',
  'dns-limit': (p: Ports) =>
    `the DNS proxy drops queries of ${listOf(p)}, which sent too many at once; stop the flood, or ` +
    'let the program reuse its connections',
} satisfies Catalog
