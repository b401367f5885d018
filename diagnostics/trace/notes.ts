/** The remarks about a connection that works, but probably not in the way that the user expects. */
import { displayName, type Names } from '../../text/names.ts'
import { policyOptionNames } from '../../text/option-names.ts'
import type { Endpoint } from '../../topology/model.ts'
import { findBypassed } from '../../topology/policy/in-force.ts'
import type { Reader } from '../../topology/store/store.ts'
import type { PathRequest } from './request.ts'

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
  if (servers.some((one) => bridges.has(bridgeOf(one)))) return []
  return [
    `${displayName(client.id, names)} must use the address ${packet.dst}, ` +
      'because a container resolves only the names on its own networks.',
  ]
}
