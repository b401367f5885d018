/** The metrics that are sampled from the current state at each scrape. */

import type { TakenSpace } from '../../driver/model/subnet.ts'
import type { PortUse } from '../../forwarder/offload/migration.ts'
import type { Names } from '../../text/names.ts'
import { blockHas, parseAddress, parseBlock } from '../../topology/cidr.ts'
import type { Reader } from '../../topology/store/store.ts'
import { version } from '../version.ts'
import { type Parts, problemsOf } from './collect.ts'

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

/** `taken` is what the host has of addresses and routes. */
export async function measure(
  parts: Parts,
  taken: readonly TakenSpace[],
): Promise<readonly Measured[]> {
  const { store, settings, driver, hostId = '' } = parts
  const status = await parts.forwarding?.status()
  const { forwarder } = status ?? {}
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
      'Version and datapath.',
      [[{ version, datapath: forwarder?.datapath ?? 'none' }, 1]],
    ],
    [
      'ready',
      'Whether the agent is forwarding packets and serving Docker.',
      Number(status?.running === true),
    ],
    [
      'problems',
      'Problems that midonet status lists.',
      new Set(problemsOf(parts, status, driver?.reconciler.known, taken)).size,
    ],
    ['tunnel_up', 'Whether probes reach another host.', tunnels],
    ['flows', 'Flows in the datapath.', forwarder?.flows],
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
      measureLimited(forwarder?.portConnections ?? [], driver?.names()),
    ],
    ['upcalls_total', 'Packets sent from the datapath to the agent.', forwarder?.upcalls],
    ['upcalls_lost_total', 'Upcalls lost before they reached the agent.', forwarder?.lost],
    [
      'store_up',
      'Whether the store is healthy.',
      Number(store !== undefined && store.problem === undefined),
    ],
    ['store_revision', 'Store revision on this host.', store?.revision],
    ...measureGateways(parts),
    ...(store === undefined ? [] : measureTopology(store, driver?.names() ?? new Map(), hostId)),
  ]
}

function measureLimited(
  uses: readonly PortUse[],
  names: ReadonlyMap<string, string> | undefined,
): readonly Sample[] {
  return uses
    .filter(({ refused }) => refused > 0)
    .map(({ port, refused }) => [{ container: names?.get(port) ?? port.slice(0, 12) }, refused])
}

function measureGateways({ speakers, vteps }: Parts): readonly Measured[] {
  const sessions = speakers?.sessions() ?? []
  const bySession = (figureOf: (one: (typeof sessions)[number]) => number) =>
    sessions.map((one): Sample => [{ router: one.router, peer: one.peer }, figureOf(one)])
  const switches = vteps
    ?.status()
    .map(({ name, controller }): Sample => [{ switch: name }, Number(controller !== undefined)])
  return [
    [
      'bgp_session_up',
      'Whether a session is established.',
      bySession(({ state }) => Number(/^established$/i.test(state))),
    ],
    ['bgp_received_routes', 'Routes received from a peer.', bySession(({ received }) => received)],
    ['switch_connected', 'Whether a host controls a hardware switch.', switches],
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
  const here = new Map<string, number>()
  for (const one of reader.list('endpoint'))
    if (one.host === host) here.set(one.network, (here.get(one.network) ?? 0) + 1)
  const containers = [...here].map(
    ([id, count]): Sample => [{ network: networkNameOf(reader, names, id) }, count],
  )
  return [
    ['pool_members', 'Load balancer pool members, by health.', health],
    ['containers', 'Containers of this host on a network.', containers],
    ['free_addresses', 'Free IPv4 addresses in a subnet.', freeAddresses(reader, names, host)],
  ]
}

function freeAddresses(reader: Reader, names: Names, host: string): readonly Sample[] {
  const taken = new Map<string | undefined, string[]>(
    reader.list('network').map(({ bridge }) => [bridge, []]),
  )
  for (const { network, address } of reader.list('endpoint'))
    if (address !== undefined) taken.get(reader.get('network', network)?.bridge)?.push(address)
  const own = reader.list('network').filter((network) => (network.host ?? host) === host)
  return own.flatMap(({ id, bridge, subnets }) =>
    subnets.flatMap(({ subnet, gateway = '' }): Sample[] => {
      const block = parseBlock(subnet)
      if (block === undefined) return []
      const addresses = [gateway, ...(taken.get(bridge) ?? [])].flatMap(
        (cidr) => parseAddress(cidr.split('/')[0] ?? '') ?? [],
      )
      // Less those of the network itself and of its broadcasts.
      const free =
        Number(block.last - block.first) -
        1 -
        addresses.filter((one) => blockHas(block, one)).length
      return [[{ network: networkNameOf(reader, names, id), subnet }, Math.max(0, free)]]
    }),
  )
}

/** As Docker calls a network, else as its bridge is called. */
export function networkNameOf(reader: Reader, names: Names, id: string): string {
  return (
    names.get(id) ??
    reader.get('bridge', reader.get('network', id)?.bridge ?? '')?.name ??
    id.slice(0, 12)
  )
}
