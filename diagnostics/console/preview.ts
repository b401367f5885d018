/**
 * Change preview: finds the recent connections that a transaction would block or allow. Each connection is
 * simulated before and after the change, on a copy of the topology in which all ports are local.
 */
import { setImmediate } from 'node:timers/promises'
import type { ChangedConnection, Preview } from '../../api/console-view.ts'
import { serviceText } from '../../api/inspect-text.ts'
import { applyOperations, type Operation } from '../../api/operation.ts'
import { type RoundTrip, traceRoundTrip } from '../../forwarder/observe/round-trip.ts'
import type { Names } from '../../names/names.ts'
import { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { type Endpoint, kinds } from '../../topology/model.ts'
import { dnsGroupId } from '../../topology/policy/ids.ts'
import { policyInForce } from '../../topology/policy/in-force.ts'
import { entriesOf } from '../../topology/policy/list.ts'
import { patternsFor } from '../../topology/policy/names.ts'
import { Overlay } from '../../topology/store/draft.ts'
import { Objects } from '../../topology/store/objects.ts'
import type { Change, Reader } from '../../topology/store/store.ts'
import { checkRules } from '../../topology/validate/validate.ts'
import { denyReasonText } from '../../trace/deny-reason.ts'
import { TracePacketError, tracePacketOf } from '../../trace/packet.ts'
import { findReplyDenial, findRequestDenial } from '../../trace/verdict.ts'
import { valueAt } from '../../values/lookup.ts'
import { editedBy, hashOf } from './edited.ts'
import { anyPeer, keyOf, type Talk } from './traffic.ts'
import { additionsOf, deletionsOf, placeOf, withPhrases } from './words.ts'

const host = 'preview'
const limits = { talks: 1_000, members: 16, named: 5, clientPort: 32_768 } as const

type Owners = ReadonlyMap<string, readonly Endpoint[]>

/** One way of a connection before the change. A pool gives a connection one way for each member. */
interface Way {
  readonly trace: () => RoundTrip
  readonly before: RoundTrip
}

/**
 * Returns the effect of the operations on the connections among `talks`. `check` validates them further.
 * @throws the error with which the store would reject the transaction
 */
export async function previewChange(
  reader: Reader,
  names: Names,
  talks: readonly Talk[],
  operations: readonly Operation[],
  check?: () => Promise<void>,
): Promise<Preview> {
  const { objects, topology } = copyOf(reader)
  const draft = new Overlay(objects)
  try {
    applyOperations(draft, operations)
    checkRules(draft.changes(), draft)
    await check?.()
  } catch (error) {
    throw withPhrases(error, [draft, objects], names)
  }
  const changes = draft.changes()
  const owners = ownersOf(objects)
  const simulated = []
  for (const talk of talks.slice(0, limits.talks)) {
    const ways = waysOf(objects, topology, owners, talk)
    const open = ways.filter(({ before }) => findRequestDenial(objects, before) === undefined)
    simulated.push({ talk, ways, open })
    await setImmediate()
  }
  topology.apply({ revision: 1, changes })
  const describe = (talk: Talk, cause: string) => describeTalk(names, owners, talk, cause)
  const lost = new Map<string, ChangedConnection>()
  const gained = []
  for (const { talk, ways, open } of simulated) {
    const [loss] = open.flatMap((way) => findLoss(objects, draft, talk, way) ?? [])
    const isPublished = open.length > 0 && !owners.has(talk.src)
    const cause = loss ?? (isPublished ? findUnpublished(changes, talk) : undefined)
    if (cause !== undefined) lost.set(keyOf(talk), describe(talk, cause))
    const opened = open.length === 0 && ways.find(({ trace }) => !findRequestDenial(draft, trace()))
    const former = opened && findRequestDenial(objects, opened.before)
    if (former) gained.push(describe(talk, denyReasonText(former, names)))
    await setImmediate()
  }
  const skipped = simulated.filter(({ talk, ways }) => talk.hasPassed && ways.length === 0)
  const edited = editedBy(changes)
  return {
    additions: additionsOf(objects, draft, names, changes),
    deletions: deletionsOf(objects, names, changes),
    checked: simulated.filter(({ open }) => open.length > 0).length,
    unchecked: [
      ...namesOf(
        skipped.map(({ talk }) => describe(talk, '')),
        talks.length - simulated.length,
      ),
      ...unsimulated(
        draft,
        changes,
        simulated.flatMap(({ open }) => open),
      ),
    ],
    lost: [...lost.values()],
    gained,
    promised: {
      edited,
      before: hashOf(objects, edited),
      after: hashOf(draft, edited),
      lost: [...lost.keys()],
    },
  }
}

function describeTalk(names: Names, owners: Owners, talk: Talk, cause: string): ChangedConnection {
  const { src, dst, protocol, port, dnsNames } = talk
  const nameOf = (address: string, fallback = address) =>
    valueAt(names, owners.get(address)?.[0]?.id) ??
    (anyPeer.some((peer) => peer === address) ? 'internet' : fallback)
  return { from: nameOf(src), to: nameOf(dst, dnsNames[0]), protocol, port, cause }
}

/** Names the first connections that were skipped, and counts the others. */
function namesOf(skipped: readonly ChangedConnection[], older: number): readonly string[] {
  const named = skipped
    .slice(0, limits.named)
    .map((talk) => `${talk.from} → ${talk.to}, ${serviceText(talk)}`)
  const more = older + skipped.length - named.length
  return more === 0 ? named : [...named, `${more} further connection${more === 1 ? '' : 's'}`]
}

/** Returns phrases for the effects of a change that no recorded connection shows. */
function unsimulated(reader: Reader, changes: readonly Change[], ways: readonly Way[]): string[] {
  const hasMembers = (group: string) =>
    reader.list('endpoint').some(({ securityGroups }) => securityGroups?.includes(group))
  const changesEgress = editedBy(changes).some(({ kind, id }) => {
    const place = kind === 'chain' ? placeOf(reader, id) : undefined
    return place?.direction === 'outbound' && hasMembers(place.group)
  })
  const phrases = [
    changesEgress && 'DNS lookups, which need an outbound rule for port 53',
    changes.some(({ kind, value }) => kind === 'healthMonitor' && value) &&
      'Whether the members pass the health check',
    ways.some(({ before }) => (before.otherMembers?.length ?? 0) >= limits.members) &&
      `More than ${limits.members} members of one pool`,
  ]
  return phrases.filter((phrase) => phrase !== false)
}

/** Returns the reason for which a way that passes before the change does not pass after it. */
function findLoss(
  former: Reader,
  changed: Reader,
  { dst }: Talk,
  { trace, before }: Way,
): string | undefined {
  const after = trace()
  const isVip = (reader: Reader) => reader.list('vip').some(({ address }) => address === dst)
  const isContainer = ({ receiver }: RoundTrip) => former.get('endpoint', receiver) !== undefined
  const request = findRequestDenial(changed, after)
  const isDiverted = isContainer(before) && !isContainer(after)
  if ((request || isDiverted) && isVip(former) && !isVip(changed)) return 'its VIP is deleted'
  if (request !== undefined) return denyReasonText(request)
  if (isDiverted) return 'it no longer reaches a container'
  const reply = findReplyDenial(former, before) ? undefined : findReplyDenial(changed, after)
  return reply && `replies are dropped: ${denyReasonText(reply)}`
}

/** Simulates a connection. It has no way if its first packet cannot be built. */
function waysOf(reader: Reader, topology: VirtualTopology, owners: Owners, talk: Talk): Way[] {
  return packetsOf(reader, owners, talk).flatMap(({ port, packet }) => {
    // The copy has no resolved addresses, so it would deny what a DNS entry allows.
    const egress = entriesOf(policyInForce(reader, reader.get('endpoint', port)), 'egress')
    const groups = talk.dnsNames.flatMap((name) => patternsFor(egress, name)).map(dnsGroupId)
    const resolved = { address: talk.dst, groups }
    const wayTo = (member?: string): Way => {
      const trace = () => traceRoundTrip(topology, port, packet, 0, { member, resolved })
      return { trace, before: trace() }
    }
    const first = wayTo()
    const others = first.before.otherMembers?.slice(0, limits.members - 1) ?? []
    return [first, ...others.map((member) => wayTo(member))]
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
function ownersOf(reader: Reader): Owners {
  const owners = new Map<string, Endpoint[]>()
  for (const endpoint of reader.list('endpoint'))
    for (const address of [endpoint.address, endpoint.address6].flatMap(
      (cidr) => cidr?.split('/')[0] ?? [],
    ))
      owners.set(address, [...(owners.get(address) ?? []), endpoint])
  return owners
}

/** Builds a connection's first packet, at the source container's port or else at the destination's uplink. */
function packetsOf(reader: Reader, owners: Owners, { src, dst, protocol, port }: Talk) {
  // A line without a port stands for many ports, or for later fragments.
  if (port === 0 && ['tcp', 'udp', 'sctp'].includes(protocol)) return []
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

/** Detects a removed port mapping. The host implements part of it, so the simulation does not show the loss. */
function findUnpublished(
  changes: readonly Change[],
  { dst, port, protocol }: Talk,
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
