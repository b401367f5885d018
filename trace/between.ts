/** `midonet trace A B`: the path of a connection between two named ends, with a verdict. */

import type { PathView } from '../api/console-view.ts'
import type { RoundTrip } from '../forwarder/observe/round-trip.ts'
import { lookUpNames, type Names } from '../names/names.ts'
import {
  type AllowingEntry,
  allowingEntries,
  entriesText,
  listDirectionOf,
  quoteList,
} from '../policy/decision.ts'
import { nameOfMember } from '../topology/member-view.ts'
import { policyInForce } from '../topology/policy/in-force.ts'
import type { Reader } from '../topology/store/store.ts'
import { withSecondList } from './both-lists.ts'
import type { TraceDependencies } from './dependencies.ts'
import {
  assumeLookup,
  dependsOnRemoteLookups,
  isUnlisted,
  mayMatchByAddress,
  withAssumedAddress,
  withRemoteLookups,
  withUnopened,
} from './dns-name.ts'
import { follow } from './follow.ts'
import { findListener } from './listener.ts'
import { bypassNotes, choiceNotes, memberNotes, nameNotes } from './notes.ts'
import {
  type AtHost,
  type AtPort,
  clientPort,
  denied,
  type Path,
  type Unchecked,
  withUnchecked,
} from './path.ts'
import { directionsOf, packetText } from './render.ts'
import { type Directory, type PathRequest, requestOf } from './request.ts'
import {
  decisivePath,
  resultOf,
  separateRouters,
  type Verdict,
  verdictOf,
  verdictText,
} from './verdict.ts'

/** The source ports that a trace tries after the default one. */
const otherPortsMax = 8

/** The response to `POST /path`. The fields of `RoundTrip` describe the last leg through virtual devices. */
export interface PathResponse extends Partial<RoundTrip>, PathView {
  /** The verdict as a typed value. */
  readonly typedVerdict: Verdict
  /** The entries of ingress and egress lists that allow the request. */
  readonly entries: readonly AllowingEntry[]
  /** The complete trace as text. */
  readonly text: string
}

/** Traces a request and its reply between two ends. @throws TracePacketError if they are not valid */
export async function traceBetween(
  dependencies: TraceDependencies,
  directory: Directory,
  ends: { readonly from: string; readonly to: string },
): Promise<PathResponse> {
  const { reader } = dependencies
  const request = await requestOf(dependencies, directory, ends)
  const { before, packet, dnsName } = request
  const followed = await followRequest(dependencies, directory, request)
  const received = followed.map((path) => checkReceiver(reader, request, path))
  const probed = (await dependencies.hosts?.check(received)) ?? received
  const paths = await withBothLists(dependencies, request, probed)
  const path = decisivePath(paths) ?? before
  const names = withInfrastructure(reader, directory.names)
  const typedVerdict = verdictOf(paths)
  const verdict = verdictText(typedVerdict, ends, names)
  const result = resultOf(typedVerdict)
  const ways = withLookup(reader, request, directionsOf(reader, ends, path, names))
  const trips = path.legs.flatMap((leg) => (leg.kind === 'port' ? leg.trip : []))
  const entries = allowingEntries(reader, trips)
  const shown =
    dnsName?.isAssumed && path.legs.length === 0 ? { ...packet, dst: dnsName.name } : packet
  const remarks = [
    ...(entries.length === 0 ? [] : [`Allowed by ${entriesText(entries)}.`]),
    ...observeNotes(dependencies, request, trips),
    ...bypassNotes(reader, request, names),
    ...nameNotes(reader, request, names),
  ].filter(() => path.failure === undefined)
  const notes = [
    ...choiceNotes(reader, request, names),
    ...memberNotes(dependencies, path, names),
    ...remarks,
  ]
  const needsListener = result === 'reachable' && packet.dstPort !== 0
  const listener = needsListener ? findListener(dependencies, packet.protocol, paths) : undefined
  const text = [
    verdict,
    ...notes,
    ...ways.flatMap(({ steps }, at) => [
      '',
      at === 0 ? `request: ${packetText(shown)}` : 'reply:',
      ...steps.map((step) => `  ${step}`),
    ]),
    ...(needsListener
      ? ['', 'Only the network was checked. A process must also listen on the port.']
      : []),
  ].join('\n')
  return { ...trips.at(-1), ways, verdict, result, notes, listener, typedVerdict, entries, text }
}

/** Returns a sentence if the request, its reply, or the lookup of its name passes only because of observe mode. */
function observeNotes(
  dependencies: TraceDependencies,
  { start, dnsName }: PathRequest,
  trips: readonly RoundTrip[],
): readonly string[] {
  const chains = observingChains(trips.flatMap(({ there, arrival }) => [there, arrival]))
  const ofReply = observingChains(trips.flatMap(({ back, backArrival }) => [back, backArrival]))
  if (chains.length === 0 && ofReply.length > 0)
    return ['Without observe mode, the replies would be dropped.']
  const client = dependencies.reader.get('endpoint', dnsName?.client)
  const isObservedName =
    dnsName !== undefined &&
    client?.policy?.observes === true &&
    isUnlisted(dependencies.reader, client, dnsName.name)
  // A request that the DNS entries allow can be for the target of a CNAME record, whose lookup passes too.
  if (chains.length === 0)
    return isObservedName
      ? [`Without observe mode, the lookup of ${dnsName.name} may be denied.`]
      : []
  const isDoubtful =
    start?.kind === 'port' &&
    chains.every((chain) => listDirectionOf(chain) === 'egress') &&
    (dnsName?.isAssumed === true
      ? !isObservedName && mayMatchByAddress(dependencies.reader, start)
      : dependsOnRemoteLookups(dependencies, start))
  return [`Without observe mode, the connection ${isDoubtful ? 'may' : 'would'} be denied.`]
}

