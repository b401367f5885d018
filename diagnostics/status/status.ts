/** The status document and its full text form, which `midonet status --verbose` prints. */

import type { SessionStatus } from '../../bgp/speakers.ts'
import { type EncryptionStatus, summarizeEncryption } from '../../cluster/encryption/status.ts'
import type { ClusterSummary } from '../../cluster/monitor.ts'
import type { DatapathStatus, ForwardingStatus } from '../../core/worker/supervisor.ts'
import type { DnsForwarderStatus } from '../../policy/dns/forwarder/feature.ts'
import { type FlowStateCause, flowStateText } from '../../problems/balancer.ts'
import type { ProblemDetail } from '../../problems/index.ts'
import type { Repair } from '../../problems/repair.ts'
import { duration } from '../../text/duration.ts'
import { joinLines } from '../../text/escape.ts'
import { table } from '../../text/table.ts'
import { withPort } from '../../topology/cidr.ts'
import { type IdleMember, idleMembersText } from '../../topology/member-view.ts'
import type { EgressMode } from '../../topology/schema/docker.ts'
import type { VtepStatus } from '../../vtep/controllers.ts'

/** A network's entry in the status. */
export interface NetworkStatus {
  readonly id: string
  /** The Docker name of the network, or undefined while Docker does not respond. */
  readonly name: string | undefined
  /** The id of the virtual bridge. Networks of several hosts may share a bridge. */
  readonly bridge: string
  readonly subnets: readonly string[]
  readonly router: string | undefined
  readonly internal: boolean
  readonly gateway: 'virtual' | 'docker'
  /** The egress mode of each subnet that leaves through an uplink of this host. */
  readonly egress: readonly { readonly subnet: string; readonly mode: EgressMode }[]
  readonly mtu: number
  readonly endpoints: number
  /** The id of the host that owns the network, or undefined for a cluster-wide network. */
  readonly host: string | undefined
}

/** An endpoint's entry in the status. */
export interface EndpointStatus {
  readonly id: string
  readonly network: string
  /** The name of the endpoint's host. */
  readonly host: string
  readonly container: string | undefined
  readonly address: string | undefined
  readonly address6?: string | undefined
  readonly mac: string
  readonly interface: string | undefined
  readonly published: readonly string[]
  readonly groups: readonly string[]
  /** The verbatim value of the container label that assigns the security groups. */
  readonly groupsLabel: string | undefined
  /** The lists that it has, such as `ingress, egress`. Absent without a network policy. */
  readonly policy?: string
}

/** The entry of a load balancer's virtual address in the status. */
export interface VipStatus {
  readonly id: string
  /** The name of the load balancer, or of its router. */
  readonly loadBalancer: string
  readonly pool: string
  readonly address: string
  readonly protocol: string
  /** 0 for all ports. */
  readonly port: number
  readonly published: readonly string[]
  /** Whether the VIP, its pool and its load balancer are enabled. */
  readonly up: boolean
  readonly members: number
  /** The number of members that receive new connections. */
  readonly healthyMembers: number
  /** The other members, if there are any. */
  readonly idleMembers?: readonly IdleMember[]
  /** Present if the agents balance the connections, instead of the kernels. */
  readonly flowState?: FlowStateCause
}

/** The status document, as `midonet status --json` prints it. */
export interface Status {
  readonly version: string
  readonly host: { readonly id: string; readonly name: string }
  readonly pid: number
  /** Whether the agent runs as Docker's managed plugin. */
  readonly managedPlugin: boolean
  readonly upS: number
  readonly versions: { readonly node: string; readonly kernel: string }
  /** Whether the agent can serve Docker's requests. */
  readonly ready: boolean
  /** The messages of `problemDetails`. */
  readonly problems: readonly string[]
  /** Each problem with its stable code. */
  readonly problemDetails: readonly ProblemDetail[]
  /** Remarks about states that may be intended, and are therefore not problems. Absent if there are none. */
  readonly notes?: readonly string[]
  readonly datapath: DatapathStatus
  readonly store: {
    readonly url: string
    readonly revision: number
    readonly objects: Readonly<Record<string, number>>
  }
  readonly networks: readonly NetworkStatus[]
  readonly endpoints: readonly EndpointStatus[]
  readonly vips: readonly VipStatus[]
  readonly uplinks: readonly {
    readonly router: string
    readonly interface: string
    readonly address: string
  }[]
  /** The BGP sessions of this host. */
  readonly sessions: readonly SessionStatus[]
  /** Hardware switches. */
  readonly vteps: readonly VtepStatus[]
  /** Present unless the setting `encrypt` is off. */
  readonly encryption?: EncryptionStatus | undefined
  /** Present on a member of a cluster that MidoNet manages. */
  readonly cluster?: ClusterSummary | undefined
  /** Present while the DNS forwarder runs. */
  readonly dnsForwarder?: DnsForwarderStatus | undefined
  readonly forwarding: ForwardingStatus | undefined
  /** The agent's resident memory, and the kernel's memory for the eBPF maps. Absent while the agent starts. */
  readonly memory?: { readonly agentBytes: number; readonly mapBytes: number | undefined }
  readonly repairs: readonly Repair[]
  /** Completed periodic checks since the agent started. */
  readonly passes: { readonly reconciler: number; readonly gateway: number }
}

