/** The IPv6-specific parts of NAT: prefix translation (RFC 6296), and addresses as numbers in the address book. */

import {
  addressAt,
  equalWords6,
  isLinkLocal6,
  type Words6,
  wordsOf6,
} from '../../packet/address6.ts'
import { ipDstWord, ipSrcWord } from '../../packet/key-fields.ts'
import {
  isTranslated6,
  type PrefixTranslation,
  translatePrefix,
} from '../../packet/prefix-translation.ts'
import { sourceFor6 } from '../device/address.ts'
import type { VirtualRule } from '../device/device.ts'
import type { NatTarget } from '../device/rule.ts'
import type { Zone } from '../state/zones.ts'
import type { NatOutcome } from '../walk/outcome.ts'
import type { Simulation } from '../walk/simulation.ts'

/** Applies static NAT, including to the packet that an ICMPv6 error quotes. */
export function translateStatic6(
  sim: Simulation,
  rule: VirtualRule,
  kind: 'staticSnat' | 'staticDnat',
  address: Words6,
): void {
  const isSource = kind === 'staticSnat'
  const old = addressAt(sim.work, isSource ? ipSrcWord : ipDstWord)
  const isMeant = rule.checks.some((check) => check.kind === 'icmpDataDst' && !check.not)
  const book = sim.context.zone?.state.book
  const quote = sim.context.errorQuoteOf(sim)
  if (quote !== undefined && book !== undefined) {
    const quoted = book.wordsOf(isSource ? quote.dst : quote.src)
    const isIt = quoted !== undefined && equalWords6(quoted, old)
    if (isSource && (isIt || isMeant)) quote.dst = book.numberOf(...address)
    if (!isSource && isIt) quote.src = book.numberOf(...address)
  }
  rewrite(sim, isSource, address)
}

/** Applies prefix translation, including to the packet that an ICMPv6 error quotes. */
export function translatePrefix6(
  sim: Simulation,
  kind: 'prefixSnat' | 'prefixDnat',
  prefix: PrefixTranslation,
): NatOutcome {
  const isSource = kind === 'prefixSnat'
  const old = addressAt(sim.work, isSource ? ipSrcWord : ipDstWord)
  if (isSource) sim.seeIpv6Src(128)
  else sim.seeIpv6Dst(128)
  if (!isTranslated6(prefix, old)) return 'skip'
  const address = translatePrefix(prefix, old)
  if (address === undefined) {
    sim.drop('nptv6-untranslatable')
    return 'drop'
  }
  const book = sim.context.zone?.state.book
  const quote = sim.context.errorQuoteOf(sim)
  if (quote !== undefined && book !== undefined) {
    // The quoted packet traveled in the opposite direction.
    const quoted = book.wordsOf(isSource ? quote.dst : quote.src)
    const inner = quoted && isTranslated6(prefix, quoted) && translatePrefix(prefix, quoted)
    if (inner && isSource) quote.dst = book.numberOf(...inner)
    if (inner && !isSource) quote.src = book.numberOf(...inner)
  }
  rewrite(sim, isSource, address)
  return 'done'
}

function rewrite(sim: Simulation, isSource: boolean, address: Words6): void {
  if (isSource) {
    sim.rewriteIpv6Src(address)
    return
  }
  sim.context.frame.dstBefore = addressAt(sim.work, ipDstWord)
  sim.rewriteIpv6Dst(address)
  sim.context.frame.dstRewritten = true
}

/** Rewrites the source to an address from the address book. */
export function rewriteSrc6(sim: Simulation, number: number): void {
  const words = sim.context.zone?.state.book.wordsOf(number)
  if (words !== undefined) sim.rewriteIpv6Src(words)
}

/** Rewrites the destination to an address from the address book. */
export function rewriteDst6(sim: Simulation, number: number): void {
  const words = sim.context.zone?.state.book.wordsOf(number)
  if (words !== undefined) sim.rewriteIpv6Dst(words)
}

/** Returns the address book number of the address `base + counted`. */
export function numberIn({ state }: Zone, base: bigint, counted: number): number {
  return state.book.numberOf(...wordsOf6(base + BigInt(counted)))
}

/** Returns the masquerade targets: the address of the egress router port that is closest to the destination. */
export function ownTargets6(
  sim: Simulation,
  targets: readonly NatTarget[],
): readonly NatTarget[] | undefined {
  const port = sim.context.frame.outPort
  if (port?.kind !== 'router') return undefined
  sim.seeIpv6Dst(128)
  const own = sourceFor6(port, addressAt(sim.work, ipDstWord))
  if (own === undefined || isLinkLocal6(own.words[0])) return undefined
  const base = own.address
  return targets.map((target) => ({ ...target, base, firstAddress: 0, lastAddress: 0 }))
}
