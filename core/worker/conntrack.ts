/**
 * `midonet dpctl dump-conntrack`: the tracked connections of the datapath and the flow state.
 * The format is that of Open vSwitch, followed by the owner and the zone of each connection.
 */
import type { Datapath, TrackedConnection } from '../../datapath/datapath.ts'
import { originOf } from '../../forwarder/offload/convert.ts'
import { formatIp } from '../../packet/address.ts'
import { formatWords6 } from '../../packet/address6.ts'
import { isClosed, isEstablished } from '../../packet/connection-life.ts'
import { protoIcmp, protoIcmpv6, protoSctp, protoTcp, protoUdp } from '../../packet/extract.ts'
import { word } from '../../packet/flow-key.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import {
  connectionFlagsOf,
  idleLimitMs,
  type StateEntry,
  type StateKey,
} from '../../simulator/state/entry.ts'
import type { Zone } from '../../simulator/state/zones.ts'

interface Tuple {
  readonly src: string
  readonly dst: string
  /** The source port, with the destination port in the high 16 bits. */
  readonly ports: number
}

const protocols: Readonly<Record<number, string>> = {
  [protoIcmp]: 'icmp',
  [protoTcp]: 'tcp',
  [protoUdp]: 'udp',
  [protoIcmpv6]: 'icmpv6',
  [protoSctp]: 'sctp',
}

/** Lists the connections of the datapath and the flow state as sorted lines. `nowMs` is the forwarder's clock. */
export function listConnections(
  { connections }: Datapath,
  { zones, state }: VirtualTopology,
  nowMs: number,
): string {
  const lines: string[] = []
  for (const connection of connections?.list() ?? []) {
    const { zone } = zones.ofDatapath(connection.zone) ?? {}
    // Skip the connections of deleted ports.
    if (zone === undefined) continue
    const owner =
      connection.owner === undefined ? undefined : zones.ofDatapath(connection.owner)?.zone
    const places = [`${zone.kind}=${zone.id}`, ...(owner ? [`from=${owner.id}`] : [])]
    lines.push(`${formatTracked(connection)},kept=datapath,${places.join()}`)
  }
  for (const entry of state.entries()) {
    const zone = zones.at(entry.zoneNumber)
    if (zone !== undefined)
      lines.push(`${formatEntry(entry, nowMs)},kept=agent,${zone.kind}=${zone.id}`)
  }
  return lines.sort().join('\n')
}

/** Returns the addresses at both ends of the open connections of each port. It reads the whole table. */
export function connectedAddresses(
  { connections }: Datapath,
  { zones, state }: VirtualTopology,
  ports: ReadonlySet<string>,
): ReadonlyMap<string, ReadonlySet<string>> {
  const found = new Map([...ports].map((port) => [port, new Set<string>()]))
  const setOf = (zone: Zone | undefined) => (zone?.kind === 'port' ? found.get(zone.id) : undefined)
  const add = (set: Set<string>, { src, dst }: Tuple) => set.add(src).add(dst)
  for (const connection of connections?.list() ?? []) {
    if (isClosed(connection.flags)) continue
    const set =
      setOf(zones.ofDatapath(connection.zone)?.zone) ??
      setOf(zones.ofDatapath(connection.owner ?? connection.zone)?.zone)
    if (set !== undefined) add(set, tupleOfTracked(connection))
  }
  for (const entry of state.entries()) {
    const set = setOf(zones.at(entry.zoneNumber))
    if (set !== undefined && !isClosed(connectionFlagsOf(entry)))
      add(set, tupleOf(entry, entry.forward))
  }
  return found
}

/** Returns the tuple of the original direction. */
function tupleOfTracked(connection: TrackedConnection, ends = originOf(connection)): Tuple {
  const isIpv6 = ((word(connection.key, 0) >>> 8) & 0xff) === 6
  const name = (words: Uint32Array) =>
    isIpv6
      ? formatWords6([word(words, 0), word(words, 1), word(words, 2), word(words, 3)])
      : formatIp(word(words, 0))
  return { src: name(ends.src), dst: name(ends.dst), ports: ends.ports }
}

function formatTracked(connection: TrackedConnection): string {
  const { key, flags, leftMs } = connection
  const original = tupleOfTracked(connection)
  const reply = reversed(tupleOfTracked(connection, connection.translated))
  const protocol = word(key, 0) & 0xff
  return formatConnection(protocol, original, reply, stateOf(protocol, flags), leftMs)
}

function stateOf(protocol: number, flags: number): string {
  return isClosed(flags) ? 'closing' : isEstablished(protocol, flags) ? 'established' : 'new'
}

function tupleOf({ book }: StateEntry, { src, dst, ports }: StateKey): Tuple {
  const name = (address: number) => {
    const words = book?.wordsOf(address)
    return words === undefined ? formatIp(address >>> 0) : formatWords6(words)
  }
  return { src: name(src), dst: name(dst), ports: ports >>> 0 }
}

function formatEntry(entry: StateEntry, nowMs: number): string {
  const state = stateOf(entry.protocol, connectionFlagsOf(entry))
  const leftMs = idleLimitMs(entry) - (nowMs - entry.lastSeenMs)
  return formatConnection(
    entry.protocol,
    tupleOf(entry, entry.forward),
    tupleOf(entry, entry.backward),
    state,
    leftMs,
  )
}

function reversed({ src, dst, ports }: Tuple): Tuple {
  return { src: dst, dst: src, ports: ((ports >>> 16) | (ports << 16)) >>> 0 }
}

function formatConnection(
  protocol: number,
  original: Tuple,
  reply: Tuple,
  state: string,
  leftMs: number,
): string {
  const name = protocols[protocol] ?? String(protocol)
  const timeout = Math.max(0, Math.round(leftMs / 1000))
  const tuples = `orig=(${formatTuple(protocol, original)}),reply=(${formatTuple(protocol, reply)})`
  return `${name},${tuples},state=${state},timeout=${timeout}`
}

function formatTuple(protocol: number, { src, dst, ports }: Tuple): string {
  const from = ports & 0xffff
  const to = ports >>> 16
  const isPing = protocol === protoIcmp || protocol === protoIcmpv6
  const rest = isPing ? `id=${from}` : `sport=${from},dport=${to}`
  return `src=${src},dst=${dst},${rest}`
}
