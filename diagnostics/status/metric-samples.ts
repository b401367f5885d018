/** The metrics that are sampled from the current state at each scrape. */

import { capacityOf } from '../../core/host/capacity.ts'
import { version } from '../../core/version.ts'
import type { PortUse } from '../../forwarder/offload/migration.ts'
import { displayName, type Names } from '../../names/names.ts'
import { describeProblems } from '../../problems/index.ts'
import type { LoopCounters } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { shownCondition, stateOf } from '../../topology/member-view.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Reader } from '../../topology/store/store.ts'
import { freeAddressesOf } from '../inspect/free-addresses.ts'
import type { StatusDependencies } from './collect.ts'
import type { StatusSections } from './status.ts'

/** One value of a metric, with its labels. */
export type Sample = readonly [labels: Readonly<Record<string, string>>, value: number]

/**
 * A metric with its samples. A name ending in `_total` is a counter. Samples with equal labels are summed,
 * and undefined values are omitted.
 */
export type Measured = readonly [
  name: string,
  help: string,
  value: number | readonly Sample[] | undefined,
]

/** The dependencies of the metrics. */
export type MetricsDependencies = Pick<
  StatusDependencies,
  'settings' | 'hostId' | 'store' | 'names' | 'forwarding' | 'sections' | 'liveness'
>

/** Samples all metrics. */
export async function measure(
  scope: Scope,
  dependencies: MetricsDependencies,
): Promise<readonly Measured[]> {
  const { store, settings, names, hostId, forwarding } = dependencies
  const [status, problems] = await Promise.all([forwarding.status(), scope.health.problems()])
  const { forwarder } = status
  const sections = dependencies.sections()
  const hostName = (id: string) => store.get('host', id)?.name ?? id
  const tunnels = forwarder?.paths.map(
    ({ host, isSilent }): Sample => [
      { from: hostName(hostId), to: hostName(host) },
      Number(!isSilent),
    ],
  )
  return [
    [
      'build_info',
      'Version of the agent and kind of its datapath.',
      [[{ version, datapath: forwarder?.datapath ?? 'none' }, 1]],
    ],
    [
      'ready',
      'Whether the agent is forwarding packets and serving Docker.',
      Number(status.running),
    ],
    [
      'problems',
      'Number of problems reported by midonet status.',
      describeProblems(problems).length,
    ],
    ['tunnel_up', 'Whether tunnel probes reach the remote host.', tunnels],
    ['flows', 'Flows in the datapath.', forwarder?.flows],
    [
      'flows_prepared',
      'Flows that were installed before their first packet.',
      forwarder?.preparedFlows,
    ],
    ['flows_limit', 'Maximum number of flows in the datapath.', forwarder?.flowLimit],
    ['connections', 'Connections tracked on this host.', forwarder?.connections],
    [
      'connections_limit',
      'Maximum number of connections in the datapath.',
      settings.connectionLimit ?? capacityOf().connectionLimit,
    ],
    [
      'container_limited_connections_total',
      'New connections rejected by the per-port connection limit.',
      measureLimited(forwarder?.portConnections ?? [], names),
    ],
    ['upcalls_total', 'Packets sent from the datapath to the agent.', forwarder?.upcalls],
    ['upcalls_lost_total', 'Upcalls lost before they reached the agent.', forwarder?.lost],
    ['agent_memory_bytes', 'Resident memory of the agent.', process.memoryUsage.rss()],
    ['map_memory_bytes', 'Kernel memory of the eBPF maps.', forwarder?.mapBytes],
    ['store_up', 'Whether the store is healthy.', Number(store.problem === undefined)],
    ['store_revision', 'Store revision on this host.', store.revision],
    ...measureCluster(sections),
    ...measureEncryption(sections, hostName(hostId)),
    ...measureGateways(sections),
    ...measureTopology(dependencies),
    ...measureRuntime(scope),
  ]
}

function measureRuntime({ health, counters }: Scope): readonly Measured[] {
  const byTask = (field: keyof LoopCounters) =>
    [...counters].map(([task, counted]): Sample => [{ task }, counted[field]])
  return [
    ['repairs_total', 'Repairs made by the agent.', health.repairCount],
    [
      'task_passes_total',
      'Completed passes of a background task, including failed ones.',
      byTask('passes'),
    ],
    ['task_failures_total', 'Failures of a background task.', byTask('failures')],
    [
      'task_duration_seconds_total',
      'Total duration of the passes of a background task.',
      byTask('seconds'),
    ],
  ]
}

function measureLimited(uses: readonly PortUse[], names: Names): readonly Sample[] {
  return uses
    .filter(({ refused }) => refused > 0)
    .map(({ port, refused }) => [{ container: displayName(port, names) }, refused])
}

