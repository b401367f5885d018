/** The status document and its full text form, which `midonet status --verbose` prints. */

import type { SessionStatus } from '../../gateway/bgp/speakers.ts'
import type { FastPathStatus } from '../../gateway/fast-path/controller.ts'
import type { VtepStatus } from '../../gateway/vtep/controllers.ts'
import type { ProblemDetail } from '../../text/problem/index.ts'
import type { Repair } from '../../text/repair.ts'
import type { EgressMode } from '../../topology/schema/docker.ts'
import type { DatapathStatus, ForwardingStatus } from '../worker/supervisor.ts'

export interface NetworkStatus {
  readonly id: string
  /** Docker's name for it; undefined while Docker does not answer. */
  readonly name: string | undefined
  /** The virtual bridge; that of several hosts' networks is one. */
  readonly bridge: string
  readonly subnets: readonly string[]
  readonly router: string | undefined
  readonly internal: boolean
  readonly gateway: 'virtual' | 'docker'
  /** The egress mode of each subnet that leaves through an uplink of this host. Earlier agents omit it. */
  readonly egress?: readonly { readonly subnet: string; readonly mode: EgressMode }[]
  readonly mtu: number
  readonly endpoints: number
  /** The id of the host whose Docker has it; undefined when it is all hosts'. */
  readonly host: string | undefined
}

export interface EndpointStatus {
  readonly id: string
  readonly network: string
  /** The host's name. */
  readonly host: string
  readonly container: string | undefined
  readonly address: string | undefined
  readonly mac: string
  readonly interface: string | undefined
  readonly published: readonly string[]
  readonly groups: readonly string[]
  /** The container's label that puts it into them, as it is given. */
  readonly groupsLabel: string | undefined
}

export interface Status {
  readonly version: string
  readonly host: { readonly id: string; readonly name: string }
  readonly pid: number
  readonly upS: number
  readonly versions: { readonly node: string; readonly kernel: string }
  /** Docker's calls can be served. */
  readonly ready: boolean
  /** The messages of `problemDetails`. */
  readonly problems: readonly string[]
  /** Each problem with its stable code. Agents of earlier versions omit this field. */
  readonly problemDetails?: readonly ProblemDetail[]
  readonly datapath: DatapathStatus
  readonly store: {
    readonly url: string
    readonly revision: number
    readonly objects: Readonly<Record<string, number>>
  }
  readonly networks: readonly NetworkStatus[]
  readonly endpoints: readonly EndpointStatus[]
  readonly uplinks: readonly {
    readonly router: string
    readonly interface: string
    readonly address: string
  }[]
  /** Where it is on, or has connections left. */
  readonly fastPath?: FastPathStatus | undefined
  /** Of BGP. */
  readonly sessions: readonly SessionStatus[]
  /** Hardware switches. Agents of earlier versions omit this field. */
  readonly vteps?: readonly VtepStatus[]
  readonly forwarding: ForwardingStatus | undefined
  readonly repairs: readonly Repair[]
  /** Completed periodic checks since the agent started. Agents of earlier versions omit it. */
  readonly passes?: { readonly reconciler: number; readonly gateway: number }
}

/** For people: problems first, then networks, endpoints, counters, the last repairs. */
export function formatStatus(status: Status): string {
  const { host, datapath, store, forwarding } = status
  const forwarder = forwarding?.forwarder
  return [
    `midonet ${status.version} on ${host.name} (${host.id}), pid ${status.pid}, up ${duration(status.upS)}`,
    `Node.js ${status.versions.node}, kernel ${status.versions.kernel}`,
    `datapath ${datapath.kind}: ${datapath.why}`,
    ...(datapath.features.length === 0 ? [] : [`  has ${datapath.features.join(', ')}`]),
    `store ${store.url}, revision ${store.revision}`,
    ...status.problems.map((problem) => `PROBLEM ${problem}`),
    '',
    ...table(
      ['NETWORK', 'SUBNET', 'ROUTER', 'MTU', 'EGRESS', 'ENDPOINTS'],
      networkRows(status.networks),
    ),
    '',
    ...table(
      ['PORT', 'CONTAINER', 'NETWORK', 'ADDRESS', 'MAC', 'INTERFACE', 'PUBLISHED', 'GROUPS'],
      status.endpoints.map((endpoint) => [
        short(endpoint.id),
        endpoint.container ?? '-',
        endpoint.network,
        endpoint.address ?? '-',
        endpoint.mac,
        endpoint.interface ?? '-',
        endpoint.published.join(' ') || '-',
        groupsText(endpoint),
      ]),
    ),
    '',
    ...table(
      ['UPLINK OF', 'INTERFACE', 'ADDRESS'],
      status.uplinks.map((uplink) => [uplink.router, uplink.interface, uplink.address]),
    ),
    ...formatConnections(status),
    ...formatSessions(status.sessions),
    ...formatVteps(status.vteps),
    ...formatFastPath(status),
    ...(forwarder?.tunnels ?? []).map(
      ({ interface: name, problem }) => `tunnel ${name}: ${problem ?? 'up'}`,
    ),
    ...(forwarder === undefined
      ? []
      : [
          '',
          ...Object.entries(forwarder)
            .filter(isFigure)
            .map(([name, value]) => `${words(name)}: ${figure(value)}`),
        ]),
    '',
    status.repairs.length === 0 ? 'no repairs' : 'recent repairs:',
    ...status.repairs.slice(-10).map(({ time, what }) => `  ${time} ${what}`),
  ].join('\n')
}

