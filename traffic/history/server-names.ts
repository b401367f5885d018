/**
 * The lines of connections whose TLS server name was read. The history has one line for each name, with its
 * connections, and an unattributed one for the address, with the sensor's connections and packets:
 *
 *   one name has all connections      its line gets the packets
 *   denied names have all of them     the packets are those of their handshakes, and are not listed
 *   no name is known                  the packets appear under the lookups, like unchecked ones
 *   otherwise                         the packets have their own line, without any name
 *
 * The sums decide when the lines are listed, so the order of the reports does not matter, and neither does a restart.
 * A name that was lost or evicted leaves connections without a name, which prevents an attribution.
 */
import type { Flow } from '../../api/inspect-view.ts'
import type { Clock } from '../../runtime/clock.ts'
import { groupBy } from '../../topology/group-by.ts'
import type { Connection } from '../connection.ts'
import type { FlowLine } from './history.ts'

/** The limits of one container, which can send any number of names under a wildcard. */
export const limits = {
  /** The different names and addresses that pass in one period, and get a line. */
  names: 256,
  periodMs: 300_000,
  /** The lines with a name that take precedence over older lines when a list is truncated. */
  preferred: 32,
} as const

/** The names that each container has added to the history in the current period. */
export class NameQuota {
  readonly #clock: Clock
  readonly #names = new Map<string, Set<string>>()
  #endMs = Number.NEGATIVE_INFINITY

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Returns whether a connection may have a line. The forwarder has its own quota for denied names. */
  admits({ client, server, port, verdict, hello }: Connection): boolean {
    if (!hello?.name || verdict === 'denied') return true
    if (this.#clock.now() >= this.#endMs) {
      this.#names.clear()
      this.#endMs = this.#clock.now() + limits.periodMs
    }
    const names = this.#names.get(client.port) ?? new Set<string>()
    this.#names.set(client.port, names)
    const name = `${hello.name} ${server.address} ${port}`
    if (names.size < limits.names) names.add(name)
    return names.has(name)
  }
}

/** Returns the fields by which the history distinguishes the lines of a connection's two events. */
export function serverNameFields({
  server,
  verdict,
  hello,
  unattributed,
  connections,
}: Connection): Pick<FlowLine, 'serverName' | 'connections' | 'isUnattributed'> {
  if (unattributed !== undefined) return { connections, isUnattributed: true }
  if (hello === undefined || server.address === '') return {}
  // The sensor has counted a silent connection too, and it has no name to account for it.
  if (hello.isSilent && verdict !== 'denied') return { connections: 0, isUnattributed: true }
  return { connections, ...(hello.name !== '' && { serverName: hello.name }) }
}

/** Identifies the client, the address and the port of a line. */
export function destinationOf({ from, to, src, dst, protocol, port }: Flow): string {
  return [from, src, dst || to, protocol, port].join('\n')
}

/** Combines the lines of the history as the table above describes. */
export function attributePackets(flows: readonly FlowLine[]): readonly FlowLine[] {
  const read = flows.filter(({ connections }) => connections !== undefined)
  return [
    ...flows.filter(({ connections }) => connections === undefined),
    ...[...groupBy(read, destinationOf).values()].flatMap(attributeAtDestination),
  ]
}

function attributeAtDestination(flows: readonly FlowLine[]): readonly FlowLine[] {
  const latestFirst = flows.toSorted((a, b) => Date.parse(b.last) - Date.parse(a.last))
  const hellos = latestFirst.filter(({ isUnattributed }) => !isUnattributed)
  const sensed = latestFirst.filter(({ isUnattributed }) => isUnattributed)
  const [[hello, ...earlier], [latest]] = [hellos, sensed]
  if (hello === undefined) return sensed.map(({ connections, isUnattributed, ...line }) => line)
  if (latest === undefined) return hellos
  const named = connectionsOf(hellos)
  if (named >= connectionsOf(sensed)) {
    const isDenied = ({ verdict }: FlowLine) => verdict === 'refused'
    const isSole = earlier.every(({ serverName }) => serverName === hello.serverName)
    if (isSole ? isDenied(hello) : hellos.every(isDenied)) return hellos
    if (isSole) return [withPacketsOf(hello, latest), ...earlier]
  }
  // The entries and the lookups would each stand for one of the names.
  const { connections, dnsNames, allowedBy, allowingEntries, deniedBy, ...line } = latest
  return [...hellos, { ...line, packets: Math.max(0, line.packets - named) }]
}

function connectionsOf(flows: readonly FlowLine[]): number {
  return flows.reduce((sum, { connections = 0 }) => sum + connections, 0)
}

function withPacketsOf(hello: FlowLine, sensed: FlowLine): FlowLine {
  const last = sensed.last > hello.last ? sensed.last : hello.last
  return { ...hello, last, packets: Math.max(hello.packets, sensed.packets) }
}

/** Returns a test for the lines that only repeat, without the names, what the client's host lists. */
export function repeatsNames(flows: readonly (Flow & { readonly host: string })[]) {
  const hosts = new Map(
    flows.flatMap((flow) => (flow.serverName ? [[destinationOf(flow), flow.host] as const] : [])),
  )
  return (flow: Flow, host: string) =>
    flow.verdict === 'passed' &&
    flow.serverName === undefined &&
    (hosts.get(destinationOf(flow)) ?? host) !== host
}

/** Returns the first `count` lines, except that the many names of one container do not displace other lines. */
export function firstLines<Line extends Flow>(flows: readonly Line[], count: number): Line[] {
  const named = flows.filter(({ serverName }) => serverName !== undefined)
  const excess = new Set(
    [...groupBy(named, ({ from }) => from).values()].flatMap((own) => own.slice(limits.preferred)),
  )
  const ranked = flows.toSorted((a, b) => Number(excess.has(a)) - Number(excess.has(b)))
  const kept = new Set(ranked.slice(0, count))
  return flows.filter((flow) => kept.has(flow))
}
