/** The remarks about a connection that works, but probably not in the way that the user expects. */

import { displayName, type Names } from '../names/names.ts'
import { policyOptionNames } from '../names/option-names.ts'
import { escapeControls } from '../text/escape.ts'
import { addressesOfEndpoint } from '../topology/endpoint.ts'
import { findIdleMembers, idleMembersText } from '../topology/member-view.ts'
import type { Endpoint } from '../topology/model.ts'
import { findBypassed } from '../topology/policy/in-force.ts'
import { referrers } from '../topology/referrers.ts'
import type { Reader } from '../topology/store/store.ts'
import type { TraceDependencies } from './dependencies.ts'
import { memberOf } from './follow.ts'
import type { Path } from './path.ts'
import type { PathRequest } from './request.ts'

/** Returns a sentence for each end whose name belongs to containers on several hosts. */
export function choiceNotes(
  reader: Reader,
  { clients, servers, packet, start }: PathRequest,
  names: Names,
): readonly string[] {
  const hostOf = ({ host }: Endpoint) => reader.get('host', host)?.name ?? host
  const withAddress = (all: readonly Endpoint[], address: string) =>
    all.filter((endpoint) => addressesOfEndpoint(endpoint).includes(address))
  const sources = withAddress(clients, packet.src)
  const source = sources.find(({ id }) => start?.kind === 'port' && id === start.port) ?? sources[0]
  // Separate networks on several hosts may have the same addresses.
  const targets = withAddress(servers, packet.dst)
  const target = targets.find(({ network }) => network === source?.network) ?? targets[0]
  const ends = [
    [clients, source, 'starts at', packet.src],
    [servers, target, 'goes to', packet.dst],
  ] as const
  return ends.flatMap(([all, chosen, verb, address]) => {
    const name = chosen && names.get(chosen.id)
    const others = all.filter(({ id, host }) => host !== chosen?.host && names.get(id) === name)
    if (chosen === undefined || name === undefined || others[0] === undefined) return []
    const [example] = addressesOfEndpoint(others[0])
    return escapeControls(
      `Several hosts have a container named ${name}. The trace ${verb} the one on ${hostOf(chosen)} (${address}). ` +
        (example === undefined || example === address
          ? `For the one on ${hostOf(others[0])}, run the command there.`
          : `For the one on ${hostOf(others[0])}, specify ${example}.`),
    )
  })
}

/** Returns a sentence that names the members which the pool on a path does not use. */
export function memberNotes(
  { reader, hosts }: TraceDependencies,
  { legs, failure }: Path,
  names: Names,
): readonly string[] {
  const cause = failure?.code === 'request-denied' ? failure.cause : undefined
  const [used] = legs.flatMap((leg) => (leg.kind === 'port' && memberOf(reader, leg.trip)) || [])
  const pool = cause?.code === 'no-healthy-member' ? cause.pool.id : used?.pool
  const members = pool === undefined ? [] : referrers(reader, 'poolMember', 'balancerPool', pool)
  const idle = findIdleMembers(reader, members, names, hosts?.isDead ?? (() => false)).filter(
    ({ condition }) => condition !== 'absent',
  )
  if (idle.length === 0) return []
  return [escapeControls(`These members get no new connections: ${idleMembersText(idle)}.`)]
}

/** Returns a sentence if the request leaves through a network on which the sender's egress list does not apply. */
export function bypassNotes(
  reader: Reader,
  { start, servers }: PathRequest,
  names: Names,
): readonly string[] {
  const open = start?.kind === 'port' ? reader.get('endpoint', start.port) : undefined
  const restricted = open && servers.length === 0 ? findBypassed(reader, open) : undefined
  if (open === undefined || restricted === undefined) return []
  const used = displayName(open.network, names)
  return [
    `The connection bypasses the egress list on ${displayName(restricted.network, names)}, because it leaves ` +
      `through ${used}, which has none. Set ${policyOptionNames.egress} on ${used} too.`,
  ]
}

/** Returns a sentence if the client cannot resolve the server's name, because they share no network. */
export function nameNotes(
  reader: Reader,
  { clients, servers, packet }: PathRequest,
  names: Names,
): readonly string[] {
  const bridgeOf = ({ network }: Endpoint) => reader.get('network', network)?.bridge
  const [client] = clients
  const bridges = new Set(clients.map(bridgeOf))
  if (client === undefined || servers.length === 0) return []
  if (servers.some((server) => bridges.has(bridgeOf(server)))) return []
  return [
    `${displayName(client.id, names)} must use the address ${packet.dst}, ` +
      'because a container resolves only the names on its own networks.',
  ]
}