/** The keys that features contribute to the status. Keys that are not listed here are passed through. */
export type StatusSections = Partial<
  Pick<Status, 'sessions' | 'vteps' | 'encryption' | 'cluster' | 'dnsForwarder'>
>

/** Formats the full status: problems first, then networks, endpoints, counters and recent repairs. */
export function formatStatus(status: Status): string {
  const { host, datapath, store, forwarding } = status
  const forwarder = forwarding?.forwarder
  return joinLines([
    `midonet ${status.version} on ${host.name} (${host.id}), pid ${status.pid}, up ${duration(status.upS)}`,
    `Node.js ${status.versions.node}, kernel ${status.versions.kernel}`,
    `datapath ${datapath.kind}: ${datapath.why}`,
    ...(datapath.features.length === 0 ? [] : [`  has ${datapath.features.join(', ')}`]),
    `store ${store.url}, revision ${store.revision}`,
    ...formatMemory(status),
    ...status.problems.map((problem) => `PROBLEM ${problem}`),
    ...(status.notes ?? []).map((note) => `NOTE ${note}`),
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
        [endpoint.address ?? [], endpoint.address6 ?? []].flat().join(' ') || '-',
        endpoint.mac,
        endpoint.interface ?? '-',
        endpoint.published.join(' ') || '-',
        groupsText(endpoint),
      ]),
    ),
    '',
    ...table(
      ['UPLINK ROUTER', 'INTERFACE', 'ADDRESS'],
      status.uplinks.map((uplink) => [uplink.router, uplink.interface, uplink.address]),
    ),
    ...formatVips(status.vips),
    ...formatIdleMembers(status.vips),
    ...formatFlowStateVips(status.vips),
    ...formatConnections(status),
    ...formatSessions(status.sessions),
    ...formatVteps(status.vteps),
    ...formatPeers(status),
    ...(forwarder?.tunnels ?? []).map(
      ({ interface: name, problem }) => `tunnel ${name}: ${problem ?? 'up'}`,
    ),
    ...(forwarder === undefined
      ? []
      : [
          '',
          ...Object.entries({
            ...forwarder,
            drops: forwarder.dropsByCode,
            dropsByCode: undefined,
            mapBytes: undefined,
          })
            .filter(isCounter)
            .map(([name, value]) => `${words(name)}: ${formatCounter(value)}`),
        ]),
    '',
    status.repairs.length === 0 ? 'no repairs' : 'recent repairs:',
    ...status.repairs.slice(-10).map(({ time, what }) => `  ${time} ${what}`),
  ])
}

/** Formats the use of memory as one line, or as no line while the agent starts. */
export function formatMemory({ memory }: Status): readonly string[] {
  if (memory === undefined) return []
  const inMb = (bytes: number) => `${Math.round(bytes / 1e6)} MB`
  const maps = memory.mapBytes === undefined ? '' : `, eBPF maps ${inMb(memory.mapBytes)}`
  return [`memory: agent ${inMb(memory.agentBytes)}${maps}`]
}

/** Returns one table row per network. Networks that several Docker engines share get one row with all their names. */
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
  if (gateway === 'docker') return gateway
  return [...new Set(egress.map(({ mode }) => mode))].join(', ') || 'none'
}

/** Formats the encryption as one line and its warnings, or as no line if it is off. */
export function formatEncryption({ encryption }: Status): readonly string[] {
  if (encryption === undefined) return []
  return [
    summarizeEncryption(encryption),
    ...encryption.warnings.map((warning) => `WARNING ${warning}`),
  ]
}

/** Formats the encryption in full after an empty line. Returns no lines if it is off. */
function formatPeers(status: Status): readonly string[] {
  if (status.encryption === undefined) return []
  const { publicKey, address, endpoint, mtu, peers } = status.encryption
  const larger = status.networks.filter((network) => mtu !== undefined && network.mtu > mtu)
  const names = [...new Set(larger.map(({ name, id }) => name ?? short(id)))].join(', ')
  const rows = peers.map((peer) => [
    peer.host,
    peer.state,
    peer.address ?? '-',
    peer.endpoint ?? '-',
    peer.handshakeAgeS === undefined ? 'never' : `${duration(peer.handshakeAgeS)} ago`,
    ...[peer.receivedBytes, peer.sentBytes].map(String),
  ])
  const head = ['PEER', 'STATE', 'INNER ADDRESS', 'ENDPOINT', 'HANDSHAKE', 'RECEIVED', 'SENT']
  return [
    '',
    ...formatEncryption(status),
    ...(publicKey
      ? [`public key ${publicKey}, inner address ${address}, endpoint ${endpoint}`]
      : []),
    ...(names ? [`networks whose MTU exceeds the path MTU ${mtu} between hosts: ${names}`] : []),
    ...(rows.length === 0 ? [] : table(head, rows)),
  ]
}

