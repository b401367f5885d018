/** The desired content of a switch's tables, as a pure function of the topology. */
import { createHash } from 'node:crypto'
import { groupBy } from '../topology/group-by.ts'
import type { BridgePort, Vtep, VtepBinding, VtepPort } from '../topology/model.ts'
import type { Replication } from '../topology/schema/vtep.ts'
import type { Reader } from '../topology/store/store.ts'
import { valueAt } from '../values/lookup.ts'

/** The representation of a bridge on a switch. */
export interface LogicalSwitch {
  readonly name: string
  /** The switch's port on the bridge, with the tunnel that hosts must use. */
  readonly port: VtepPort & { readonly tunnel: NonNullable<VtepPort['tunnel']> }
  readonly bindings: readonly Pick<VtepBinding, 'physicalPort' | 'vlan'>[]
  /** The tunnel address for each MAC address. */
  readonly macs: ReadonlyMap<string, string>
  /** The sorted tunnel addresses that receive broadcast, multicast and unknown unicast frames. */
  readonly floodTo: readonly string[]
}

/** The properties that are read from the switch. */
export interface SwitchTraits {
  readonly tunnelIp: string
  readonly hasReplicationMode: boolean
}

/** A logical switch of a database. The physical switches that are bound to its bridge share it. */
export interface SharedSwitch extends LogicalSwitch {
  readonly parts: readonly LogicalSwitch[]
}

/** Joins the logical switches that have the same name. The first one determines the common settings. */
export function shareSwitches(all: readonly LogicalSwitch[]): readonly SharedSwitch[] {
  return [...groupBy(all, ({ name }) => name).values()].flatMap((parts) => {
    const [first] = parts
    if (first === undefined) return []
    const macs = parts.length === 1 ? first.macs : new Map(parts.flatMap((part) => [...part.macs]))
    return { ...first, macs, parts }
  })
}

/**
 * Returns the logical switches of a VTEP. Its tunnel zone must contain a host. `earlier` are those of other VTEPs in
 * the same database, whose proxy and replication mode it must share.
 */
export function wantedSwitches(
  reader: Reader,
  vtep: Vtep,
  traits: SwitchTraits,
  earlier: readonly LogicalSwitch[] = [],
): readonly LogicalSwitch[] {
  const members = new Map(
    reader
      .list('zoneMember')
      .flatMap((member) => (member.zone === vtep.zone ? [[member.host, member.address]] : [])),
  )
  const vtepPorts = reader.list('vtepPort').filter((port) => port.vtep === vtep.id)
  const ports = byBridge(reader.list('port').filter((port) => port.kind === 'bridge'))
  const learned = byBridge(reader.list('learnedMac'))
  const bindings = byBridge(
    reader.list('vtepBinding').filter((binding) => binding.vtep === vtep.id),
  )
  return vtepPorts.map((port) => {
    const onBridge = ports.get(port.bridge) ?? []
    // Hosts without a running agent are included, because their kernels continue to forward.
    const hosts = new Set(onBridge.flatMap(({ id }) => reader.get('binding', id)?.host ?? []))
    const shared = earlier.find((other) => other.port.bridge === port.bridge)?.port.tunnel
    const proxy = shared?.proxy ?? chooseProxy(reader, port, [...members.keys()], hosts)
    const mayReplicate = traits.hasReplicationMode && [...hosts].every((host) => members.has(host))
    const replication: Replication = mayReplicate
      ? (shared?.replication ?? vtep.replication ?? 'source_node')
      : 'service_node'
    const flooded = new Set([proxy, ...(replication === 'source_node' ? hosts : [])])
    const macs = new Map<string, string>()
    for (const [mac, portId] of macLocations(
      reader,
      port,
      onBridge,
      learned.get(port.bridge) ?? [],
    )) {
      const other = reader.get('vtepPort', portId)?.tunnel
      const direct =
        other?.zone === vtep.zone
          ? other.address
          : valueAt(members, reader.get('binding', portId)?.host)
      if (portId !== port.id) macs.set(mac, direct ?? members.get(proxy) ?? '')
    }
    return {
      name: `mn-${port.bridge}`,
      port: { ...port, tunnel: { zone: vtep.zone, address: traits.tunnelIp, replication, proxy } },
      bindings: bindings.get(port.bridge) ?? [],
      macs,
      floodTo: [...flooded].flatMap((host) => members.get(host) ?? []).sort(),
    }
  })
}

function byBridge<T extends { readonly bridge: string }>(objects: readonly T[]) {
  return groupBy(objects, ({ bridge }) => bridge)
}

/**
 * Returns the port id of each MAC address in the VLAN of the switch's port. Static entries override learned
 * entries.
 */
function macLocations(
  reader: Reader,
  vtepPorts: VtepPort,
  ports: readonly BridgePort[],
  learned: readonly { readonly mac: string; readonly port: string; readonly vlan: number }[],
): ReadonlyMap<string, string> {
  const vlan = ports.find(({ id }) => id === vtepPorts.id)?.vlan ?? 0
  const locations = new Map<string, string>()
  for (const entry of learned)
    if (entry.vlan === vlan && reader.get('port', entry.port) !== undefined)
      locations.set(entry.mac, entry.port)
  for (const port of ports) {
    if ((port.vlan ?? 0) !== vlan) continue
    const peer = reader.get('port', port.peer)
    if (peer?.kind === 'router') locations.set(peer.mac, port.id)
    for (const { mac } of port.stations ?? []) locations.set(mac, port.id)
  }
  return locations
}

/**
 * Chooses the proxy host. It stays the same while its agent runs, because connections through its routers and
 * uplinks depend on it. A new proxy is preferably a host of the bridge, and a hash spreads bridges over equal
 * candidates.
 */
function chooseProxy(
  reader: Reader,
  { bridge, tunnel }: VtepPort,
  members: readonly string[],
  onBridge: ReadonlySet<string>,
): string {
  const preferences = [
    (host: string) => reader.get('hostAlive', host) !== undefined,
    (host: string) => host === tunnel?.proxy,
    (host: string) => onBridge.has(host),
  ]
  const best = preferences.reduce(
    (hosts, prefers) => (hosts.some(prefers) ? hosts.filter(prefers) : hosts),
    members,
  )
  const hash = createHash('sha256').update(bridge).digest().readUInt32BE(0)
  return best[hash % best.length] ?? ''
}
