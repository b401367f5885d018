/**
 * The one stream of this host's connections. The forwarder has three witnesses, and some connections pass several. The
 * stream takes each verdict from the one that knows it:
 *
 *   the sensor         forwarded packets, also those that only observe mode lets pass
 *   the TLS inspector  connections whose verdict depends on their server name; the sensor adds their packets
 *   the denials        dropped packets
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
import type { Cause, Connection, Gap, TrafficEvents } from './connection.ts'

/** The part of a connection that its route decides. */
type Ends = Pick<
  Connection,
  'client' | 'server' | 'protocol' | 'port' | 'arrival' | 'verdict' | 'cause'
>
type Counts = Pick<Connection, 'connections' | 'packets' | 'firstMs' | 'lastMs'>

/** An entry of the sensor. */
interface Path {
  readonly id: number
  readonly ends: Ends
  readonly isInspected: boolean
  /** Every query reaches the DNS proxy, which has its own verdicts. */
  readonly isToProxy: boolean
  /** The route, until an event has had it. Its traces take about 5 kB. */
  route: ConnectionRoute | undefined
}

/** The connections of a client to one port of a server, whose start the agent reads. */
interface Inspected {
  path?: Path
  /** The last server name that has passed. */
  passed?: SeenServerName
  /** The packets that wait for the first name to pass. */
  packets: number
}

const proxyAddresses: readonly string[] = [dnsProxyAddress, dnsProxyAddress6]

/** Turns the forwarder's reports into connections and gaps. */
export class TrafficStream extends Emitter<TrafficEvents> {
  readonly #recent: RecentContainers
  readonly #paths = new LRUCache<number, Path>({ max: trafficLimits.routes })
  readonly #inspected = new LRUCache<string, Inspected>({ max: trafficLimits.known })
  #epoch: number | undefined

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
    this.#epoch = epoch
    // The new worker uses the ids again.
    if (isRestarted) this.#inspected.clear()
    return [
      ...losses.map(
        ({ isUnsensed, ...loss }): Gap => ({
          ...loss,
          reason: isUnsensed ? 'no-sensor' : 'overload',
        }),
      ),
      ...(isRestarted ? [gapOfAll('agent-down')] : []),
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
      ...forwarded.flatMap((packets) => this.#ofForwarded(packets) ?? []),
      ...serverNames.map((seen) => this.#ofServerName(seen)),
      ...denials.filter((denial) => !isSensed(denial)).map((denial) => this.#ofDenial(denial)),
    ]
  }

  #ofForwarded({ id, route, merged, ...counts }: Forwarded): Connection | undefined {
    if (route !== undefined)
      this.#paths.set(id, {
        id,
        route,
        ends: this.#endsOf(route),
        isInspected: route.isInspected === true,
        isToProxy: route.sent.dstPort === dnsPort && proxyAddresses.includes(route.sent.dst),
      })
    const path = this.#paths.get(id)
    if (path === undefined) return undefined
    if (path.isToProxy) {
      // No event takes this route, and nearly every container has one.
      path.route = undefined
      return undefined
    }
    const { client, server, port } = path.ends
    const dnsNames = merged ? [] : this.#recent.dnsNames(client.port, server.address)
    const connection = { ...path.ends, ...counts, merged, dnsNames }
    if (!path.isInspected || merged !== undefined) return { ...connection, path: takeRoute(path) }
    // The previous agent has verified a connection that continues without a SYN.
    if (counts.connections === 0 && !this.#inspected.has(keyOf(client.port, server.address, port)))
      return { ...connection, path: takeRoute(path), hello: { name: '', isSilent: true } }
    const inspected = this.#inspectedAt(keyOf(client.port, server.address, port))
    inspected.path = path
    if (inspected.passed !== undefined)
      return this.#withName(inspected.passed, path, { ...counts, connections: 0 })
    inspected.packets += counts.packets
    return undefined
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

  #inspectedAt(key: string): Inspected {
    const inspected = this.#inspected.get(key) ?? { packets: 0 }
    this.#inspected.set(key, inspected)
    return inspected
  }

  #ofServerName(seen: SeenServerName): Connection {
    const { from, dst, port, verdict, connections, firstMs, lastMs } = seen
    const counts = { connections, packets: connections, firstMs, lastMs }
    const inspected = this.#inspectedAt(keyOf(from, dst, port))
    if (verdict === 'denied') return this.#withName(seen, undefined, counts)
    const { path, packets } = inspected
    inspected.passed = seen
    inspected.packets = 0
    return this.#withName(seen, path, path === undefined ? counts : { ...counts, packets })
  }

  #withName(seen: SeenServerName, path: Path | undefined, counts: Counts): Connection {
    const { from, src, dst, port, name, isSilent = false, isExcess, verdict } = seen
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
      path: path && takeRoute(path),
      ...counts,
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