/** Formats the VIPs of load balancers as a table after an empty line. Returns no lines if there are none. */
export function formatVips(vips: readonly VipStatus[]): readonly string[] {
  if (vips.length === 0) return []
  const rows = vips.map((vip) => [
    vip.loadBalancer,
    `${withPort(vip.address, vip.port === 0 ? '*' : vip.port)}/${vip.protocol}`,
    vip.pool,
    vip.up ? `${vip.healthyMembers} of ${vip.members}` : 'disabled',
    vip.published.join(' ') || '-',
  ])
  return ['', ...table(['LOAD BALANCER', 'VIP', 'POOL', 'HEALTHY', 'PUBLISHED'], rows)]
}

/** Returns a line for each pool that has members which are not healthy. */
export function formatIdleMembers(vips: readonly VipStatus[]): readonly string[] {
  const notes = vips.flatMap(({ pool, up, idleMembers }) =>
    up && idleMembers ? `Not healthy in pool ${pool}: ${idleMembersText(idleMembers)}.` : [],
  )
  return [...new Set(notes)]
}

/** Returns a line for each load balancer that does not run in the kernel. */
export function formatFlowStateVips(vips: readonly VipStatus[]): readonly string[] {
  const notes = vips.flatMap(({ loadBalancer, flowState }) =>
    flowState ? `The VIPs of ${loadBalancer} need the agents: ${flowStateText(flowState)}.` : [],
  )
  return [...new Set(notes)]
}

/** Formats the BGP sessions as a table after an empty line. Returns no lines if there are no sessions. */
export function formatSessions(sessions: readonly SessionStatus[]): readonly string[] {
  if (sessions.length === 0) return []
  return [
    '',
    ...table(
      ['BGP ROUTER', 'AS', 'PEER', 'PEER AS', 'STATE', 'DURATION', 'RECEIVED', 'ADVERTISED', 'BFD'],
      sessions.map((session) => [
        session.router,
        String(session.asn),
        session.peer,
        String(session.peerAsn),
        session.state,
        duration(session.forS),
        String(session.received),
        String(session.advertised),
        session.bfd ?? '-',
      ]),
    ),
    ...sessions.flatMap(({ peer, state, lastReset }) =>
      state === 'Established' || lastReset === undefined
        ? []
        : `last reset of ${peer}: ${lastReset}`,
    ),
  ]
}

/** Formats the tracked connections of each port as a table after an empty line, if there are any. */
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
    : ['', ...table(['CONTAINER', 'CONNECTIONS', 'SHARE', 'DENIED'], rows)]
}

/** Formats the hardware switches as a table after an empty line. Returns no lines if there are no switches. */
export function formatVteps(vteps: readonly VtepStatus[]): readonly string[] {
  if (vteps.length === 0) return []
  const rows = vteps.map((vtep) => [
    vtep.name,
    vtep.controller === undefined ? 'disconnected' : `connected to ${vtep.controller}`,
    String(vtep.bindings),
    `${vtep.localMacs} learned, ${vtep.remoteMacs} advertised`,
  ])
  return ['', ...table(['SWITCH', 'STATE', 'BINDINGS', 'MACS'], rows)]
}

function groupsText({ groups, groupsLabel }: EndpointStatus): string {
  if (groupsLabel !== undefined) return `${groups.join(',') || 'none'} (label ${groupsLabel})`
  return groups.join(',') || '-'
}

function isCounter([, value]: [string, unknown]): boolean {
  return (
    typeof value === 'number' ||
    (typeof value === 'object' &&
      value !== null &&
      !Array.isArray(value) &&
      Object.keys(value).length > 0)
  )
}

function formatCounter(value: unknown): string {
  if (typeof value !== 'object' || value === null) return String(value)
  return Object.entries(value)
    .map(([reason, count]) => `${reason} ${count}`)
    .join(', ')
}

/** Splits a camel-case name into words: `icmpSent` becomes `icmp sent`. */
function words(name: string): string {
  return name.replace(/[A-Z]/g, (letter) => ` ${letter.toLowerCase()}`)
}

function short(id: string): string {
  return id.length > 12 && /^[0-9a-f]+$/.test(id) ? id.slice(0, 12) : id
}