function measureCluster({ cluster }: StatusSections): readonly Measured[] {
  const time = cluster?.snapshotTime
  return [
    [
      'cluster_quorum',
      'Whether this host reaches a quorum of its cluster.',
      cluster && Number(cluster.hasQuorum),
    ],
    ['cluster_voters', 'Voters of the cluster.', cluster?.voters],
    ['cluster_voters_working', 'Voters whose etcd works.', cluster?.workingVoters],
    [
      'cluster_snapshot_age_seconds',
      'Time since this voter took its last snapshot.',
      time === undefined ? undefined : Math.max(0, (Date.now() - Date.parse(time)) / 1000),
    ],
  ]
}

function measureEncryption({ encryption }: StatusSections, from: string): readonly Measured[] {
  const peers = encryption?.peers ?? []
  const byPeer = (sampleValue: (peer: (typeof peers)[number]) => number | undefined) =>
    peers.flatMap((peer): Sample[] => {
      const value = sampleValue(peer)
      return value === undefined ? [] : [[{ from, to: peer.host }, value]]
    })
  return [
    [
      'peer_encrypted',
      'Whether the tunnel to the remote host uses WireGuard and has a session.',
      byPeer(({ state }) => Number(state === 'encrypted')),
    ],
    [
      'peer_handshake_age_seconds',
      'Time since the last WireGuard handshake with the remote host.',
      byPeer(({ handshakeAgeS }) => handshakeAgeS),
    ],
    [
      'peer_received_bytes_total',
      'Bytes that WireGuard has received from the remote host.',
      byPeer(({ receivedBytes }) => receivedBytes),
    ],
    [
      'peer_sent_bytes_total',
      'Bytes that WireGuard has sent to the remote host.',
      byPeer(({ sentBytes }) => sentBytes),
    ],
  ]
}

function measureGateways({ sessions = [], vteps }: StatusSections): readonly Measured[] {
  const bySession = (sampleValue: (session: (typeof sessions)[number]) => number) =>
    sessions.map(
      (session): Sample => [{ router: session.router, peer: session.peer }, sampleValue(session)],
    )
  const switches = vteps?.map(
    ({ name, controller }): Sample => [{ switch: name }, Number(controller !== undefined)],
  )
  return [
    [
      'bgp_session_up',
      'Whether the BGP session is established.',
      bySession(({ state }) => Number(/^established$/i.test(state))),
    ],
    [
      'bgp_received_routes',
      'Routes received from the BGP peer.',
      bySession(({ received }) => received),
    ],
    ['switch_connected', 'Whether a controller is connected to the hardware switch.', switches],
  ]
}

function measureTopology(dependencies: MetricsDependencies): readonly Measured[] {
  const { store: reader, names, hostId: host, liveness } = dependencies
  const members = new Map(
    reader.list('balancerPool').map(({ id }) => [id, { active: 0, inactive: 0, down: 0 }]),
  )
  for (const member of reader.list('poolMember')) {
    const counts = members.get(member.pool)
    if (counts !== undefined)
      counts[stateOf(member, shownCondition(reader, member, liveness.isDead))]++
  }
  const health = [...members].flatMap(([id, counts]) =>
    Object.entries(counts).map(
      ([state, count]): Sample => [
        { pool: reader.get('balancerPool', id)?.name ?? names.get(id) ?? id, state },
        count,
      ],
    ),
  )
  const localCounts = new Map<string, number>()
  for (const endpoint of referrers(reader, 'endpoint', 'host', host))
    localCounts.set(endpoint.network, (localCounts.get(endpoint.network) ?? 0) + 1)
  const containers = [...localCounts].map(
    ([id, count]): Sample => [{ network: networkNameOf(reader, names, id) }, count],
  )
  return [
    ['pool_members', 'Load balancer pool members, by health.', health],
    ['containers', 'Local containers attached to the network.', containers],
    ['free_addresses', 'Free IPv4 addresses in a subnet.', freeAddresses(reader, names, host)],
  ]
}

function freeAddresses(reader: Reader, names: Names, host: string): readonly Sample[] {
  const localNetworks = reader.list('network').filter((network) => (network.host ?? host) === host)
  return localNetworks.flatMap((network) =>
    freeAddressesOf(reader, network).map(
      ({ subnet, count }): Sample => [
        { network: networkNameOf(reader, names, network.id), subnet },
        count,
      ],
    ),
  )
}

/** Returns the Docker name of a network, or else the name of its bridge. */
export function networkNameOf(reader: Reader, names: Names, id: string): string {
  const bridge = reader.get('bridge', reader.get('network', id)?.bridge)
  return names.get(id) ?? bridge?.name ?? displayName(id, names)
}
