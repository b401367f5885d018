/**
 * The one stream of this host's connections. The forwarder has three witnesses, and some connections pass several. The
 * stream takes each verdict from the one that knows it:
 *
 *   the sensor        forwarded packets, also those that only observe mode lets pass
 *   the server names  connections whose verdict depends on their name; the sensor adds their route, earlier or later
 *   the denials       dropped packets
 *
 * The port proxy adds its clients (proxied-clients.ts), and multicasts.ts adds what has no single receiver.
 */
import { LRUCache } from 'lru-cache'
import type { Denial } from '../forwarder/observe/denials.ts'
import type { ConnectionRoute, Forwarded, TrafficReport } from '../forwarder/observe/report.ts'
import { limits as trafficLimits } from '../forwarder/observe/traffic.ts'
import type { SeenServerName } from '../forwarder/tls/seen-names.ts'
import { etherTypeArp, protoTcp } from '../packet/extract.ts'
import type { RecentContainers } from '../policy/recent.ts'
import { Emitter } from '../runtime/emitter.ts'
import type { Scope } from '../runtime/scope.ts'
import type { Source } from '../runtime/trigger.ts'
import { dnsPort } from '../topology/policy/dns-proxy.ts'
import { dnsProxyAddress, dnsProxyAddress6 } from '../topology/policy/list.ts'
import { isOfServicePort } from '../topology/service-port.ts'
import type { Cause, Connection, Gap, Hello, TrafficEvents } from './connection.ts'

/** The part of a connection that its route decides. */
type Ends = Pick<
  Connection,
  'client' | 'server' | 'protocol' | 'port' | 'arrival' | 'verdict' | 'cause'
>

/** An entry of the sensor. */
interface Path {
  readonly id: number
  readonly ends: Ends
  readonly isInspected: boolean
  /** Set for a query to or from the DNS proxy, which has its own verdicts. */
  readonly isOfProxy: boolean
  /** The route, until an event has had it. Its traces take about 5 kB. */
  route: ConnectionRoute | undefined
  isUnaccepted?: true | undefined
}

/** The connections of a client to one port of a server, whose start is read. */
interface Inspected {
  path?: Path
  /** The last hello that has passed. */
  passed?: Hello | undefined
  /** The names that have passed before the sensor has reported the path. */
  early?: Map<string, SeenServerName> | undefined
}

/** The number of early names of an address whose lines the path completes. */
const earlyMax = 16
const silence: Hello = { name: '', isSilent: true }

const proxyAddresses: readonly string[] = [dnsProxyAddress, dnsProxyAddress6]

/** Turns the forwarder's reports into connections and gaps. */
export class TrafficStream extends Emitter<TrafficEvents> {
  readonly #recent: RecentContainers
  readonly #paths = new LRUCache<number, Path>({ max: trafficLimits.routes })
  readonly #inspected = new LRUCache<string, Inspected>({ max: trafficLimits.known })
  #epoch: number | undefined
  #reportedMs = Date.now()

