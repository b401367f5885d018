/** The metrics that are sampled from the current state at each scrape. */

import { version } from '../../agent/version.ts'
import type { PortUse } from '../../forwarder/offload/migration.ts'
import { displayName, type Names } from '../../text/names.ts'
import { blockHas, parseAddress, parseBlock } from '../../topology/cidr.ts'
import type { Reader } from '../../topology/store/store.ts'
import { type Parts, problemsOf } from './collect.ts'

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

/** Samples all metrics. */
export async function measure(parts: Parts): Promise<readonly Measured[]> {
  const { store, settings, driver, hostId = '' } = parts
  const status = await parts.forwarding?.status()
  const { forwarder } = status ?? {}
  const names: Names = driver?.names() ?? new Map()
  const hostName = (id: string) => store?.get('host', id)?.name ?? id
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
      Number(status?.running === true),
    ],
    [
      'problems',
      'Number of problems reported by midonet status.',
      new Set(problemsOf(parts, status, driver?.reconciler.known)).size,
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
      settings.connectionLimit,
    ],
    [
      'container_limited_connections_total',
      'New connections rejected by the per-port connection limit.',
      measureLimited(forwarder?.portConnections ?? [], names),
    ],
    ['upcalls_total', 'Packets sent from the datapath to the agent.', forwarder?.upcalls],
    ['upcalls_lost_total', 'Upcalls lost before they reached the agent.', forwarder?.lost],
    [
      'store_up',
      'Whether the store is healthy.',
      Number(store !== undefined && store.problem === undefined),
    ],
    ['store_revision', 'Store revision on this host.', store?.revision],
    ...measureEncryption(parts, hostName(hostId)),
    ...measureGateways(parts),
    ...(store === undefined ? [] : measureTopology(store, names, hostId)),
  ]
}

function measureLimited(uses: readonly PortUse[], names: Names): readonly Sample[] {
  return uses
    .filter(({ refused }) => refused > 0)
    .map(({ port, refused }) => [{ container: displayName(port, names) }, refused])
}

function measureEncryption({ encryption }: Parts, from: string): readonly Measured[] {
  const peers = encryption?.status()?.peers ?? []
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

function measureGateways({ speakers, vteps }: Parts): readonly Measured[] {
  const sessions = speakers?.sessions() ?? []
  const bySession = (sampleValue: (one: (typeof sessions)[number]) => number) =>
    sessions.map((one): Sample => [{ router: one.router, peer: one.peer }, sampleValue(one)])
  const switches = vteps
    ?.status()
    .map(({ name, controller }): Sample => [{ switch: name }, Number(controller !== undefined)])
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

function measureTopology(reader: Reader, names: Names, host: string): readonly Measured[] {
  const members = new Map(
    reader.list('balancerPool').map(({ id }) => [id, { active: 0, inactive: 0, down: 0 }]),
  )
  for (const { pool, adminUp, status = 'active' } of reader.list('poolMember')) {
    const counts = members.get(pool)
    if (counts !== undefined) counts[adminUp ? status : 'down']++
  }
  const health = [...members].flatMap(([id, counts]) =>
    Object.entries(counts).map(
      ([state, count]): Sample => [
        { pool: reader.get('balancerPool', id)?.name ?? id, state },
        count,
      ],
    ),
  )
  const localCounts = new Map<string, number>()
  for (const one of reader.list('endpoint'))
    if (one.host === host) localCounts.set(one.network, (localCounts.get(one.network) ?? 0) + 1)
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
  const taken = new Map<string | undefined, string[]>(
    reader.list('network').map(({ bridge }) => [bridge, []]),
  )
  for (const { network, address } of reader.list('endpoint'))
    if (address !== undefined) taken.get(reader.get('network', network)?.bridge)?.push(address)
  const localNetworks = reader.list('network').filter((network) => (network.host ?? host) === host)
  return localNetworks.flatMap(({ id, bridge, subnets }) =>
    subnets.flatMap(({ subnet, gateway = '' }): Sample[] => {
      const block = parseBlock(subnet)
      if (block === undefined) return []
      const addresses = [gateway, ...(taken.get(bridge) ?? [])].flatMap(
        (cidr) => parseAddress(cidr.split('/')[0] ?? '') ?? [],
      )
      // The network and broadcast addresses are not assignable.
      const free =
        Number(block.last - block.first) -
        1 -
        addresses.filter((one) => blockHas(block, one)).length
      return [[{ network: networkNameOf(reader, names, id), subnet }, Math.max(0, free)]]
    }),
  )
}

/** Returns the Docker name of a network, or else the name of its bridge. */
export function networkNameOf(reader: Reader, names: Names, id: string): string {
  const bridge = reader.get('bridge', reader.get('network', id)?.bridge ?? '')
  return names.get(id) ?? bridge?.name ?? displayName(id, names)
}
