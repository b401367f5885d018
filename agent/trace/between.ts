/** `midonet trace A B`: the round trip between two named endpoints, with a verdict. */

import type { PathDirection, PathHop, PathView } from '../../api/console-view.ts'
import type { RoundTrip } from '../../forwarder/observe/round-trip.ts'
import type { TraceResult } from '../../forwarder/observe/trace.ts'
import type { TraceStep } from '../../simulator/explain/step.ts'
import { stepText } from '../../simulator/explain/step-text.ts'
import { type Names, replaceIds } from '../../text/names.ts'
import type { Reader } from '../../topology/store/store.ts'
import { denyReasonText } from '../flows/deny-reason.ts'
import {
  type ContainerNames,
  findTraceTarget,
  type TraceEnd,
  type TraceTarget,
} from './endpoint.ts'
import { type PacketEnd, TracePacketError, tracePacketOf } from './packet.ts'
import { adviceFor, findPublished, outside, type PublishedEnd } from './published.ts'
import { findDenial, tunnelDownText, type Verdict, verdictOf, verdictText } from './verdict.ts'

/** The response to `POST /path`. */
export interface PathResponse extends RoundTrip, PathView {
  /** The verdict as one sentence. */
  readonly verdict: string
  /** The verdict as a typed value. */
  readonly typedVerdict: Verdict
  /** The complete trace as text. */
  readonly text: string
}

/** The ephemeral source port of the traced client. */
const clientPort = 32_768

/** Traces a request and its reply between two endpoints. @throws TracePacketError if they are not valid */
export async function traceBetween(
  reader: Reader,
  ends: { readonly from: string; readonly to: string },
  names: ContainerNames,
  traceRoundTrip: (port: string, packet: string) => Promise<RoundTrip>,
): Promise<PathResponse> {
  const { port, protocol, src, dst, published } = requestOf(reader, ends, names)
  const packet = tracePacketOf(reader, port, {
    protocol,
    src: { address: src, port: clientPort },
    dst,
  })
  const roundTrip = await traceRoundTrip(port, packet)
  const hosts = reader.list('host').map(({ id, name }) => [id, name] as const)
  const known = new Map([...hosts, ...names])
  const typedVerdict = verdictOf(reader, roundTrip)
  const verdict = verdictText(typedVerdict, ends, known)
  const { there, arrival, back } = roundTrip
  const linesOf = (trace: TraceResult | undefined) =>
    trace?.typedSteps.map((step) => `  ${stepText(step, known)}`) ?? []
  const text = [
    verdict,
    '',
    `request: ${protocol} ${src} -> ${dst.address}${dst.port === 0 ? '' : `:${dst.port}`}`,
    ...(published === undefined ? [] : [`  ${publishedText(published, known)}`]),
    ...linesOf(there),
    ...linesOf(arrival),
    ...(back === undefined ? [] : ['', 'reply:', ...linesOf(back)]),
  ].join('\n')
  const ways = directionsOf(reader, ends, roundTrip, known)
  return { ...roundTrip, ways, verdict, typedVerdict, text }
}

function publishedText({ uplink, publication }: PublishedEnd, names: Names): string {
  const host = replaceIds(uplink.host, names)
  return `host ${host}: published port ${publication.hostPort} is forwarded to the router's uplink`
}

function directionsOf(
  reader: Reader,
  { from, to }: { readonly from: string; readonly to: string },
  { there, arrival, back, path }: RoundTrip,
  names: Names,
): readonly PathDirection[] {
  const tunnelProblem = path?.isSilent === true ? tunnelDownText(path.host, names) : undefined
  const describe = (...traces: readonly TraceResult[]) => {
    const [cause] = traces.flatMap((trace) => findDenial(reader, trace) ?? [])
    const steps = traces.flatMap(({ typedSteps }) => typedSteps)
    return {
      steps: steps.map((step) => stepText(step, names)),
      hops: hopsOf(steps, names),
      refusal: cause === undefined ? tunnelProblem : denyReasonText(cause, names),
    }
  }
  const request = { from, to, ...describe(there, ...(arrival ? [arrival] : [])) }
  if (back === undefined || request.refusal !== undefined) return [request]
  return [request, { from: to, to: from, ...describe(back) }]
}

