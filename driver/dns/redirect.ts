/**
 * The nftables tables in a container that redirect DNS queries for certain names to the agent's socket. They
 * match the name in each query, because one socket may query both servers.
 */
import { groupBy } from '../../topology/group-by.ts'
import { dockerResolver } from '../../topology/policy/list.ts'

/** The offset of the query name, after the UDP and DNS headers (RFC 1035, 4.1). */
const nameOffset = 8 + 12
/** The maximum size of an nftables comparison in bytes, and the highest offset that nftables can read. */
const chunkSize = 16
const offsetMax = 255
/** A mask that clears the case bit of an ASCII letter. */
const caseless = 0xdf
/** The query types A, MX and AAAA. Docker's server answers these for its own containers, and forwards the others. */
const queryTypes = '{ 1, 15, 28 }'

/** The means by which queries reach the agent's socket in a container. */
export interface Redirect {
  /** The loopback address of the socket. */
  readonly address: string
  /** Set if the socket receives the queries for all names, so that it is needed even without any. */
  readonly takesAllNames?: boolean
  /** Returns a script for `nft -f` that replaces the table, or deletes it if there are no names. */
  filter(names: readonly string[], port: number): string
}

/** Redirects queries to Docker's DNS server. */
export const fromDocker: Redirect = { address: dockerResolver, filter: nameFilter }

/**
 * Redirects queries to any DNS server of an address family. Connection tracking restores the server's address in
 * the response. A separate zone keeps the other queries of the same socket out of that connection. The zone is the
 * port number, so that the connections to a previous agent's socket are not used again.
 */
export function fromAnyServer(family: 4 | 6): Redirect {
  const [ip, address, target] =
    family === 4 ? ['ip', dockerResolver, dockerResolver] : ['ip6', '::1', '[::1]']
  const filter = (names: readonly string[], port: number) => {
    const removal = `table ${ip} midonet\ndelete table ${ip} midonet\n`
    if (names.length === 0) return removal
    const queryRules = matchesOf(names).map((match) => `    ${match} ct zone set ${port} accept\n`)
    return `${removal}table ${ip} midonet {
  chain questions {
${queryRules.join('')}  }
  chain output {
    type filter hook output priority raw;
    udp dport 53 jump questions
    ${ip} saddr ${address} udp sport ${port} ct zone set ${port}
  }
  chain translate {
    type nat hook output priority -101;
    udp dport 53 ct zone ${port} dnat to ${target}:${port}
  }
}
`
  }
  return { address, filter }
}

/** Returns the script of `fromDocker`. Only the port changes, which needs no connection tracking. */
export function nameFilter(names: readonly string[], port: number): string {
  const removal = 'table ip midonet\ndelete table ip midonet\n'
  if (names.length === 0) return removal
  const queryRules = matchesOf(names).map(
    (match) => `    ${match} notrack udp dport set ${port} accept\n`,
  )
  return `${removal}table ip midonet {
  chain questions {
${queryRules.join('')}  }
  chain output {
    type filter hook output priority raw;
    ip daddr ${dockerResolver} udp dport 53 jump questions
    ip saddr ${dockerResolver} udp sport ${port} notrack udp sport set 53
  }
}
`
}

/** A name in wire format, as chunks of hex digits. */
interface WireName {
  readonly chunks: readonly string[]
  /** The label lengths are compared exactly, because only letters are caseless (RFC 1035, 2.3.3). */
  readonly masks: readonly string[]
}

/** Returns the match of each rule. Names with equal label lengths that differ in one chunk share a rule with a set. */
function matchesOf(names: readonly string[]): readonly string[] {
  const shapes = groupBy(names.flatMap(wireNameOf), ({ masks }) => masks.join(''))
  return [...shapes].flatMap(([mask, alike]) => {
    const masks = alike[0]?.masks ?? []
    const variety = masks.map((_, at) => new Set(alike.map(({ chunks }) => chunks[at])).size)
    const varying = variety.indexOf(Math.max(...variety))
    const rules = groupBy(alike, ({ chunks }) => chunks.with(varying, '').join())
    const type = `@th,${8 * nameOffset + 4 * mask.length},16 ${queryTypes}`
    return [...rules.values()].map((members) => {
      const set = `{ ${members.map(({ chunks }) => `0x${chunks[varying]}`).join(', ')} }`
      const compare = (chunk: string, at: number) => {
        const read = `@th,${8 * (nameOffset + at * chunkSize)},${4 * chunk.length}`
        return `${read} & 0x${masks[at]} == ${at === varying ? set : `0x${chunk}`}`
      }
      return [...(members[0]?.chunks ?? []).map(compare), type].join(' ')
    })
  })
}

/** Encodes a name. Returns nothing for a name that cannot be matched. */
function wireNameOf(name: string): readonly WireName[] {
  const labels = name.split('.').map((label) => Buffer.from(label))
  const bytes = [...labels.flatMap((label) => [label.length, ...label]), 0]
  const isName = labels.every(({ length }) => length > 0 && length < 64)
  if (!isName || nameOffset + bytes.length > offsetMax) return []
  const mask = [...labels.flatMap((label) => [0xff, ...label.map(() => caseless)]), 0xff]
  const folded = bytes.map((byte, at) => byte & (mask[at] ?? 0))
  return [{ chunks: chunksOf(folded), masks: chunksOf(mask) }]
}

function chunksOf(bytes: readonly number[]): readonly string[] {
  const all = Buffer.from(bytes)
  return Array.from({ length: Math.ceil(all.length / chunkSize) }, (_, at) =>
    all.toString('hex', at * chunkSize, (at + 1) * chunkSize),
  )
}
