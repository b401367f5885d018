/** The guard of a route lookup, for both address families. */
import type { Exclusions } from './guard.ts'
import type { AnyAddress } from './tag.ts'

/** The limits of the search for more specific routes. */
export const limits = {
  /** The number of nodes that are visited. The subtrees beyond them are excluded whole. */
  nodes: 256,
} as const

interface TrieNode {
  readonly prefix: AnyAddress
  readonly length: number
  readonly routes: readonly unknown[]
  readonly parent: TrieNode | undefined
  readonly zero: TrieNode | undefined
  readonly one: TrieNode | undefined
}

/**
 * Excludes the destinations that have a more specific route than those of `deepest`, the last node that a lookup has
 * matched. Returns the prefix length that the flow must still match.
 */
export function excludeLongerRoutes(deepest: TrieNode, exclusions: Exclusions): number {
  const path = new Set([deepest])
  let top = deepest
  while (top.routes.length === 0 && top.parent !== undefined) {
    top = top.parent
    path.add(top)
  }
  const queue = [top]
  for (const { zero, one } of queue)
    for (const child of [zero, one]) {
      if (child === undefined) continue
      const isSearched = child.routes.length === 0 && queue.length < limits.nodes
      if (isSearched || path.has(child)) queue.push(child)
      else exclusions.excludeSubnet(child.prefix, child.length)
    }
  return top.length
}