  constructor(scope: Scope, reports: Source<TrafficReport>, recent: RecentContainers) {
    super()
    this.#recent = recent
    scope.watch({
      name: 'traffic-stream',
      source: reports,
      handle: (report) => {
        const gaps = this.#gapsOf(report)
        const connections = this.#connectionsOf(report)
        // The route was in a report that could not be handled.
        const lacksRoute = report.forwarded.some(({ id }) => !this.#paths.has(id))
        this.emit({ connections, gaps: lacksRoute ? [...gaps, gapOfAll('agent-failed')] : gaps })
      },
      // A report that was not handled cannot be read again.
      resync: () => this.emit({ connections: [], gaps: [gapOfAll('agent-failed')] }),
    })
  }

  #gapsOf({ losses, hasSensor, epoch }: TrafficReport): readonly Gap[] {
    const isRestarted = (this.#epoch ?? epoch) !== epoch
    const sinceMs = this.#reportedMs
    this.#epoch = epoch
    this.#reportedMs = Date.now()
    // The new worker uses the ids again.
    if (isRestarted) this.#inspected.clear()
    return [
      ...losses.map(
        ({ isUnsensed, ...loss }): Gap => ({
          ...loss,
          reason: isUnsensed ? 'no-sensor' : 'overload',
        }),
      ),
      ...(isRestarted ? [{ ...gapOfAll('agent-down'), sinceMs }] : []),
      ...(hasSensor ? [] : [gapOfAll('no-sensor')]),
    ]
  }

  #connectionsOf({
    forwarded,
    serverNames,
    denials,
    hasSensor,
  }: TrafficReport): readonly Connection[] {
    const isSensed = ({ isObserved, isReply, protocol }: Denial) =>
      hasSensor && isObserved && isReply !== true && protocol !== etherTypeArp
    return [
      ...forwarded.flatMap((packets) => this.#ofForwarded(packets)),
      ...serverNames.map((seen) => this.#ofServerName(seen)),
      ...denials.filter((denial) => !isSensed(denial)).map((denial) => this.#ofDenial(denial)),
    ]
  }

  #ofForwarded({ id, route, merged, ...counts }: Forwarded): readonly Connection[] {
    const wasUnaccepted = this.#paths.get(id)?.isUnaccepted === true
    if (route !== undefined)
      this.#paths.set(id, {
        id,
        route,
        ends: this.#endsOf(route),
        isInspected: route.isInspected === true,
        isOfProxy:
          isOfServicePort(route.from) ||
          (route.sent.dstPort === dnsPort && proxyAddresses.includes(route.sent.dst)),
      })
    const path = this.#paths.get(id)
    if (path === undefined) return []
    if (path.isOfProxy) {
      // No event takes this route, and nearly every container has one.
      path.route = undefined
      return []
    }
    path.isUnaccepted = counts.isUnaccepted
    const { client, server } = path.ends
    const dnsNames = merged ? [] : this.#recent.dnsNames(client.port, server.address)
    const connection = { ...path.ends, ...counts, merged, dnsNames, path: takeRoute(path) }
    return path.isInspected && merged === undefined
      ? this.#ofInspected(connection, path, wasUnaccepted)
      : [connection]
  }

  #ofInspected(connection: Connection, path: Path, wasUnaccepted: boolean): readonly Connection[] {
    const key = keyOf(connection.client.port, connection.server.address, connection.port)
    const isContinued = connection.connections === 0
    // A connection that continues without a SYN has started before this worker.
    const inspected = this.#inspected.get(key) ?? { passed: isContinued ? silence : undefined }
    this.#inspected.set(key, { passed: inspected.passed, path })
    // The event of a silent hello may have preceded the news that the server has accepted its connection.
    const isConfirmed = wasUnaccepted && inspected.passed?.isSilent === true
    const earlierHello = isContinued || isConfirmed ? inspected.passed : undefined
    const completed = [...(inspected.early?.values() ?? [])].map((seen) =>
      this.#withName({ ...seen, connections: 0 }, path),
    )
    return [{ ...connection, unattributed: { earlierHello } }, ...completed]
  }

  #endsOf({ from, sent, trip, observedBy }: ConnectionRoute): Ends {
    const { receiver = '', received, arrival, there } = trip
    const bridgeOf = (port: string) =>
      this.#recent.network(this.#recent.endpoint(port)?.network ?? '')?.bridge
    // A load balancer evaluates the list before it hides a client on the server's own network.
    const isHairpin =
      there.typedSteps.some(({ code }) => code === 'balance-new' || code === 'balance-existing') &&
      bridgeOf(from) === bridgeOf(receiver)
    const ends = {
      client: { port: from, address: sent.src },
      server: { port: receiver, address: sent.dst },
      protocol: sent.protocol,
      port: sent.dstPort,
      arrival: received && { source: isHairpin ? sent.src : received.src, port: received.dstPort },
    }
    if (observedBy !== undefined)
      return { ...ends, verdict: 'observed', cause: { reason: 'rule-observed', by: observedBy } }
    if (arrival?.outcome !== 'drop') return { ...ends, verdict: 'allowed' }
    // The server's host drops what this host has forwarded.
    return {
      ...ends,
      verdict: 'denied',
      cause: { reason: arrival.reasonCode ?? 'rule-drop', by: arrival.refusedBy },
    }
  }

  #ofServerName(seen: SeenServerName): Connection {
    const { from, dst, port, name, verdict } = seen
    if (verdict === 'denied' || dst === '') return this.#withName(seen, undefined)
    const inspected = this.#inspected.get(keyOf(from, dst, port)) ?? {}
    this.#inspected.set(keyOf(from, dst, port), inspected)
    const connection = this.#withName(seen, inspected.path)
    inspected.passed = connection.hello
    if (inspected.path === undefined) inspected.early ??= new Map()
    if (inspected.early !== undefined && inspected.early.size < earlyMax)
      inspected.early.set(name, seen)
    return connection
  }

  #withName(seen: SeenServerName, path: Path | undefined): Connection {
    const { from, src, dst, port, name, isSilent = false, isExcess, verdict } = seen
    const { connections, firstMs, lastMs } = seen
    const resolved = this.#recent.dnsNames(from, dst)
    // A container chooses the name, so it replaces those of the address only if it is one of them, or the cause.
    const isMeant = name !== '' && (seen.isByName === true || resolved.includes(name))
    const isByPath = path?.ends.cause !== undefined && seen.isByName !== true
    return {
      client: { port: from, address: src },
      server: { port: '', address: dst },
      protocol: protoTcp,
      port,
      verdict,
      ...path?.ends,
      ...(!isByPath && { verdict, cause: causeOf(seen) }),
      dnsNames: isMeant ? [name] : resolved,
      hello: { name, isSilent, isExcess },
      ...(isSilent && (path === undefined || path.isUnaccepted) && { isUnaccepted: true }),
      path: path && takeRoute(path),
      connections,
      packets: connections,
      firstMs,
      lastMs,
    }
  }

  #ofDenial(denial: Denial): Connection {
    const {
      from,
      to,
      src,
      dst,
      protocol,
      port,
      reason,
      by,
      isReply,
      isSynAck,
      packets,
      firstMs,
      lastMs,
    } = denial
    return {
      client: { port: from, address: src },
      server: { port: to, address: dst },
      protocol,
      port,
      dnsNames: this.#recent.dnsNames(from, dst),
      verdict: denial.isObserved ? 'observed' : 'denied',
      cause: { reason, by, isReply, isSynAck },
      // A list rejects a TCP connection, so it has one packet.
      connections: protocol === protoTcp && isReply !== true ? packets : 0,
      packets,
      firstMs,
      lastMs,
    }
  }
}

function keyOf(from: string, dst: string, port: number): string {
  return `${from} ${dst} ${port}`
}

function takeRoute(path: Path): Connection['path'] {
  const { id, route } = path
  path.route = undefined
  return { id, route }
}

function causeOf({ verdict, isByName, isSilent, by = '' }: SeenServerName): Cause | undefined {
  if (verdict === 'allowed') return undefined
  if (isByName === true) return { reason: 'server-name', by }
  if (verdict === 'observed') return { reason: 'rule-observed', by }
  return { reason: isSilent ? 'tls-limit' : 'rule-reject', by }
}

function gapOfAll(reason: Gap['reason']): Gap {
  return { port: '', of: 'sent', reason }
}
