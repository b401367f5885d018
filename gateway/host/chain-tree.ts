/**
 * A search tree of nftables chains, which replaces a map. A map or named set that nft 1.1.2 or later has written
 * crashes every earlier nft that reads the ruleset, and the host's nft may be older than the agent's.
 *
 * Keys are strings of digits, and each level of the tree matches one more digit. The shape depends only on the
 * entries, so a new entry changes one small chain and at most adds a level below it.
 */
import { groupBy } from '../../topology/group-by.ts'

/** The bounds of a tree. */
export const limits = {
  /** A chain with more entries than this is split. */
  entries: 16,
  /** The kernel allows 16 nested chains, including those above and below the tree. */
  depth: 8,
} as const

/** The text of each chain by name: its hook, if it has one, and its rules, each on a line. */
export type Chains = Map<string, string>

/** Rules that can match only the packets that the key describes. */
export interface TreeEntry {
  readonly key: string
  readonly rules: string
}

/** Returns the text of a chain, or of a part of it. */
export function linesOf(rules: readonly string[]): string {
  return rules.map((rule) => `${rule}\n`).join('')
}

/**
 * Adds a tree whose root is the chain `name`. `matchOf` returns the match for the keys that have a prefix. Entries
 * with equal keys keep their order.
 */
export function addTree(
  chains: Chains,
  name: string,
  entries: readonly TreeEntry[],
  matchOf: (prefix: string) => string,
): void {
  const addNode = (chain: string, members: readonly TreeEntry[], depth: number): void => {
    const isLeaf = members.length <= limits.entries || depth === limits.depth
    const length = isLeaf ? 0 : commonLength(members) + 1
    const groups = groupBy(members, ({ key }) => (key.length < length ? '' : key.slice(0, length)))
    const rules = (groups.get('') ?? []).map((entry) => entry.rules)
    for (const prefix of [...groups.keys()].sort()) {
      if (prefix === '') continue
      rules.push(`${matchOf(prefix)} goto ${name}_${prefix}\n`)
      addNode(`${name}_${prefix}`, groups.get(prefix) ?? [], depth + 1)
    }
    chains.set(chain, rules.join(''))
  }
  addNode(name, entries, 1)
}

function commonLength(entries: readonly TreeEntry[]): number {
  let common = entries[0]?.key ?? ''
  for (const { key } of entries) while (!key.startsWith(common)) common = common.slice(0, -1)
  return common.length
}
