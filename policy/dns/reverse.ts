/**
 * The peers whose reverse lookups a list allows. Any other would show a sandbox the names on the LAN, and would send
 * data to the owner of an address range.
 */
import { isWorkerDown } from '../../core/worker/down.ts'
import type { Scope } from '../../runtime/scope.ts'
import { blockHas, canonicalAddress, parseAddress, requireBlock } from '../../topology/cidr.ts'
import { entriesOf, type Policy } from '../../topology/policy/list.ts'
import { errorMessage } from '../../values/error.ts'

/** The limits of the judgment. */
export const limits = {
  /** The shortest prefixes of ingress entries that count. A wider range has owners who never connect. */
  prefix: { 32: 16, 128: 48 },
  /** Each search reads the whole connection table. This bounds the worker's share of time. */
  share: 1 / 20,
  /** The longest wait for the next search. Many servers look each client up before they respond to it. */
  waitMs: 1_000,
} as const

/** Returns the address that a name under in-addr.arpa or ip6.arpa stands for. */
export function reversedAddress(name: string): string | undefined {
  const labels = name.split('.').slice(0, -2).reverse()
  const isIpv6 = /^([0-9a-f]\.){32}ip6\.arpa$/.test(name)
  if (!isIpv6 && !/^(\d+\.){4}in-addr\.arpa$/.test(name)) return undefined
  const text = isIpv6 ? labels.join('').replace(/.{4}(?=.)/g, '$&:') : labels.join('.')
  return parseAddress(text) && canonicalAddress(text)
}

/** Returns whether a list has an entry for an address. */
export function listsAddress(policy: Policy | undefined, text: string): boolean {
  const address = parseAddress(text)
  return (['egress', 'ingress'] as const).some((direction) =>
    entriesOf(policy, direction).some(({ peer }) => {
      if (peer.kind !== 'cidr' || address === undefined) return false
      const block = requireBlock(peer.cidr)
      const isNarrow = direction === 'egress' || block.prefixLength >= limits.prefix[block.bits]
      return isNarrow && blockHas(block, address)
    }),
  )
}

/** An endpoint and a possible peer. */
export interface Pair {
  readonly port: string
  readonly address: string
}

type Search = (
  pairs: readonly Pair[],
) => Promise<{ readonly found: readonly boolean[]; readonly spentMs: number }>

/** Finds the peers that have an open connection with a container. Concurrent questions share one search. */
export class ConnectedPeers {
  readonly #scope: Scope
  readonly #search: Search
  #next: { readonly pairs: Pair[]; readonly found: Promise<readonly boolean[]> } | undefined
  /** Resolves when the last search has ended. */
  #last: Promise<unknown> = Promise.resolve()
  #nextMs = 0

  constructor(scope: Scope, search: Search) {
    this.#scope = scope
    this.#search = search
  }

  /** Returns undefined if that cannot be known in time. */
  async has(pair: Pair): Promise<boolean | undefined> {
    if (this.#nextMs - this.#scope.clock.now() > limits.waitMs) return undefined
    if (this.#next === undefined) {
      const pairs: Pair[] = []
      const found = this.#last
        .then(() => this.#run(pairs))
        .catch((error: unknown) => {
          // The supervisor reports a failed worker. Without a result, the lookups get SERVFAIL.
          if (!isWorkerDown(error))
            this.#scope.warn(`cannot find the peers of reverse lookups: ${errorMessage(error)}`)
          return []
        })
      this.#next = { pairs, found }
      this.#last = found
    }
    const at = this.#next.pairs.push(pair) - 1
    return (await this.#next.found)[at]
  }

  async #run(pairs: readonly Pair[]): Promise<readonly boolean[]> {
    const { clock, signal } = this.#scope
    await clock.sleep(Math.min(Math.max(this.#nextMs - clock.now(), 0), limits.waitMs), signal)
    this.#next = undefined
    const { found, spentMs } = await this.#search(pairs)
    this.#nextMs = clock.now() + spentMs / limits.share
    return found
  }
}
