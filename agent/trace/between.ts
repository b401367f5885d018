/** `midonet trace A B`: the path of a connection between two named ends, with a verdict. */

import type { PathView } from '../../api/console-view.ts'
import type { RoundTrip } from '../../forwarder/observe/round-trip.ts'
import { lookUpNames, type Names } from '../../text/names.ts'
import type { Reader } from '../../topology/store/store.ts'
import { follow } from './follow.ts'
import { type AtHost, type AtPort, clientPort, denied, type Path, withUnchecked } from './path.ts'
import { directionsOf, packetText } from './render.ts'
import { type Directory, requestOf, type TraceRequest } from './request.ts'
import {
  decisivePath,
  resultOf,
  separateRouters,
  type Verdict,
  verdictOf,
  verdictText,
} from './verdict.ts'
import type { TraceWorld } from './world.ts'

/** The response to `POST /path`. The fields of `RoundTrip` describe the last leg through virtual devices. */
export interface PathResponse extends Partial<RoundTrip>, PathView {
  /** The verdict as a typed value. */
  readonly typedVerdict: Verdict
  /** The complete trace as text. */
  readonly text: string
}

/** Traces a request and its reply between two ends. @throws TracePacketError if they are not valid */
export async function traceBetween(
  world: TraceWorld,
  directory: Directory,
  ends: { readonly from: string; readonly to: string },
): Promise<PathResponse> {
  const { reader } = world
  const request = await requestOf(world, directory, ends)
  const { start, before, packet } = request
  const followed = start === undefined ? [before] : await followAnyPort(world, start, before)
  const paths = followed.map((path) => checkReceiver(reader, request, path))
  const path = decisivePath(paths) ?? before
  const names = withInfrastructure(reader, directory.names)
  const typedVerdict = verdictOf(paths)
  const [verdict, result] = [verdictText(typedVerdict, ends, names), resultOf(typedVerdict)]
  const ways = directionsOf(reader, ends, path, names)
  const text = [
    verdict,
    ...ways.flatMap(({ steps }, at) => [
      '',
      at === 0 ? `request: ${packetText(packet)}` : 'reply:',
      ...steps.map((step) => `  ${step}`),
    ]),
    ...(result === 'reachable' && packet.dstPort !== 0
      ? ['', 'Only the network was checked. A process must also listen on the port.']
      : []),
  ].join('\n')
  const trip = path.legs.findLast((leg) => leg.kind === 'port')?.trip
  return { ...trip, ways, verdict, result, typedVerdict, text }
}

/**
 * Follows a request. If its reply is misrouted, another source port is tried, because the default one may coincide
 * with a real connection whose NAT then applies to the reply.
 */
async function followAnyPort(
  world: TraceWorld,
  start: AtPort | AtHost,
  before: Path,
): Promise<readonly Path[]> {
  const paths = await follow(world, start, before)
  const isMisrouted = ({ failure }: Path) =>
    failure?.code === 'reply-denied' && failure.cause.code === 'reply-misrouted'
  const { packet } = start
  if (packet.srcPort !== clientPort || !paths.some(isMisrouted)) return paths
  return follow(world, { ...start, packet: { ...packet, srcPort: packet.srcPort + 1 } }, before)
}

/** Adds the names of hosts and uplinks. */
export function withInfrastructure(reader: Reader, names: Names): Names {
  return lookUpNames(
    (id) => names.get(id) ?? (reader.get('uplink', id) && 'uplink') ?? reader.get('host', id)?.name,
    () => [
      ...[...reader.list('host'), ...reader.list('uplink')].map(({ id }) => id),
      ...names.keys(),
    ],
  )
}

/**
 * Checks that a request for a named container arrives there. Isolated networks may use the same addresses, so it
 * can also reach another container, the host or an external network.
 */
function checkReceiver(reader: Reader, { clients, servers }: TraceRequest, path: Path): Path {
  const { receiver, failure, unchecked, legs } = path
  if (servers.length === 0 || servers.some(({ id }) => id === receiver)) return path
  const trip = legs.findLast((leg) => leg.kind === 'port')?.trip
  if (servers.some(({ id }) => id === trip?.receiver || hasReachedPort(trip, id))) return path
  const separate = separateRouters(reader, clients, servers)
  if (separate !== undefined && !mayBeJoined(path)) return denied(path, separate)
  // The host may route the address to another tenant, which has no such container.
  const harmless = [
    'firewall',
    'other-driver',
    'external',
    ...(clients.length === 0 ? ['unresolved'] : []),
  ]
  const isAway = unchecked.some(({ code }) => !harmless.includes(code))
  if (failure !== undefined || isAway) return path
  if (receiver !== undefined && clients.length > 0)
    return withUnchecked(path, { code: 'other-receiver', port: receiver })
  return denied(path, { code: 'not-routed', network: servers[0]?.network ?? '' })
}

/** Returns whether a request was denied at the port `id`. */
function hasReachedPort(trip: RoundTrip | undefined, id: string): boolean {
  return (
    trip?.there.typedSteps.some((step) => step.code === 'mac-lookup' && step.port === id) === true
  )
}

/** Returns whether something other than the networks' routers may connect the containers, such as a VPN or BGP. */
function mayBeJoined({ unchecked, failure }: Path): boolean {
  if (
    unchecked.some(({ code }) =>
      ['behind-port', 'container-interface', 'container-routes'].includes(code),
    )
  )
    return true
  // A rule or route that the user made for a custom topology is the more specific cause.
  return failure?.code === 'request-denied' && ['rule', 'route'].includes(failure.cause.code)
}