/** One for each network, whatever engines it is on, with all the names that these have for it. */
export function networkRows(networks: readonly NetworkStatus[]): readonly (readonly string[])[] {
  const rows = new Map<
    string,
    { names: Set<string>; cells: readonly string[]; endpoints: number }
  >()
  for (const network of networks) {
    const cells = [
      network.subnets.join(' '),
      network.router ?? '-',
      String(network.mtu),
      egressText(network),
    ]
    const key = [network.bridge, ...cells].join('\n')
    const row = rows.get(key) ?? { names: new Set(), cells, endpoints: 0 }
    row.names.add(network.name ?? short(network.id))
    rows.set(key, { ...row, endpoints: row.endpoints + network.endpoints })
  }
  return [...rows.values()].map(({ names, cells, endpoints }) => [
    [...names].join(', '),
    ...cells,
    String(endpoints),
  ])
}

function egressText({ internal, gateway, egress }: NetworkStatus): string {
  if (internal) return 'none'
  if (gateway === 'docker' || egress === undefined) return gateway
  return [...new Set(egress.map(({ mode }) => mode))].join(', ') || 'none'
}

/** A line; none where it is off. */
export function formatFastPath({ fastPath }: Status): readonly string[] {
  if (fastPath === undefined) return []
  const { devices, obstacle, connections } = fastPath
  const state =
    obstacle === undefined
      ? `active on ${devices.join(', ')}`
      : `disabled for new connections: ${obstacle}`
  return [`fast path (experimental) ${state} (${connections} open)`]
}

/** A table of BGP's sessions, after an empty line; nothing without any. */
export function formatSessions(sessions: readonly SessionStatus[]): readonly string[] {
  if (sessions.length === 0) return []
  return [
    '',
    ...table(
      ['BGP OF', 'AS', 'PEER', 'PEER AS', 'STATE', 'FOR', 'RECEIVED', 'ADVERTISED', 'BFD'],
      sessions.map((one) => [
        one.router,
        String(one.asn),
        one.peer,
        String(one.peerAsn),
        one.state,
        duration(one.forS),
        String(one.received),
        String(one.advertised),
        one.bfd ?? '-',
      ]),
    ),
  ]
}

/** A table of the ports that have connections in the datapath, after an empty line; nothing without any. */
function formatConnections({ forwarding, endpoints }: Status): readonly string[] {
  const names = new Map(endpoints.map(({ id, container }) => [id, container]))
  const rows = (forwarding?.forwarder?.portConnections ?? []).map(
    ({ port, open, limit, refused }) => [
      names.get(port) ?? short(port),
      ...[open, limit, refused].map(String),
    ],
  )
  return rows.length === 0
    ? []
    : ['', ...table(['CONNECTIONS OF', 'OPEN', 'LIMIT', 'REFUSED'], rows)]
}

/** A table of hardware switches, after an empty line; nothing without any. */
export function formatVteps(vteps: readonly VtepStatus[] = []): readonly string[] {
  if (vteps.length === 0) return []
  const rows = vteps.map((one) => [
    one.name,
    one.controller === undefined ? 'disconnected' : `connected to ${one.controller}`,
    String(one.bindings),
    `${one.localMacs} learned, ${one.remoteMacs} advertised`,
  ])
  return ['', ...table(['SWITCH', 'STATE', 'BINDINGS', 'MACS'], rows)]
}

function groupsText({ groups, groupsLabel }: EndpointStatus): string {
  if (groupsLabel !== undefined)
    return `${groups.join(',') || 'none'} (label ${groupsLabel}; egress unfiltered during start)`
  return groups.join(',') || '-'
}

function isFigure([, value]: [string, unknown]): boolean {
  return (
    typeof value === 'number' ||
    (typeof value === 'object' &&
      value !== null &&
      !Array.isArray(value) &&
      Object.keys(value).length > 0)
  )
}

function figure(value: unknown): string {
  if (typeof value !== 'object' || value === null) return String(value)
  return Object.entries(value)
    .map(([reason, count]) => `${reason} ${count}`)
    .join(', ')
}

/** `icmpSent` is `icmp sent`. */
function words(name: string): string {
  return name.replace(/[A-Z]/g, (letter) => ` ${letter.toLowerCase()}`)
}

/** Columns are as wide as their widest cell. */
export function table(head: readonly string[], rows: readonly (readonly string[])[]): string[] {
  const all = [head, ...rows]
  const widths = head.map((_, column) => Math.max(...all.map((row) => row[column]?.length ?? 0)))
  return all.map((row) =>
    row
      .map((cell, column) => cell.padEnd(widths[column] ?? 0))
      .join('  ')
      .trimEnd(),
  )
}

function short(id: string): string {
  return id.length > 12 && /^[0-9a-f]+$/.test(id) ? id.slice(0, 12) : id
}

/** In seconds, minutes or hours. */
export function duration(seconds: number): string {
  if (seconds < 120) return `${Math.floor(seconds)} s`
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`
  return `${Math.floor(seconds / 3600)} h`
}
