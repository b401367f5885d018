/**
 * Matching of rule conditions. Each check adds only the fields that it needs to the mask. Cheap and coarse
 * checks come first, and the first mismatch ends the evaluation.
 *
 * A check on a field that the packet lacks never matches, so the negated check does. Examples are the ports
 * of a non-first fragment and the addresses of another IP family.
 */

import { prefixMask } from '../../packet/address.ts'
import { commonBits, type Words6 } from '../../packet/address6.ts'
import {
  etherTypeIpv6,
  protoIcmp,
  protoIcmpv6,
  protoSctp,
  protoTcp,
  protoUdp,
} from '../../packet/extract.ts'
import { fragLater, fragNone, word } from '../../packet/flow-key.ts'
import {
  ethDstHighWord,
  etherType,
  ethSrcHighWord,
  ipDst,
  ipDstWord,
  ipFrag,
  ipProto,
  ipSrc,
  ipSrcWord,
  ipTos,
  tpDst,
  tpSrc,
  vlanId,
  vlanTci,
} from '../../packet/key-fields.ts'
import type { VirtualPort, VirtualRule } from '../device/device.ts'
import { type Check, noVlan } from '../device/rule.ts'
import { rangeOfSubnet } from '../table/guard.ts'
import type { AnyAddress } from '../table/tag.ts'
import { mayOpen } from '../walk/closed-tuples.ts'
import type { Simulation } from '../walk/simulation.ts'
import { isIp, isIpv4 } from '../walk/walk.ts'
import { findDnsName } from './dns-names.ts'
import { noteHiddenByTags, noteHiddenPorts, noteHiddenProtocol, noteOverlap } from './hidden.ts'
import { seeDstPortRange } from './port-range.ts'
import { matchesServerName } from './server-name.ts'
import { matchesSubnets } from './subnet-sets.ts'

/** Returns whether the packet matches a rule's condition. */
export function matchesCondition(
  sim: Simulation,
  rule: Pick<VirtualRule, 'fragments' | 'checks' | 'invert'>,
): boolean {
  if (rule.fragments !== 'any' && !meetsFragments(sim, rule.fragments)) return false
  for (const check of rule.checks) if (matchesCheck(sim, check) === check.not) return rule.invert
  return !rule.invert
}

/** A frame that is not IP counts as unfragmented. */
function meetsFragments(sim: Simulation, policy: VirtualRule['fragments']): boolean {
  if (!isIp(sim)) return policy !== 'nonHeader'
  if (policy === 'unfragmented') sim.seeFragment()
  else sim.seeLaterFragment()
  const frag = ipFrag(sim.work)
  if (policy === 'unfragmented') return frag === fragNone
  if (frag === fragLater) noteOverlap(sim)
  return policy === 'nonHeader' ? frag === fragLater : frag !== fragLater
}

function matchesCheck(sim: Simulation, check: Check): boolean {
  const { work, context } = sim
  switch (check.kind) {
    case 'inPorts':
      return includes(check, context.frame.inPort)
    case 'outPorts':
      return includes(check, context.frame.outPort)
    case 'inPortGroup':
      return context.frame.inPort?.groups.has(check.id) === true
    case 'outPortGroup':
      return context.frame.outPort?.groups.has(check.id) === true
    case 'portGroup':
      return (
        context.frame.inPort?.groups.has(check.id) === true ||
        context.frame.outPort?.groups.has(check.id) === true
      )
    case 'traversed':
      return context.hasTraversed(sim.devices, check.ids[0] ?? '', check.id)
    case 'dstRewritten':
      return context.frame.dstRewritten
    case 'vlan':
      sim.seeVlan()
      return check.a === noVlan
        ? vlanTci(work) === 0
        : vlanTci(work) !== 0 && vlanId(work) === check.a
    case 'ethType':
      // A rule that matches the tag's own type needs no field behind the tag.
      if (etherType(work) === check.a) sim.seeEthType()
      else noteHiddenByTags(sim)
      return etherType(work) === check.a
    case 'ethSrc':
      return matchesMac(sim, ethSrcHighWord, check)
    case 'ethDst':
      return matchesMac(sim, ethDstHighWord, check)
    default:
      return holdsAboveEthernet(sim, check)
  }
}

