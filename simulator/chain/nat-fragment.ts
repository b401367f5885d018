/**
 * Fragments under dynamic translation: the first is translated by its ports, later ones follow it.
 * So they do when it was let pass as it is, by a rule that asked for what they do not have.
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
import { meets } from './condition.ts'
import { rewriteDst6, rewriteSrc6 } from './nat6.ts'

/** Whether NAT lets the packet's protocol be; of IPv6, later fragments do not say theirs. */
export function isUntranslated(sim: Walk): boolean {
  if (etherType(sim.work) === etherTypeIpv6) return false
  sim.seeProtocol()
  return !isTranslatedProtocol(ipProto(sim.work))
}

/** Whether the packet is a later fragment: without ports. */
export function isLaterFragment(sim: Simulation): boolean {
  sim.seeFragment()
  return ipFrag(sim.work) === fragLater
}

/**
 * Does with a later fragment what this kind of rule did with the first one. The agent must see each
 * such fragment, since no flow can tell the datagrams of one pair of hosts apart.
 */
export function followFirst(sim: Simulation, kind: FragmentKind): NatOutcome {
  const track = sim.context.zone?.state.fragments.find(...placeOf(sim, kind))
  if (track === undefined) {
    // Of what comes back, not everything was translated.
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

/**
 * Whether a rule that asks for ports is to act on a later fragment: it has translated the first.
 */
export function isFollowing(sim: Simulation, { action, laterChecks }: VirtualRule): boolean {
  // That the rule is not met has read this.
  if (laterChecks === undefined || ipFrag(sim.work) !== fragLater) return false
  const isIpv6 = etherType(sim.work) === etherTypeIpv6
  const checks = isIpv6 ? laterChecks.filter(({ kind }) => kind !== 'protocol') : laterChecks
  if (!meets(sim, { fragments: 'any', checks, invert: false })) return false
  const kind = 'verdict' in action ? fragmentKindOf(action.kind) : undefined
  if (kind === undefined) return false
  return sim.context.zone?.state.fragments.find(...placeOf(sim, kind)) !== undefined
}

/**
 * A chain has let a packet pass. Later fragments may meet translations in the zone that a first one
 * was kept from: they follow it then, too.
 */
export function rememberPassed(sim: Simulation, chain: VirtualChain): void {
  // Rules that did not look at this have treated all fragments alike.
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

/** Whether a chain, or one that it jumps to, has rules that fragments follow. */
function translates(sim: Simulation, chain: VirtualChain, seen: Set<VirtualChain>): boolean {
  if (seen.has(chain)) return false
  seen.add(chain)
  sim.tag(chain.tag)
  return chain.rules.some(({ action }) => {
    if (action.kind === 'jump') return translates(sim, action.chain, seen)
    return 'verdict' in action && fragmentKindOf(action.kind) !== undefined
  })
}

/** Reads where a first fragment belongs, before it is translated; undefined of other packets. */
export function placeOfFirst(
  sim: Simulation,
  kind: FragmentKind,
): ReturnType<typeof placeOf> | undefined {
  sim.seeFragment()
  return ipFrag(sim.work) === fragFirst ? placeOf(sim, kind) : undefined
}

/** Has later fragments of a datagram follow the first one, which has been translated. */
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
 * Zone, kind and protocol in one word, addresses, Identification. `track` is of the datagram as it
 * came into the zone.
 */
function placeOf(sim: Simulation, kind: FragmentKind | 'track'): Place {
  const { context } = sim
  const work = kind === 'track' ? context.zoneKey : sim.work
  const isIpv6 = etherType(work) === etherTypeIpv6
  context.unkeyed = true
  // Of IPv6, later fragments do not say their protocol.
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
