/**
 * `midonet dpctl dump-conntrack`: the connections that this host remembers, as Open vSwitch lists
 * them, and whose chains asked: the datapath's own, those of flow state, and those of the fast path.
 */
import type { Datapath, TrackedConnection } from '../../datapath/datapath.ts'
import type { FastPath, SocketAddress } from '../../datapath/fast-path.ts'
import { originOf } from '../../forwarder/offload/convert.ts'
import { formatIp } from '../../packet/address.ts'
import { formatWords6 } from '../../packet/address6.ts'
import { isEstablished, isOver } from '../../packet/connection-life.ts'
import { protoIcmp, protoIcmpv6, protoSctp, protoTcp, protoUdp } from '../../packet/extract.ts'
import { word } from '../../packet/flow-key.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import {
  connectionFlagsOf,
  idleLimitMs,
  type StateEntry,
  type StateKey,
} from '../../simulator/state/entry.ts'
import { reportLimits, type Talk, type Talks } from '../../topology/schema/report.ts'
import type { Reader } from '../../topology/store/store.ts'

interface Way {
  readonly src: string
  readonly dst: string
  /** Source port, and destination port in the high 16 bits. */
  readonly ports: number
}

/** Reading connections keeps new packets waiting. */
const talksReadMax = 5_000

const protocols: Readonly<Record<number, string>> = {
  [protoIcmp]: 'icmp',
  [protoTcp]: 'tcp',
  [protoUdp]: 'udp',
  [protoIcmpv6]: 'icmpv6',
  [protoSctp]: 'sctp',
}

/** One line each, ordered. `nowMs` is the forwarder's clock. */
export function listConnections(
  { connections }: Datapath,
  { zones, state }: VirtualTopology,
  nowMs: number,
): string {
  const lines: string[] = []
  for (const one of connections?.list() ?? []) {
    const { zone } = zones.ofDatapath(one.zone) ?? {}
    // Of ports that are gone nobody asks any more.
    if (zone === undefined) continue
    const owner = one.owner === undefined ? undefined : zones.ofDatapath(one.owner)?.zone
    const places = [`${zone.kind}=${zone.id}`, ...(owner ? [`from=${owner.id}`] : [])]
    lines.push(`${tellTracked(one)},kept=datapath,${places.join()}`)
  }
  for (const entry of state.entries()) {
    const zone = zones.at(entry.zoneNumber)
    if (zone !== undefined)
      lines.push(`${tellEntry(entry, nowMs)},kept=agent,${zone.kind}=${zone.id}`)
  }
  return lines.sort().join('\n')
}

/** One line each, ordered; `port` is the container's, where one alone has the address. */
export function listFastConnections(path: FastPath, store: Reader): readonly string[] {
  const owners = new Map<string | undefined, string | undefined>()
  for (const { id, address } of store.list('endpoint')) {
    const ip = address?.split('/')[0]
    owners.set(ip, owners.has(ip) ? undefined : id)
  }
  const between = (from: SocketAddress, to: SocketAddress): Way => ({
    ...{ src: formatIp(from.address), dst: formatIp(to.address) },
    ports: (from.port | (to.port << 16)) >>> 0,
  })
  return Array.from(
    path.connections(),
    ({ kind, protocol, inside, outside, far, state, leftMs }) => {
      const [there, back] =
        kind === 'published'
          ? [between(far, outside), between(inside, far)]
          : [between(inside, far), between(far, outside)]
      const owner = owners.get(formatIp(inside.address))
      const place = owner === undefined ? '' : `,port=${owner}`
      return `${tell(protocol, there, back, state, leftMs)},kept=fast-path${place}`
    },
  ).sort()
}

/** Who has connections of TCP or UDP to which port, each once and in order; of many only the first. */
export function listTalks({ connections }: Datapath, { state }: VirtualTopology): Talks {
  let hasMoreTalks = false
  const talks = new Map<string, Talk>()
  const take = <T>(all: Iterable<T>, read: (one: T) => readonly [protocol: number, Way]) => {
    let left = talksReadMax
    for (const one of all) {
      if (left-- === 0 || talks.size >= reportLimits.talks) {
        hasMoreTalks = true
        return
      }
      const [number, { src, dst, ports }] = read(one)
      const talk = { src, dst, protocol: protocols[number] ?? '', port: ports >>> 16 }
      if (number === protoTcp || number === protoUdp) talks.set(Object.values(talk).join(), talk)
    }
  }
  take(connections?.list() ?? [], (one) => [word(one.key, 0) & 0xff, wayOfTracked(one)])
  take(state.entries(), (entry) => [entry.protocol, wayOf(entry, entry.forward)])
  return { talks: [...talks.keys()].sort().flatMap((name) => talks.get(name) ?? []), hasMoreTalks }
}

/** The way of who began it. */
function wayOfTracked(connection: TrackedConnection, ends = originOf(connection)): Way {
  const isIpv6 = ((word(connection.key, 0) >>> 8) & 0xff) === 6
  const name = (one: Uint32Array) =>
    isIpv6
      ? formatWords6([word(one, 0), word(one, 1), word(one, 2), word(one, 3)])
      : formatIp(word(one, 0))
  return { src: name(ends.src), dst: name(ends.dst), ports: ends.ports }
}

function tellTracked(connection: TrackedConnection): string {
  const { key, flags, leftMs } = connection
  const there = wayOfTracked(connection)
  const back = turned(wayOfTracked(connection, connection.translated))
  const protocol = word(key, 0) & 0xff
  return tell(protocol, there, back, stateOf(protocol, flags), leftMs)
}

function stateOf(protocol: number, flags: number): string {
  return isOver(flags) ? 'closing' : isEstablished(protocol, flags) ? 'established' : 'new'
}

function wayOf({ book }: StateEntry, { src, dst, ports }: StateKey): Way {
  const name = (address: number) => {
    const words = book?.wordsOf(address)
    return words === undefined ? formatIp(address >>> 0) : formatWords6(words)
  }
  return { src: name(src), dst: name(dst), ports: ports >>> 0 }
}

function tellEntry(entry: StateEntry, nowMs: number): string {
  const state = stateOf(entry.protocol, connectionFlagsOf(entry))
  const leftMs = idleLimitMs(entry) - (nowMs - entry.lastSeenMs)
  return tell(
    entry.protocol,
    wayOf(entry, entry.forward),
    wayOf(entry, entry.backward),
    state,
    leftMs,
  )
}

function turned({ src, dst, ports }: Way): Way {
  return { src: dst, dst: src, ports: ((ports >>> 16) | (ports << 16)) >>> 0 }
}

function tell(protocol: number, there: Way, back: Way, state: string, leftMs: number): string {
  const name = protocols[protocol] ?? String(protocol)
  const timeout = Math.max(0, Math.round(leftMs / 1000))
  const ways = `orig=(${tellWay(protocol, there)}),reply=(${tellWay(protocol, back)})`
  return `${name},${ways},state=${state},timeout=${timeout}`
}

function tellWay(protocol: number, { src, dst, ports }: Way): string {
  const [from, to] = [ports & 0xffff, ports >>> 16]
  const isPing = protocol === protoIcmp || protocol === protoIcmpv6
  const rest = isPing ? `id=${from}` : `sport=${from},dport=${to}`
  return `src=${src},dst=${dst},${rest}`
}
