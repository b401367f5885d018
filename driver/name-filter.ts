/**
 * The nftables table in a container that leads questions for certain names to another port. It compares
 * the name in each question, and rewrites ports without connection tracking: one socket may ask for
 * names of both servers.
 */

/** Where containers ask for names. */
export const dockerResolver = '127.0.0.11'

/** Behind the headers of UDP and DNS (RFC 1035, 4.1). */
const nameOffset = 8 + 12
/** The most bytes that nftables compares at once, and the last offset that it reads at. */
const [chunkSize, offsetMax] = [16, 255]
/** Without the bit that tells a letter's cases apart. */
const caseless = 0xdf

/** A script for `nft -f` that replaces the table; without names it removes it. */
export function nameFilter(names: readonly string[], port: number): string {
  const removal = 'table ip midonet\ndelete table ip midonet\n'
  if (names.length === 0) return removal
  // Names that differ only in their last chunk share a rule, and a set.
  const rules = new Map<string, string[]>()
  for (const name of names.toSorted()) {
    const words = matchesOf(name)
    const last = words.pop()
    if (last === undefined) continue
    const values = rules.get(words.join(' ')) ?? []
    values.push(last)
    rules.set(words.join(' '), values)
  }
  const questions = [...rules].map(
    ([match, values]) =>
      `    ${match} { ${values.join(', ')} } notrack udp dport set ${port} accept\n`,
  )
  return `${removal}table ip midonet {
  chain questions {
${questions.join('')}  }
  chain output {
    type filter hook output priority raw;
    ip daddr ${dockerResolver} udp dport 53 jump questions
    ip saddr ${dockerResolver} udp sport ${port} notrack udp sport set 53
  }
}
`
}

/** What is read and its value, in turn, for each chunk of a name; none for what no question can hold. */
function matchesOf(name: string): string[] {
  const labels = name.split('.').map((label) => Buffer.from(label))
  const bytes = Buffer.from([...labels.flatMap((label) => [label.length, ...label]), 0])
  const isName = labels.every(({ length }) => length > 0 && length < 64)
  if (!isName || nameOffset + bytes.length > offsetMax) return []
  const hex = (chunk: Uint8Array) => `0x${Buffer.from(chunk).toString('hex')}`
  const words: string[] = []
  for (let at = 0; at < bytes.length; at += chunkSize) {
    const chunk = bytes.subarray(at, at + chunkSize)
    const read = `@th,${8 * (nameOffset + at)},${8 * chunk.length}`
    words.push(
      `${read} & ${hex(chunk.map(() => caseless))} ==`,
      hex(chunk.map((byte) => byte & caseless)),
    )
  }
  return words
}
