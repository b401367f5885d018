/**
 * DNS names in traces. A trace sends no query. It uses the addresses that the container has looked up, or else
 * assumes a public address that the container has just received.
 */

import { coversService, findUnopened, listNetworkOf } from '../policy/decision.ts'
import { type PortRange, portRanges } from '../text/port-list.ts'
import { lengthOf } from '../topology/cidr.ts'
import type { Endpoint, Rule } from '../topology/model.ts'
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
import { byName, referrers } from '../topology/referrers.ts'
import type { Reader } from '../topology/store/store.ts'
import { type DenyReason, protocolName } from './deny-reason.ts'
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
  if (cause !== undefined && holdsForAnyAddress(reader, start, cause)) return path
  const otherwise = cause?.code === 'security-group' || cause?.code === 'rule' ? cause : undefined
  const part = { code: 'name-unresolved', name, ...(otherwise && { otherwise }) } as const
  return withUnchecked({ ...path, failure: undefined }, part)
}

function holdsForAnyAddress(reader: Reader, start: AtPort, cause: DenyReason): boolean {
  if (cause.code === 'policy') return !mayMatchByAddress(reader, start)
  if (cause.code === 'other') return cause.reason === 'internal-network'
  const rules = outboundRulesOf(reader, start.port)
  const isByGroup =
    cause.code === 'rule'
      ? rules.some(({ id }) => id === cause.rule)
      : cause.code === 'security-group' && cause.direction === 'outbound'
  return isByGroup && !rules.some((rule) => mayMatchDestination(rule, start.packet))
}

/** Returns the outbound rules of a container's security groups, and those of the chains to which they jump. */
function outboundRulesOf(reader: Reader, port: string): readonly Rule[] {
  const { securityGroups = [] } = reader.get('endpoint', port) ?? {}
  const chains = new Set(
    securityGroups.flatMap((group) => byName(reader, 'chain', `${group}-out`)?.id ?? []),
  )
  const rules: Rule[] = []
  for (const chain of chains)
    for (const rule of referrers(reader, 'rule', 'chain', chain)) {
      if (rule.chain !== chain) continue
      rules.push(rule)
      if (rule.action.kind === 'jump') chains.add(rule.action.chain)
    }
  return rules
}

function mayMatchDestination({ condition = {} }: Rule, packet: AtPort['packet']): boolean {
  const { dst, dstGroup, protocol, dstPorts, invert } = condition
  if (dstGroup === undefined && (dst === undefined || lengthOf(dst.is) === 0)) return false
  if (invert || protocol?.not || dstPorts?.not) return true
  const hasPort = ({ first, last }: PortRange) => first <= packet.dstPort && packet.dstPort <= last
  return (
    (protocol === undefined || protocolName(protocol.is).startsWith(packet.protocol)) &&
    (dstPorts === undefined || portRanges(dstPorts.is).some(hasPort))
  )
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
