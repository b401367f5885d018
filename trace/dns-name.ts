/**
 * DNS names in traces. A trace sends no query. It uses the addresses that the container has looked up, or else
 * assumes a public address that the container has just received.
 */

import { coversService, findUnopened, listNetworkOf } from '../policy/decision.ts'
import type { Endpoint } from '../topology/model.ts'
import { dnsPort } from '../topology/policy/dns-proxy.ts'
import { EntryError, type Peer, type PolicyEntry, parseEntry } from '../topology/policy/entry.ts'
import { dnsGroupId } from '../topology/policy/ids.ts'
import { policyInForce } from '../topology/policy/in-force.ts'
import {
  dnsProxyAddress,
  dnsProxyAddress6,
  entriesOf,
  isEnforced,
} from '../topology/policy/list.ts'
import { mayOpen, patternsFor, resolvesAnyName } from '../topology/policy/names.ts'
import type { Reader } from '../topology/store/store.ts'
import type { TraceDependencies } from './dependencies.ts'
import { type AtPort, denied, emptyPath, type Path, withUnchecked } from './path.ts'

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

/** Returns whether an endpoint has an egress list that does not allow the lookup of a name. */
export function isUnlisted(reader: Reader, endpoint: Endpoint, name: string): boolean {
  const policy = policyInForce(reader, endpoint)
  const egress = entriesOf(policy, 'egress')
  if (policy?.egress === undefined || resolvesAnyName(egress)) return false
  return patternsFor(egress, name).length === 0
}

/** Returns the path of a connection whose lookup the DNS proxy denies, or undefined if it allows the name. */
export function denyLookup(reader: Reader, endpoint: Endpoint, name: string): Path | undefined {
  if (!isEnforced(endpoint.policy) || !isUnlisted(reader, endpoint, name)) return undefined
  return denied(emptyPath, { code: 'policy', direction: 'egress', lookup: name })
}

/** Returns the dependencies of a trace in which the sender has resolved `name` to the destination of its packet. */
export function assumeLookup(
  dependencies: TraceDependencies,
  { port, packet }: AtPort,
  name: string,
): TraceDependencies {
  const egress = egressOf(dependencies.reader, port)
  const resolved = { address: packet.dst, groups: patternsFor(egress, name).map(dnsGroupId) }
  return {
    ...dependencies,
    roundTrip: (from, sent, options) =>
      dependencies.roundTrip(from, sent, from === port ? { ...options, resolved } : options),
  }
}

/** Keeps only those conclusions about an assumed address that do not depend on the address. */
export function withAssumedAddress(reader: Reader, start: AtPort, name: string, path: Path): Path {
  const cause = path.failure?.code === 'request-denied' ? path.failure.cause : undefined
  const isCertain =
    cause?.code === 'policy'
      ? !mayMatchByAddress(reader, start)
      : cause?.code === 'other' && cause.reason === 'internal-network'
  if (isCertain) return path
  return withUnchecked({ ...path, failure: undefined }, { code: 'name-unresolved', name })
}

/** Withdraws a denial by the egress list of a remote container, because only its host knows its lookups. */
export function withRemoteLookups(
  dependencies: TraceDependencies,
  start: AtPort,
  path: Path,
): Path {
  if (!isDeniedByEgress(path) || !dependsOnRemoteLookups(dependencies, start)) return path
  return withUnchecked(
    { ...path, failure: undefined },
    { code: 'remote-lookups', port: start.port },
  )
}

/** Adds the DNS entry that has not opened the destination, if the sender has resolved it from one of `names`. */
export function withUnopened(
  reader: Reader,
  { port, packet: { dst, protocol, dstPort } }: AtPort,
  names: readonly string[],
  path: Path,
  expired?: readonly string[],
): Path {
  const client = isDeniedByEgress(path) ? reader.get('endpoint', port) : undefined
  const unopened =
    client && findUnopened(reader, client, names, { dst, protocol, port: dstPort }, expired)
  if (client === undefined) return path
  const details = { ...(unopened && { unopened }), ...listNetworkOf(reader, client) }
  return denied(path, { code: 'policy', direction: 'egress', ...details })
}

/** Returns whether an entry without a DNS name may allow a request, if its name has a suitable address. */
export function mayMatchByAddress(reader: Reader, start: AtPort): boolean {
  return hasEntryFor(reader, start, ({ kind }) => kind === 'cidr' || kind === 'host')
}

/** Returns whether a request may pass because of the DNS proxy of another host. */
export function dependsOnRemoteLookups(
  { reader, hostId }: TraceDependencies,
  start: AtPort,
): boolean {
  const { dst, dstPort } = start.packet
  if ((reader.get('endpoint', start.port)?.host ?? hostId) === hostId) return false
  if (dstPort === dnsPort && [dnsProxyAddress, dnsProxyAddress6].includes(dst)) return true
  return hasEntryFor(
    reader,
    start,
    (peer) => peer.kind === 'dns' && mayOpen(peer.name, dst, 'remote'),
  )
}

function isDeniedByEgress({ failure }: Path): boolean {
  const cause = failure?.code === 'request-denied' ? failure.cause : undefined
  return cause?.code === 'policy' && cause.direction === 'egress'
}

function hasEntryFor(reader: Reader, { port, packet }: AtPort, isMeant: (peer: Peer) => boolean) {
  return egressOf(reader, port).some(
    (entry) => isMeant(entry.peer) && coversService(entry, packet.protocol, packet.dstPort),
  )
}

function egressOf(reader: Reader, port: string): readonly PolicyEntry[] {
  return entriesOf(policyInForce(reader, reader.get('endpoint', port)), 'egress')
}
