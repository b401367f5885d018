/**
 * A search tree of nftables chains, which replaces a map. A map or named set that nft 1.1.2 or later has written
 * crashes every earlier nft that reads the ruleset, and the host's nft may be older than the agent's.
 *
 * Keys are strings of digits, and each level of the tree matches one more digit. The shape depends only on the
 * entries, so a new entry changes one small chain and at most adds a level below it.
 */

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

/** Adds a chain. With a hook, it is a base chain that accepts by default. */
export function addChain(
  chains: Chains,
  name: string,
  hook: string | undefined,
  rules: readonly string[],
): void {
  chains.set(name, linesOf([...(hook === undefined ? [] : [`${hook}; policy accept;`]), ...rules]))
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
    const at = isLeaf ? Number.POSITIVE_INFINITY : commonLength(members)
    // An array that is indexed by character code is sorted, and needs no new string for each entry.
    const groups: TreeEntry[][] = []
    let rules = ''
    for (const entry of members) {
      if (entry.key.length <= at) {
        rules += entry.rules
        continue
      }
      const digit = entry.key.charCodeAt(at)
      groups[digit] ??= []
      groups[digit].push(entry)
    }
    groups.forEach((group) => {
      const prefix = group[0]?.key.slice(0, at + 1) ?? ''
      rules += `${matchOf(prefix)} goto ${name}_${prefix}\n`
      addNode(`${name}_${prefix}`, group, depth + 1)
    })
    chains.set(chain, rules)
  }
  addNode(name, entries, 1)
}

function commonLength(entries: readonly TreeEntry[]): number {
  let common = entries[0]?.key ?? ''
  for (const { key } of entries) {
    while (!key.startsWith(common)) common = common.slice(0, -1)
    if (common === '') break
  }
  return common.length
}
