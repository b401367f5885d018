/** `midonet trace A B`: the path between two names, both ways, with its verdict first. */

import type { PathView } from '../../api/console-view.ts'
import type { Conversation } from '../../forwarder/observe/round-trip.ts'
import type { TraceResult } from '../../forwarder/observe/trace.ts'
import { replaceIds } from '../../text/names.ts'
import type { Reader } from '../../topology/store/store.ts'
import { causeOf } from '../flows/deny-reason.ts'
import {
  type ContainerNames,
  findTraceTarget,
  type TraceEnd,
  type TraceTarget,
} from './endpoint.ts'
import { type PacketEnd, TracePacketError, tracePacketOf } from './packet.ts'
import { adviceFor, findPublished, outside, type PublishedEnd } from './published.ts'
import { isRefused, verdictOf } from './verdict.ts'

export interface PathAnswer extends Conversation, PathView {
  /** One sentence. */
  readonly verdict: string
  /** All of it, for people. */
  readonly text: string
}

/** Of the port that a client chooses by itself. */
const clientPort = 32_768

/** @throws TracePacketError for ends that no path can be between */
export async function traceBetween(
  reader: Reader,
  ends: { readonly from: string; readonly to: string },
  names: ContainerNames,
  converse: (port: string, packet: string) => Promise<Conversation>,
): Promise<PathAnswer> {
  const { port, protocol, src, dst, notes } = questionOf(reader, ends, names)
  const packet = tracePacketOf(reader, port, {
    protocol,
    src: { address: src, port: clientPort },
    dst,
  })
  const conversation = await converse(port, packet)
  const verdict = verdictOf(reader, ends, conversation)
  const text = [
    verdict,
    '',
    `there: ${protocol} ${src} -> ${dst.address}${dst.port === 0 ? '' : `:${dst.port}`}`,
    ...notes.map((note) => `  ${note}`),
    ...stepsOf(conversation.there),
    ...(conversation.arrival === undefined ? [] : stepsOf(conversation.arrival)),
    ...(conversation.back === undefined ? [] : ['', 'back:', ...stepsOf(conversation.back)]),
  ].join('\n')
  const hosts = reader.list('host').map(({ id, name }) => [id, name] as const)
  const known = new Map([...hosts, ...names])
  const ways = waysOf(reader, ends, conversation).map((way) => ({
    ...way,
    steps: way.steps.map((step) => replaceIds(step, known)),
    refusal: way.refusal && replaceIds(way.refusal, known),
  }))
  return {
    ...conversation,
    ways,
    verdict: replaceIds(verdict, known),
    text: replaceIds(text, known),
  }
}

function waysOf(
  reader: Reader,
  { from, to }: { readonly from: string; readonly to: string },
  { there, arrival, back, path }: Conversation,
): PathView['ways'] {
  const wayOf = (...parts: readonly TraceResult[]) => {
    const refused = parts.find(isRefused)
    const lost = path?.isSilent === true ? 'nothing arrives through the tunnel' : undefined
    const refusal = refused ? causeOf(reader, refused.reason, refused.refusedBy) : lost
    return { steps: parts.flatMap(({ steps }) => steps), refusal }
  }
  const first = { from, to, ...wayOf(there, ...(arrival ? [arrival] : [])) }
  return back && !first.refusal ? [first, { from: to, to: from, ...wayOf(back) }] : [first]
}

/** A packet that asks whether one end reaches the other, and where it comes in. */
interface Question {
  readonly port: string
  readonly protocol: string
  readonly src: string
  readonly dst: PacketEnd
  /** What happens to it before. */
  readonly notes: readonly string[]
}

function questionOf(
  reader: Reader,
  ends: { readonly from: string; readonly to: string },
  names: ContainerNames,
): Question {
  const isOutside = ends.from === outside.name
  const from = isOutside ? undefined : findTraceTarget(reader, ends.from, names)
  const published = findPublished(reader, ends.to)
  if (published !== undefined) return publishedQuestion(from, published)
  const bare = /^:(\d+)(?:\/(tcp|udp))?$/.exec(ends.to)
  if (bare !== null)
    throw new TracePacketError(
      `no container publishes ${bare[2] ?? 'tcp'} port ${bare[1]}; midonet status lists those that do`,
    )
  const to = findTraceTarget(reader, ends.to, names)
  const isFar = from === undefined || from.ends.every(({ port }) => port === undefined)
  if (isFar) throw new TracePacketError(adviceFor(reader, to))
  const pair = chooseEnds(reader, from.ends, to.ends)
  if (pair === undefined) throw new TracePacketError(unjoined(ends))
  return {
    port: pair.port,
    protocol: to.service?.protocol ?? (to.service === undefined ? 'icmp' : 'tcp'),
    src: pair.src,
    dst: { address: pair.dst, port: to.service?.port ?? 0 },
    notes: [],
  }
}

/** A container that asks its own host comes back to the uplink as the host. */
function publishedQuestion(
  from: TraceTarget | undefined,
  { uplink, publication, dst }: PublishedEnd,
): Question {
  const { protocol, hostPort } = publication
  const [end] = from?.ends ?? []
  const [host = ''] = uplink.hostAddress.split('/')
  const client = end?.port === undefined ? (end?.addresses[0] ?? outside.address) : host
  return {
    port: uplink.id,
    protocol,
    src: client,
    dst,
    notes: [`host ${uplink.host}: port ${hostPort} is published, and goes by the router's uplink`],
  }
}

function stepsOf({ steps }: TraceResult): readonly string[] {
  return steps.map((step) => `  ${step}`)
}

/** Of ends with several addresses those that are nearest to each other: of one network, of one family. */
function chooseEnds(reader: Reader, from: readonly TraceEnd[], to: readonly TraceEnd[]) {
  const pairs = from.flatMap((a) =>
    to.flatMap((b) =>
      b.addresses.flatMap((dst) => {
        const src = a.addresses.find((one) => one.includes(':') === dst.includes(':'))
        if (a.port === undefined || src === undefined || a.port === b.port) return []
        const isNear = a.network !== undefined && a.network === b.network
        const isJoined = routerOf(reader, a) === routerOf(reader, b)
        return [{ port: a.port, src, dst, farness: isNear ? 0 : isJoined ? 1 : 2 }]
      }),
    ),
  )
  return pairs.toSorted((a, b) => a.farness - b.farness)[0]
}

function routerOf(reader: Reader, { network }: TraceEnd): string | undefined {
  return network === undefined ? undefined : reader.get('network', network)?.router
}

function unjoined({ from, to }: { readonly from: string; readonly to: string }): string {
  return `${from} and ${to} have no addresses of the same family, or are the same`
}