/** Returns the devices and remote hosts that steps mention, without consecutive duplicates. */
function hopsOf(steps: readonly TraceStep[], names: Names): readonly PathHop[] {
  const hops = steps.flatMap((step): PathHop | [] => {
    if ('bridge' in step) return { kind: 'bridge', ...step.bridge }
    if ('router' in step) return { kind: 'router', ...step.router }
    return step.code === 'tunnel-output' ? { kind: 'host', id: step.host, name: step.host } : []
  })
  return hops
    .filter(({ kind, id }, at) => kind !== hops[at - 1]?.kind || id !== hops[at - 1]?.id)
    .map((hop) => ({ ...hop, name: replaceIds(hop.name, names) }))
}

/** The packet to trace and its ingress port. */
interface TraceRequest {
  readonly port: string
  readonly protocol: string
  readonly src: string
  readonly dst: PacketEnd
  /** The published port through which the host forwards the packet to `port`. */
  readonly published?: PublishedEnd
}

function requestOf(
  reader: Reader,
  ends: { readonly from: string; readonly to: string },
  names: ContainerNames,
): TraceRequest {
  const isOutside = ends.from === outside.name
  const from = isOutside ? undefined : findTraceTarget(reader, ends.from, names)
  const published = findPublished(reader, ends.to)
  if (published !== undefined) return publishedRequest(from, published)
  const bare = /^:(\d+)(?:\/(tcp|udp))?$/.exec(ends.to)
  if (bare !== null)
    throw new TracePacketError(
      `no container publishes ${bare[2] ?? 'tcp'} port ${bare[1]}; midonet status lists the published ports`,
    )
  const to = findTraceTarget(reader, ends.to, names)
  const isExternal = from === undefined || from.ends.every(({ port }) => port === undefined)
  if (isExternal) throw new TracePacketError(adviceFor(reader, to))
  const pair = chooseEnds(reader, from.ends, to.ends)
  if (pair === undefined) throw new TracePacketError(unjoined(ends))
  return {
    port: pair.port,
    protocol: to.service?.protocol ?? (to.service === undefined ? 'icmp' : 'tcp'),
    src: pair.src,
    dst: { address: pair.dst, port: to.service?.port ?? 0 },
  }
}

/** Builds the request to a published port. A container's request reaches the uplink with the host's address. */
function publishedRequest(from: TraceTarget | undefined, published: PublishedEnd): TraceRequest {
  const { uplink, publication, dst } = published
  const { protocol } = publication
  const [end] = from?.ends ?? []
  const [host = ''] = uplink.hostAddress.split('/')
  const client = end?.port === undefined ? (end?.addresses[0] ?? outside.address) : host
  return {
    port: uplink.id,
    protocol,
    src: client,
    dst,
    published,
  }
}

/** Selects the closest pair of addresses of the same family, preferring one network and then one router. */
function chooseEnds(reader: Reader, from: readonly TraceEnd[], to: readonly TraceEnd[]) {
  const pairs = from.flatMap((a) =>
    to.flatMap((b) =>
      b.addresses.flatMap((dst) => {
        const src = a.addresses.find((one) => one.includes(':') === dst.includes(':'))
        if (a.port === undefined || src === undefined || a.port === b.port) return []
        const isSameNetwork = a.network !== undefined && a.network === b.network
        const isJoined = routerOf(reader, a) === routerOf(reader, b)
        return [{ port: a.port, src, dst, distance: isSameNetwork ? 0 : isJoined ? 1 : 2 }]
      }),
    ),
  )
  return pairs.toSorted((a, b) => a.distance - b.distance)[0]
}

function routerOf(reader: Reader, { network }: TraceEnd): string | undefined {
  return network === undefined ? undefined : reader.get('network', network)?.router
}

function unjoined({ from, to }: { readonly from: string; readonly to: string }): string {
  return `${from} and ${to} are the same endpoint, or have no addresses of the same family`
}
