/**
 * Who talks now and could not after a change. The simulator itself says so: on a copy of the topology in
 * which all ports are one host's, each conversation is traced before the change and after it.
 */
import { setImmediate } from 'node:timers/promises'
import type { Preview } from '../../api/console-view.ts'
import { applyOperations, type Operation } from '../../api/operation.ts'
import { type Conversation, traceConversation } from '../../forwarder/observe/round-trip.ts'
import { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import type { Names } from '../../text/names.ts'
import { type Endpoint, kinds } from '../../topology/model.ts'
import type { Talk } from '../../topology/schema/report.ts'
import { Overlay } from '../../topology/store/draft.ts'
import { Objects } from '../../topology/store/objects.ts'
import type { Change, Reader } from '../../topology/store/store.ts'
import { checkRules } from '../../topology/validate/validate.ts'
import { denyReasonText } from '../flows/deny-reason.ts'
import { TracePacketError, tracePacketOf } from '../trace/packet.ts'
import { findDenial } from '../trace/verdict.ts'

const host = 'preview'
const limits = { talks: 1_000, clientPort: 32_768 } as const

/** @throws what the transaction itself would be refused with */
export async function previewChange(
  reader: Reader,
  names: Names,
  talks: readonly Talk[],
  operations: readonly Operation[],
): Promise<Preview> {
  const { objects, topology } = copyOf(reader)
  const draft = new Overlay(objects)
  applyOperations(draft, operations)
  const changes = draft.changes()
  checkRules(changes, draft)
  const owners = ownersOf(objects)
  const nameOf = (address: string) => names.get(owners.get(address)?.[0]?.id ?? '') ?? address
  const passing = []
  for (const talk of talks.slice(0, limits.talks)) {
    for (const { port, packet } of packetsOf(objects, owners, talk)) {
      const trace = () => traceConversation(topology, port, packet, 0)
      const before = trace()
      if (refusalOf(objects, before) === undefined) passing.push({ talk, trace, before })
    }
    await setImmediate()
  }
  topology.apply({ revision: 1, changes })
  const isContainer = ({ receiver = '' }: Conversation) =>
    objects.get('endpoint', receiver) !== undefined
  const lost = passing.flatMap(({ talk, trace, before }) => {
    const after = trace()
    const cause =
      refusalOf(draft, after) ??
      (isContainer(before) && !isContainer(after)
        ? 'nothing has that address any more'
        : undefined) ??
      (owners.has(talk.src) ? undefined : findUnpublished(changes, talk))
    return cause === undefined
      ? []
      : { ...talk, from: nameOf(talk.src), to: nameOf(talk.dst), cause }
  })
  return { checked: passing.length, isPartial: talks.length > limits.talks, lost }
}

function copyOf(reader: Reader): { objects: Objects; topology: VirtualTopology } {
  const changes = kinds.flatMap((kind) =>
    // Kind and value come from the same list; the type system cannot see it.
    reader.list(kind).map((value) => ({ kind, id: value.id, value, before: undefined }) as Change),
  )
  const [objects, topology] = [new Objects(), new VirtualTopology(host)]
  objects.apply(changes)
  const here = changes.map((one) =>
    one.kind === 'binding' && one.value ? { ...one, value: { ...one.value, host } } : one,
  )
  topology.apply({ revision: 0, changes: here })
  for (const [at, { id }] of reader.list('binding').entries()) topology.setVport(id, at + 1)
  return { objects, topology }
}

/** By address; tenants may have the same one. */
function ownersOf(reader: Reader): ReadonlyMap<string, readonly Endpoint[]> {
  const owners = new Map<string, Endpoint[]>()
  for (const endpoint of reader.list('endpoint'))
    for (const address of [endpoint.address, endpoint.address6].flatMap(
      (cidr) => cidr?.split('/')[0] ?? [],
    ))
      owners.set(address, [...(owners.get(address) ?? []), endpoint])
  return owners
}

/** A conversation's first packet, at its container's port, or else at the way in to its destination. */
function packetsOf(
  reader: Reader,
  owners: ReturnType<typeof ownersOf>,
  { src, dst, protocol, port }: Talk,
) {
  const [receiver] = owners.get(dst) ?? []
  const vip = reader.list('vip').find(({ address }) => address === dst)
  const { router } =
    reader.get('network', receiver?.network ?? '') ??
    reader.get('loadBalancer', vip?.loadBalancer ?? '') ??
    {}
  const uplinks = reader
    .list('uplink')
    .filter((one) => one.router === router && one.host === (receiver ?? one).host)
  const ends = {
    protocol,
    src: { address: src, port: limits.clientPort },
    dst: { address: dst, port },
  }
  return (owners.get(src) ?? uplinks.slice(0, 1)).flatMap(({ id }) => {
    try {
      return { port: id, packet: tracePacketOf(reader, id, ends) }
    } catch (error) {
      if (error instanceof TracePacketError) return []
      throw error
    }
  })
}

function refusalOf(reader: Reader, { there }: Conversation): string | undefined {
  const cause = findDenial(reader, there)
  return cause && denyReasonText(cause)
}

/** The host's own half of a published port is not the simulator's. */
function findUnpublished(
  changes: readonly Change[],
  { dst, port, protocol }: Talk,
): string | undefined {
  for (const { kind, before, value } of changes) {
    if (kind !== 'vip' || before?.address !== dst || before.protocol !== protocol) continue
    const kept = value?.published?.map(({ hostPort }) => hostPort) ?? []
    const gone = before.published?.find((one) => one.port === port && !kept.includes(one.hostPort))
    if (gone !== undefined) return `port ${gone.hostPort} is no longer published`
  }
  return undefined
}