function holdsAboveEthernet(sim: Simulation, check: Check): boolean {
  const { work, context } = sim
  noteHiddenByTags(sim)
  switch (check.kind) {
    case 'protocol':
      if (!isIp(sim)) return false
      sim.seeProtocol()
      noteHiddenProtocol(sim)
      return ipProto(work) === check.a
    case 'tos':
      if (!isIp(sim)) return false
      sim.seeTos()
      return ipTos(work) === check.a
    case 'src':
      if (check.subnets !== undefined) return matchesSubnets(sim, 'src', check.subnets)
      if (check.words !== undefined) return isInNetwork6(sim, ipSrcWord, check.words, check.b)
      if (!isIpv4(sim)) return false
      return seeSubnet(
        sim,
        true,
        check.a,
        check.b,
        ((ipSrc(work) ^ check.a) & prefixMask(check.b)) === 0,
      )
    case 'dst':
      if (check.subnets !== undefined) return matchesSubnets(sim, 'dst', check.subnets)
      if (check.words !== undefined) return isInNetwork6(sim, ipDstWord, check.words, check.b)
      if (!isIpv4(sim)) return false
      return seeSubnet(
        sim,
        false,
        check.a,
        check.b,
        ((ipDst(work) ^ check.a) & prefixMask(check.b)) === 0,
      )
    case 'srcGroup':
      return isIp(sim) && context.srcGroups(sim, check.id)?.has(check.id) === true
    case 'dstGroup':
      return isIp(sim) && context.dstGroups(sim, check.id)?.has(check.id) === true
    case 'srcPorts': {
      if (!seePorts(sim)) return false
      sim.seeTpSrc()
      return isInRanges(tpSrc(work), check)
    }
    case 'dstPorts': {
      if (!seePorts(sim)) return false
      for (const { first, last } of check.ranges) seeDstPortRange(sim, first, last)
      return isInRanges(tpDst(work), check)
    }
    case 'isEstablished':
      return seePorts(sim) && !mayOpen(sim)
    case 'flow':
      return (context.direction(sim) === 'return') === (check.a === 1)
    case 'dnsNames':
      return isIp(sim) && findDnsName(sim, check) !== undefined
    case 'serverName':
      return matchesServerName(sim, check.id)
    case 'icmpDataSrc':
      return inQuote(sim, context.errorQuoteOf(sim)?.src, check)
    case 'icmpDataDst':
      return inQuote(sim, context.errorQuoteOf(sim)?.dst, check)
    default:
      return false
  }
}

function isInRanges(port: number, { ranges }: Check): boolean {
  for (const { first, last } of ranges) if (port >= first && port <= last) return true
  return false
}

/** Matches an address that an ICMP error quotes. An IPv6 `address` is a number in the address book. */
function inQuote(sim: Simulation, address: number | undefined, { a, b, words }: Check): boolean {
  const isIpv6 = etherType(sim.work) === etherTypeIpv6
  if (address === undefined || isIpv6 !== (words !== undefined)) return false
  if (words === undefined) return ((address ^ a) & prefixMask(b)) === 0
  const quoted = sim.context.quotes.wordsOf(address)
  return quoted !== undefined && commonBits(quoted, 0, words) >= b
}

function isInNetwork6(sim: Simulation, at: 10 | 14, words: Words6, length: number): boolean {
  if (!isIp(sim) || etherType(sim.work) !== etherTypeIpv6) return false
  return seeSubnet(sim, at === ipSrcWord, words, length, commonBits(sim.work, at, words) >= length)
}

/** Records that the result depends on whether an address is in a subnet, and returns `isInside`. */
function seeSubnet(
  sim: Simulation,
  isSource: boolean,
  address: AnyAddress,
  length: number,
  isInside: boolean,
): boolean {
  const exclusions = isSource ? sim.guard?.src : sim.guard?.dst
  if (exclusions !== undefined && !isInside) {
    const range = rangeOfSubnet(address, length)
    exclusions.exclude(range)
    exclusions.named.add([range])
  } else if (isSource) sim.seeIpSrc(length)
  else sim.seeIpDst(length)
  return isInside
}

function includes({ ids }: Check, port: VirtualPort | undefined): boolean {
  return port !== undefined && ids.includes(port.id)
}

function matchesMac(sim: Simulation, at: 3 | 5, { a, b, c, d }: Check): boolean {
  sim.seeBits(at, c)
  sim.seeBits(at + 1, d)
  return ((word(sim.work, at) ^ a) & c) === 0 && ((word(sim.work, at + 1) ^ b) & d) === 0
}

/** Returns whether the packet has ports, or an ICMP type and code. The caller adds them to the mask. */
export function seePorts(sim: Simulation): boolean {
  if (!isIp(sim)) return false
  sim.seeLaterFragment()
  sim.seeProtocol()
  noteHiddenPorts(sim)
  if (ipFrag(sim.work) === fragLater) return false
  switch (ipProto(sim.work)) {
    case protoIcmp:
    case protoTcp:
    case protoUdp:
    case protoIcmpv6:
    case protoSctp:
      return true
    default:
      return false
  }
}