/** Returns the ids of the chains that let a packet pass only because they are in observe mode. */
function observingChains(traces: readonly RoundTrip['back'][]): readonly string[] {
  return traces
    .flatMap((trace) => trace?.typedSteps ?? [])
    .flatMap((step) => (step.code === 'observe-only' ? step.chain.id : []))
}

/** Follows a request, and withdraws the conclusions that depend on lookups which this host does not know. */
async function followRequest(
  dependencies: TraceDependencies,
  { lookups }: Directory,
  { start, before, dnsName }: PathRequest,
): Promise<readonly Path[]> {
  if (start === undefined) return [before]
  if (start.kind === 'host') return followAnyPort(dependencies, start, before)
  if (dnsName?.isAssumed !== true) {
    const paths = await followAnyPort(dependencies, start, before)
    const names = dnsName ? [dnsName.name] : (lookups?.namesOf(start.port, start.packet.dst) ?? [])
    const expired = lookups?.expiredNamesOf(start.port, start.packet.dst)
    return paths.map((path) =>
      withUnopened(
        dependencies.reader,
        start,
        names,
        withRemoteLookups(dependencies, start, path),
        expired,
      ),
    )
  }
  const paths = await followAnyPort(assumeLookup(dependencies, start, dnsName.name), start, before)
  return paths.map((path) => withAssumedAddress(dependencies.reader, start, dnsName.name, path))
}

/** Names both lists in the denial that the verdict quotes, if neither allows the request. */
async function withBothLists(
  dependencies: TraceDependencies,
  { start }: PathRequest,
  paths: readonly Path[],
): Promise<readonly Path[]> {
  const decisive = decisivePath(paths)
  if (start?.kind !== 'port' || decisive?.failure?.code !== 'request-denied') return paths
  const cause = await withSecondList(dependencies, start, decisive.failure.cause)
  return paths.map((path) => (path === decisive ? denied(path, cause) : path))
}

/** Adds the lookup of a DNS name as the first step of the request. */
function withLookup(
  reader: Reader,
  { dnsName, packet, before }: PathRequest,
  ways: PathView['ways'],
): PathView['ways'] {
  if (dnsName === undefined) return ways
  const { name, isAssumed, client } = dnsName
  const endpoint = reader.get('endpoint', client)
  const egress = policyInForce(reader, endpoint)?.egress ?? []
  const resolver = endpoint?.usesDnsProxy ? 'DNS proxy' : 'DNS'
  const step =
    before.failure?.code === 'request-denied' && before.failure.cause.code === 'policy'
      ? `the lookup of ${name} is denied: no entry matches in ${quoteList(egress)}`
      : isAssumed
        ? `no lookup of ${name} is known, so the trace assumes the public address ${packet.dst}`
        : `the container has resolved ${name} to ${packet.dst}`
  return ways.map((way, at) =>
    at === 0 ? { ...way, steps: [`${resolver}: ${step}`, ...way.steps] } : way,
  )
}

/**
 * Follows a request as a new connection. The default source port, or the one that SNAT gives it, may coincide with that
 * of a real connection, so a few others are tried if the trace shows signs of that.
 */
async function followAnyPort(
  dependencies: TraceDependencies,
  start: AtPort | AtHost,
  before: Path,
): Promise<readonly Path[]> {
  const { packet } = start
  const last = packet.srcPort === clientPort ? clientPort + otherPortsMax : packet.srcPort
  for (let { srcPort } = packet; ; srcPort++) {
    const paths = await follow(dependencies, { ...start, packet: { ...packet, srcPort } }, before)
    if (srcPort === last || !paths.some(mayCoincide)) return paths
  }
}

/** Returns whether a real connection may have translated the reply, or has selected the pool member. */
function mayCoincide({ failure, legs }: Path): boolean {
  if (failure?.code === 'reply-denied' && failure.cause.code === 'reply-misrouted') return true
  return legs.some(
    (leg) =>
      leg.kind === 'port' &&
      leg.trip.there.typedSteps.some(({ code }) => code === 'balance-existing'),
  )
}

/** Adds the names of hosts, uplinks and pool members. */
export function withInfrastructure(reader: Reader, names: Names): Names {
  const memberName = (id: string) => {
    const member = reader.get('poolMember', id)
    return member && nameOfMember(reader, member, names)
  }
  return lookUpNames(
    (id) =>
      names.get(id) ??
      (reader.get('uplink', id) && 'uplink') ??
      reader.get('host', id)?.name ??
      memberName(id),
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
function checkReceiver(reader: Reader, { clients, servers }: PathRequest, path: Path): Path {
  const { receiver, failure, legs } = path
  if (servers.length === 0 || servers.some(({ id }) => id === receiver)) return path
  const trip = legs.findLast((leg) => leg.kind === 'port')?.trip
  if (servers.some(({ id }) => id === trip?.receiver || hasReachedPort(trip, id))) return path
  // The route of another container's reply cannot take the request any further.
  const unchecked = path.unchecked.filter((part) => !isRouteOf(receiver, part))
  const separate = separateRouters(reader, clients, servers)
  if (separate !== undefined && !mayBeJoined({ ...path, unchecked })) return denied(path, separate)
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

function isRouteOf(port: string | undefined, part: Unchecked): boolean {
  const isRoute = part.code === 'container-routes' || part.code === 'container-interface'
  return isRoute && part.port === port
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
