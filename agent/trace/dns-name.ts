/**
 * DNS names in traces. A trace sends no query. It uses the addresses that the container has looked up, or else
 * assumes a public address that the container has just received.
 */
import { isWithin } from '../../topology/cidr.ts'
import type { Endpoint } from '../../topology/model.ts'
import { EntryError, type Peer, parseEntry } from '../../topology/policy/entry.ts'
import { dnsGroupId } from '../../topology/policy/ids.ts'
import { entriesOf, isEnforced } from '../../topology/policy/list.ts'
import { patternsFor, resolvesAnyName } from '../../topology/policy/names.ts'
import { privateRanges } from '../../topology/policy/ranges.ts'
import type { Reader } from '../../topology/store/store.ts'
import { coversService } from '../policy/decision.ts'
import { type AtPort, denied, emptyPath, type Path, withUnchecked } from './path.ts'
import type { TraceWorld } from './world.ts'

/** Returns the canonical form of a DNS name, or undefined for a wildcard or any other text. */
export function dnsNameOf(text: string): string | undefined {
  try {
    const { peer, protocol } = parseEntry(text, 'egress')
    const isName = peer.kind === 'dns' && protocol === undefined && !peer.name.startsWith('*')
    return isName ? peer.name : undefined
  } catch (error) {
    if (error instanceof EntryError) return undefined
    throw error
  }
}

/** Returns the path of a connection whose lookup the DNS proxy denies, or undefined if it allows the name. */
export function denyLookup({ policy }: Endpoint, name: string): Path | undefined {
  if (policy?.egress === undefined || !isEnforced(policy)) return undefined
  const egress = entriesOf(policy, 'egress')
  if (resolvesAnyName(egress) || patternsFor(egress, name).length > 0) return undefined
  return denied(emptyPath, { code: 'policy', direction: 'egress', lookup: name })
}

/** Returns a world in which the sender has resolved `name` to the destination of its packet. */
export function assumeLookup(
  world: TraceWorld,
  { port, packet }: AtPort,
  name: string,
): TraceWorld {
  const egress = entriesOf(world.reader.get('endpoint', port)?.policy, 'egress')
  const resolved = { address: packet.dst, groups: patternsFor(egress, name).map(dnsGroupId) }
  return {
    ...world,
    roundTrip: (from, sent, options) =>
      world.roundTrip(from, sent, from === port ? { ...options, resolved } : options),
  }
}

/** Keeps only those conclusions about an assumed address that apply to every address of the name. */
export function withAssumedAddress(reader: Reader, start: AtPort, name: string, path: Path): Path {
  const cause = path.failure?.code === 'request-denied' ? path.failure.cause : undefined
  const isCertain =
    cause?.code === 'policy'
      ? !hasEntryFor(reader, start, ({ kind }) => kind === 'cidr' || kind === 'host')
      : cause?.code === 'other' && cause.reason === 'internal-network'
  if (isCertain) return path
  return withUnchecked({ ...path, failure: undefined }, { code: 'name-unresolved', name })
}

/** Withdraws a denial by the egress list of a remote container, because only its host knows its lookups. */
export function withRemoteLookups({ reader, hostId }: TraceWorld, start: AtPort, path: Path): Path {
  const cause = path.failure?.code === 'request-denied' ? path.failure.cause : undefined
  if (cause?.code !== 'policy' || cause.direction !== 'egress') return path
  const { host = hostId } = reader.get('endpoint', start.port) ?? {}
  const isPrivate = privateRanges.some((range) => isWithin(start.packet.dst, range))
  const mayMatch = (peer: Peer) => peer.kind === 'dns' && !(isPrivate && peer.name.startsWith('*'))
  if (host === hostId || !hasEntryFor(reader, start, mayMatch)) return path
  return withUnchecked(
    { ...path, failure: undefined },
    { code: 'remote-lookups', port: start.port },
  )
}

function hasEntryFor(reader: Reader, { port, packet }: AtPort, isMeant: (peer: Peer) => boolean) {
  return entriesOf(reader.get('endpoint', port)?.policy, 'egress').some(
    (entry) => isMeant(entry.peer) && coversService(entry, packet.protocol, packet.dstPort),
  )
}
