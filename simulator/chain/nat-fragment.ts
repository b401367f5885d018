/**
 * Dynamic NAT for fragments. The first fragment is translated by its ports, and later fragments get the same
 * treatment. That also applies if a rule that matches ports accepted the first fragment untranslated.
 */

import { etherTypeIpv6 } from '../../packet/extract.ts'
import { fragFirst, fragLater, word } from '../../packet/flow-key.ts'
import { fragmentIdOf } from '../../packet/fragment-id.ts'
import {
  etherType,
  ipDst,
  ipDstWord,
  ipFrag,
  ipProto,
  ipSrc,
  ipSrcWord,
} from '../../packet/key-fields.ts'
import type { VirtualChain, VirtualRule } from '../device/device.ts'
import { type FragmentKind, fragmentKindOf } from '../device/rule.ts'
import { keyKinds, zoneOf, zoneWord } from '../state/entry.ts'
import type { FragmentTrack } from '../state/fragment-table.ts'
import { isTranslatedProtocol, numberAt } from '../state/tuple.ts'
import type { NatOutcome } from '../walk/outcome.ts'
import type { Simulation } from '../walk/simulation.ts'
import type { Walk } from '../walk/walk.ts'
import { matchesCondition } from './condition.ts'
import { rewriteDst6, rewriteSrc6 } from './nat6.ts'

/** Returns whether NAT ignores the packet's protocol. Non-first IPv6 fragments do not carry their protocol. */
export function isUntranslated(sim: Walk): boolean {
  if (etherType(sim.work) === etherTypeIpv6) return false
  sim.seeProtocol()
  return !isTranslatedProtocol(ipProto(sim.work))
}

/** Returns whether the packet is a non-first fragment, which has no ports. */
export function isLaterFragment(sim: Simulation): boolean {
  sim.seeLaterFragment()
  return ipFrag(sim.work) === fragLater
}

/**
 * Translates a non-first fragment like the first one. The agent handles each such fragment, because a flow
 * cannot distinguish the datagrams between two hosts.
 */
export function followFirst(sim: Simulation, kind: FragmentKind): NatOutcome {
  const track = sim.context.zone?.state.fragments.find(...placeOf(sim, kind))
  if (track === undefined) {
    // Not all return traffic belongs to a translated connection.
    if (kind === 'reverseSnat' || kind === 'reverseDnat' || hasPassed(sim)) return 'skip'
    sim.drop('first-fragment-missing')
    return 'drop'
  }
  const isIpv6 = track.book !== undefined
  if (track.isSource && isIpv6) rewriteSrc6(sim, track.address)
  else if (track.isSource) sim.rewriteIpSrc(track.address)
  else if (isIpv6) rewriteDst6(sim, track.address)
  else sim.rewriteIpDst(track.address)
  if (!track.isSource) sim.context.frame.dstRewritten = true
  return 'done'
}

/** Returns whether a rule that matches ports applies to a non-first fragment because it translated the first. */
export function isFollowing(sim: Simulation, { action, laterChecks }: VirtualRule): boolean {
  // The failed match has already added this field to the mask.
  if (laterChecks === undefined || ipFrag(sim.work) !== fragLater) return false
  const isIpv6 = etherType(sim.work) === etherTypeIpv6
  const checks = isIpv6 ? laterChecks.filter(({ kind }) => kind !== 'protocol') : laterChecks
  if (!matchesCondition(sim, { fragments: 'any', checks, invert: false })) return false
  const kind = 'verdict' in action ? fragmentKindOf(action.kind) : undefined
  if (kind === undefined) return false
  return sim.context.zone?.state.fragments.find(...placeOf(sim, kind)) !== undefined
}

/**
 * Records that a chain accepted a first fragment. Its later fragments then skip NAT rules that the first
 * fragment did not reach.
 */
export function rememberPassed(sim: Simulation, chain: VirtualChain): void {
  if (sim.guard !== undefined && ipFrag(sim.mask) !== 0 && translates(sim, chain, new Set()))
    sim.seeFragment()
  // Rules that did not match on fragmentation have treated all fragments alike.
  if (ipFrag(sim.work) !== fragFirst || ipFrag(sim.mask) === 0) return
  if (isUntranslated(sim) || !translates(sim, chain, new Set())) return
  const [zone, src, dst, ports] = placeOf(sim, 'track')
  const words = { zone, src: src | 0, dst: dst | 0, ports: ports | 0 }
  const book = etherType(sim.work) === etherTypeIpv6 ? sim.context.zone?.state.book : undefined
  const track: FragmentTrack = { ...words, isSource: true, address: words.src, book }
  sim.effects.push({ kind: 'addFragment', track })
}

function hasPassed(sim: Simulation): boolean {
  return sim.context.zone?.state.fragments.find(...placeOf(sim, 'track')) !== undefined
}

/** Returns whether a chain or one of its jump targets has a dynamic NAT rule. */
function translates(sim: Simulation, chain: VirtualChain, seen: Set<VirtualChain>): boolean {
  if (seen.has(chain)) return false
  seen.add(chain)
  sim.tag(chain.tag)
  return chain.rules.some(({ action }) => {
    if (action.kind === 'jump') return translates(sim, action.chain, seen)
    return 'verdict' in action && fragmentKindOf(action.kind) !== undefined
  })
}

/** Returns the tracking key of a first fragment before translation, or undefined for any other packet. */
export function placeOfFirst(
  sim: Simulation,
  kind: FragmentKind,
): ReturnType<typeof placeOf> | undefined {
  sim.seeFragment()
  return ipFrag(sim.work) === fragFirst ? placeOf(sim, kind) : undefined
}

/** Records the translation of a first fragment for the later fragments. */
export function rememberFirst(
  sim: Simulation,
  kind: FragmentKind,
  [zone, src, dst, ports]: ReturnType<typeof placeOf>,
): void {
  const isSource = kind === 'snat' || kind === 'reverseDnat'
  const book = etherType(sim.work) === etherTypeIpv6 ? sim.context.zone?.state.book : undefined
  const at = isSource ? ipSrcWord : ipDstWord
  const address = book === undefined ? word(sim.work, at) : numberAt(book, sim.work, at)
  const words = { zone, src: src | 0, dst: dst | 0, ports: ports | 0 }
  const track: FragmentTrack = { ...words, isSource, address, book }
  sim.effects.push({ kind: 'addFragment', track })
}

type Place = readonly [zone: number, src: number, dst: number, id: number]

/**
 * Returns the tracking key of a datagram: the zone word, the addresses and the Identification. Kind `track`
 * uses the header as it entered the zone.
 */
function placeOf(sim: Simulation, kind: FragmentKind | 'track'): Place {
  const { context } = sim
  const work = kind === 'track' ? context.zoneKey : sim.work
  const isIpv6 = etherType(work) === etherTypeIpv6
  context.unkeyed = true
  // Non-first IPv6 fragments do not carry their protocol.
  const protocol = isIpv6 ? 0 : ipProto(work)
  sim.seeProtocol()
  const book = context.zone?.state.book
  const zone = zoneWord(zoneOf(context.zone?.number ?? 0, isIpv6), keyKinds[kind], protocol)
  const id = (context.packet && fragmentIdOf(context.packet)) ?? 0
  if (isIpv6 && book !== undefined) {
    sim.seeIpv6Src(128)
    sim.seeIpv6Dst(128)
    return [zone, numberAt(book, work, ipSrcWord), numberAt(book, work, ipDstWord), id]
  }
  sim.seeIpSrc(32)
  sim.seeIpDst(32)
  return [zone, ipSrc(work), ipDst(work), id]
}
