/**
 * Change preview: finds the recent connections that a transaction would block or allow. Each connection is
 * simulated before and after the change, on a copy of the topology in which all ports are local.
 */
import { setImmediate } from 'node:timers/promises'
import type { ConnectionSummary, Preview } from '../../api/console-view.ts'
import { applyOperations, type Operation } from '../../api/operation.ts'
import { type RoundTrip, traceRoundTrip } from '../../forwarder/observe/round-trip.ts'
import type { Names } from '../../names/names.ts'
import { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { type Endpoint, kinds } from '../../topology/model.ts'
import { Overlay } from '../../topology/store/draft.ts'
import { Objects } from '../../topology/store/objects.ts'
import type { Change, Reader } from '../../topology/store/store.ts'
import { checkRules } from '../../topology/validate/validate.ts'
import { denyReasonText, protocolName } from '../../trace/deny-reason.ts'
import { TracePacketError, tracePacketOf } from '../../trace/packet.ts'
import { findDenial } from '../../trace/verdict.ts'
import { valueAt } from '../../values/lookup.ts'
import { describeRule } from '../inspect/rule-text.ts'

const host = 'preview'
const limits = { talks: 1_000, clientPort: 32_768 } as const

/**
 * Returns the connections among `talks` that the operations would block or allow, and the new rules.
 * @throws the error with which the store would reject the transaction
 */
export async function previewChange(
  reader: Reader,
  names: Names,
  talks: readonly ConnectionSummary[],
  operations: readonly Operation[],
): Promise<Preview> {
  const { objects, topology } = copyOf(reader)
  const draft = new Overlay(objects)
  applyOperations(draft, operations)
  const changes = draft.changes()
  checkRules(changes, draft)
  const owners = ownersOf(objects)
  const nameOf = (address: string) => valueAt(names, owners.get(address)?.[0]?.id) ?? address
  const changed = (talk: ConnectionSummary, cause: string) => ({
    ...talk,
    from: nameOf(talk.src),
    to: nameOf(talk.dst),
    cause,
  })
  const passing = []
  const denied = []
  for (const talk of talks.slice(0, limits.talks)) {
    for (const { port, packet } of packetsOf(objects, owners, talk)) {
      const trace = () => traceRoundTrip(topology, port, packet, 0)
      const before = trace()
      const cause = denyReasonOf(objects, before)
      if (cause === undefined) passing.push({ talk, trace, before })
      else denied.push({ talk, trace, cause })
    }
    await setImmediate()
  }
  topology.apply({ revision: 1, changes })
  const isContainer = ({ receiver = '' }: RoundTrip) =>
    objects.get('endpoint', receiver) !== undefined
  const lost = passing.flatMap(({ talk, trace, before }) => {
    const after = trace()
    const cause =
      denyReasonOf(draft, after) ??
      (isContainer(before) && !isContainer(after)
        ? 'no container has that address any longer'
        : undefined) ??
      (owners.has(talk.src) ? undefined : findUnpublished(changes, talk))
    return cause === undefined ? [] : changed(talk, cause)
  })
  const gained = denied.flatMap(({ talk, trace, cause }) =>
    denyReasonOf(draft, trace()) === undefined ? changed(talk, cause) : [],
  )
  const rules = newRules(draft, names, changes)
  return { rules, checked: passing.length, isPartial: talks.length > limits.talks, lost, gained }
}

function newRules(reader: Reader, names: Names, changes: readonly Change[]): Preview['rules'] {
  const created = changes.flatMap(
    (change) => (change.kind === 'rule' && !change.before && change.value) || [],
  )
  return created
    .sort((a, b) => a.position - b.position)
    .map((rule) => {
      const { protocol, ...narrowing } = rule.condition ?? {}
      const hasPorts = protocol === undefined || ['tcp', 'udp'].includes(protocolName(protocol.is))
      const isOpen =
        rule.action.kind === 'accept' && hasPorts && Object.keys(narrowing).length === 0
      return { text: describeRule(reader, names, rule), isOpen }
    })
}

function copyOf(reader: Reader): { objects: Objects; topology: VirtualTopology } {
  const changes = kinds.flatMap((kind) =>
    // The value always matches its kind, but the type system cannot express that.
    reader.list(kind).map((value) => ({ kind, id: value.id, value, before: undefined }) as Change),
  )
  const objects = new Objects()
  const topology = new VirtualTopology(host)
  objects.apply(changes)
  const here = changes.map((change) =>
    change.kind === 'binding' && change.value
      ? { ...change, value: { ...change.value, host } }
      : change,
  )
  topology.apply({ revision: 0, changes: here })
  for (const [at, { id }] of reader.list('binding').entries()) topology.setVport(id, at + 1)
  return { objects, topology }
}

/** Indexes the endpoints by address. Different tenants may use the same address. */
function ownersOf(reader: Reader): ReadonlyMap<string, readonly Endpoint[]> {
  const owners = new Map<string, Endpoint[]>()
  for (const endpoint of reader.list('endpoint'))
    for (const address of [endpoint.address, endpoint.address6].flatMap(
      (cidr) => cidr?.split('/')[0] ?? [],
    ))
      owners.set(address, [...(owners.get(address) ?? []), endpoint])
  return owners
}

/** Builds a connection's first packet, at the source container's port or else at the destination's uplink. */
function packetsOf(
  reader: Reader,
  owners: ReturnType<typeof ownersOf>,
  { src, dst, protocol, port }: ConnectionSummary,
) {
  const [receiver] = owners.get(dst) ?? []
  const vip = reader.list('vip').find(({ address }) => address === dst)
  const { router } =
    reader.get('network', receiver?.network) ?? reader.get('loadBalancer', vip?.loadBalancer) ?? {}
  const uplinks = reader
    .list('uplink')
    .filter((uplink) => uplink.router === router && uplink.host === (receiver ?? uplink).host)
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

function denyReasonOf(reader: Reader, { there }: RoundTrip): string | undefined {
  const cause = findDenial(reader, there)
  return cause && denyReasonText(cause)
}

/** Detects a removed port mapping. The host implements part of it, so the simulation does not show the loss. */
function findUnpublished(
  changes: readonly Change[],
  { dst, port, protocol }: ConnectionSummary,
): string | undefined {
  for (const { kind, before, value } of changes) {
    if (kind !== 'vip' || before?.address !== dst || before.protocol !== protocol) continue
    const remaining = value?.published?.map(({ hostPort }) => hostPort) ?? []
    const gone = before.published?.find(
      (publication) => publication.port === port && !remaining.includes(publication.hostPort),
    )
    if (gone !== undefined) return `port ${gone.hostPort} is no longer published`
  }
  return undefined
}
