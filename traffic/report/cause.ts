/** The reasons for denials that seem to match an entry. */
import { findUnopened, unopenedText } from '../../policy/decision.ts'
import type { RecentContainers } from '../../policy/recent.ts'
import { formatEntry, matchesName, type PolicyEntry } from '../../topology/policy/entry.ts'
import { policyInForce } from '../../topology/policy/in-force.ts'
import { entriesOf } from '../../topology/policy/list.ts'
import type { Connection } from '../connection.ts'
import { entryProtocols } from '../sighting.ts'

function findEntry(
  recent: RecentContainers,
  endpoint: string,
  isMeant: (pattern: string) => boolean,
): PolicyEntry | undefined {
  return entriesOf(policyInForce(recent.reader, recent.endpoint(endpoint)), 'egress').find(
    ({ peer }) => peer.kind === 'dns' && isMeant(peer.name),
  )
}

/** Returns why the entries with a server's name have not allowed a connection to it. */
export function causeOfConnection(
  recent: RecentContainers,
  { client, server, protocol, port, dnsNames, hello }: Connection,
): string | undefined {
  const endpoint = recent.endpoint(client.port)
  // The line of a connection that the agent has read has its own remark.
  if (endpoint === undefined || hello !== undefined) return undefined
  const service = { dst: server.address, protocol: entryProtocols.get(protocol) ?? '', port }
  const expired = recent.expiredNames(client.port, server.address)
  const unopened = findUnopened(recent.reader, endpoint, dnsNames, service, expired)
  if (unopened !== undefined) return unopenedText(unopened)
  const similar = findEntry(recent, client.port, (pattern) =>
    dnsNames.some((name) => matchesName(pattern, name)),
  )
  return similar && `its egress entry "${formatEntry(similar)}" has another port or protocol`
}

/** Returns why the entry of a name's domain has not allowed its lookup. */
export function causeOfLookup(
  recent: RecentContainers,
  endpoint: string,
  name: string,
): string | undefined {
  const wildcard = findEntry(recent, endpoint, (pattern) => pattern === `*.${name}`)
  if (wildcard !== undefined)
    return `its egress entry "${formatEntry(wildcard)}" matches only the names below this one`
  const parent = findEntry(recent, endpoint, (pattern) => name.endsWith(`.${pattern}`))
  return parent && `its egress entry "${formatEntry(parent)}" matches no other name in its domain`
}
