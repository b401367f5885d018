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

function matchesCheck(sim: Simulation, one: Check): boolean {
  const { work, context } = sim
  switch (one.kind) {
    case 'inPorts':
      return includes(one, context.frame.inPort)
    case 'outPorts':
      return includes(one, context.frame.outPort)
    case 'inPortGroup':
      return context.frame.inPort?.groups.has(one.id) === true
    case 'outPortGroup':
      return context.frame.outPort?.groups.has(one.id) === true
    case 'portGroup':
      return (
        context.frame.inPort?.groups.has(one.id) === true ||
        context.frame.outPort?.groups.has(one.id) === true
      )
    case 'traversed':
      return context.hasTraversed(sim.devices, one.ids[0] ?? '', one.id)
    case 'dstRewritten':
      return context.frame.dstRewritten
    case 'vlan':
      sim.seeVlan()
      return one.a === noVlan ? vlanTci(work) === 0 : vlanTci(work) !== 0 && vlanId(work) === one.a
    case 'ethType':
      // A rule that matches the tag's own type needs no field behind the tag.
      if (etherType(work) === one.a) sim.seeEthType()
      else noteHiddenByTags(sim)
      return etherType(work) === one.a
    case 'ethSrc':
      return matchesMac(sim, ethSrcHighWord, one)
    case 'ethDst':
      return matchesMac(sim, ethDstHighWord, one)
    default:
      return holdsAboveEthernet(sim, one)
  }
}

function holdsAboveEthernet(sim: Simulation, one: Check): boolean {
  const { work, context } = sim
  noteHiddenByTags(sim)
  switch (one.kind) {
    case 'protocol':
      if (!isIp(sim)) return false
      sim.seeProtocol()
      noteHiddenProtocol(sim)
      return ipProto(work) === one.a
    case 'tos':
      if (!isIp(sim)) return false
      sim.seeTos()
      return ipTos(work) === one.a
    case 'src':
      if (one.subnets !== undefined) return matchesSubnets(sim, 'src', one.subnets)
      if (one.words !== undefined) return isInNetwork6(sim, ipSrcWord, one.words, one.b)
      if (!isIpv4(sim)) return false
      return seeSubnet(sim, true, one.a, one.b, ((ipSrc(work) ^ one.a) & prefixMask(one.b)) === 0)
    case 'dst':
      if (one.subnets !== undefined) return matchesSubnets(sim, 'dst', one.subnets)
      if (one.words !== undefined) return isInNetwork6(sim, ipDstWord, one.words, one.b)
      if (!isIpv4(sim)) return false
      return seeSubnet(sim, false, one.a, one.b, ((ipDst(work) ^ one.a) & prefixMask(one.b)) === 0)
    case 'srcGroup':
      return isIp(sim) && context.srcGroups(sim, one.id)?.has(one.id) === true
    case 'dstGroup':
      return isIp(sim) && context.dstGroups(sim, one.id)?.has(one.id) === true
    case 'srcPorts': {
      if (!seePorts(sim)) return false
      sim.seeTpSrc()
      return isInRanges(tpSrc(work), one)
    }
    case 'dstPorts': {
      if (!seePorts(sim)) return false
      for (const { first, last } of one.ranges) seeDstPortRange(sim, first, last)
      return isInRanges(tpDst(work), one)
    }
    case 'flow':
      return (context.direction(sim) === 'return') === (one.a === 1)
    case 'dnsNames':
      return isIp(sim) && findDnsName(sim, one) !== undefined
    case 'serverName':
      return matchesServerName(sim, one.id)
    case 'icmpDataSrc':
      return inQuote(sim, context.errorQuoteOf(sim)?.src, one)
    case 'icmpDataDst':
      return inQuote(sim, context.errorQuoteOf(sim)?.dst, one)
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
