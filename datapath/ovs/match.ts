/**
 * The matches that the kernel module supports. Its flows always match the presence of a VLAN tag. They match
 * a layer only if the layer below is matched exactly, and have no bits for fields that the packet type lacks.
 *
 * `canonize` converts any key and mask to the form that the kernel stores and dumps. It adds the mask bits
 * that the kernel requires, and removes meaningless ones. A flow that is narrower than requested is still
 * correct; it only costs extra simulations.
 */

import {
  etherTypeArp,
  etherTypeIpv4,
  etherTypeIpv6,
  protoIcmp,
  protoIcmpv6,
  protoSctp,
  protoTcp,
  protoUdp,
} from '../../packet/extract.ts'
import {
  clearKey,
  createKey,
  type FlowKey,
  fragLater,
  maskKey,
  word,
} from '../../packet/flow-key.ts'
import {
  arpOp,
  arpShaHighWord,
  arpShaLowWord,
  arpThaHighWord,
  arpThaLowWord,
  ethDstHigh,
  ethDstHighWord,
  ethDstLow,
  ethDstLowWord,
  etherType,
  etherTypeWord,
  ethSrcHighWord,
  ethSrcLow,
  ethSrcLowWord,
  flagsWord,
  inPort,
  inPortWord,
  ipDst,
  ipDstWord,
  ipFrag,
  ipHeaderWord,
  ipProto,
  ipSrc,
  ipSrcWord,
  portsWord,
  recirculationId,
  tpPorts,
  tunnelId,
  tunnelIdWord,
  tunnelSrc,
  tunnelSrcWord,
  vlanTci,
  vlanWord,
} from '../../packet/key-fields.ts'
import { widenStates } from './ct/state.ts'
import { tagPresent } from './protocol.ts'

/**
 * The layers that actions require a flow to match, in addition to its mask. `connection` also requires the
 * ICMP type.
 */
export const need = { nothing: 0, network: 1, transport: 2, connection: 3 } as const
/** A value of `need`. */
export type Need = (typeof need)[keyof typeof need]

/** A key and mask as the kernel holds them. */
export interface KernelMatch {
  readonly key: FlowKey
  readonly mask: FlowKey
}

/** Returns an empty match. */
export function createMatch(): KernelMatch {
  return { key: createKey(), mask: createKey() }
}

/** Fills `out` with what the kernel can match of a key under a mask. */
export function canonize(key: FlowKey, mask: FlowKey, needs: Need, out: KernelMatch): void {
  const to = out.mask
  clearKey(to)
  to[inPortWord] = inPort(mask) === 0 ? 0 : 0xffff_ffff
  if ((tunnelId(key) | tunnelSrc(key)) !== 0) {
    to[tunnelIdWord] = tunnelId(mask)
    to[tunnelSrcWord] = tunnelSrc(mask)
  }
  to[ethDstHighWord] = ethDstHigh(mask) | (recirculationId(key) === 0 ? 0 : 0xffff_0000)
  to[ethDstLowWord] = ethDstLow(mask)
  to[ethSrcHighWord] =
    word(mask, ethSrcHighWord) | (widenStates((word(mask, ethSrcHighWord) >>> 16) & 0xff) << 16)
  to[ethSrcLowWord] = ethSrcLow(mask)
  to[vlanWord] = vlanTci(key) & tagPresent ? (vlanTci(mask) & 0xffff) | tagPresent : 0xffff
  if ((etherType(mask) & 0xffff) !== 0 || needs > need.nothing || matchesAboveEthernet(mask)) {
    to[etherTypeWord] = 0xffff
    const type = etherType(key) & 0xffff
    if (type === etherTypeArp) canonizeArp(mask, to)
    else if (type === etherTypeIpv4 || type === etherTypeIpv6) canonizeIp(key, mask, needs, to)
  }
  maskKey(key, to, out.key)
}

/** Returns whether the mask has bits above Ethernet. */
function matchesAboveEthernet(mask: FlowKey): boolean {
  let bits = 0
  for (let word = 9; word < 20; word++) bits |= mask[word] ?? 0
  return bits !== 0
}

function canonizeArp(mask: FlowKey, to: FlowKey): void {
  to[ipSrcWord] = ipSrc(mask)
  to[arpShaHighWord] = word(mask, arpShaHighWord) & 0xffff
  to[arpShaLowWord] = word(mask, arpShaLowWord)
  to[ipDstWord] = ipDst(mask)
  to[arpThaHighWord] = word(mask, arpThaHighWord) & 0xffff
  to[arpThaLowWord] = word(mask, arpThaLowWord)
  // The kernel stores the ARP operation in 8 bits, and uses 0 for larger values.
  to[flagsWord] = arpOp(mask) === 0 ? 0 : 0xffff_0000
}

function canonizeIp(key: FlowKey, mask: FlowKey, needs: Need, to: FlowKey): void {
  const requested = word(mask, ipHeaderWord)
  const above = (tpPorts(mask) | word(mask, flagsWord)) !== 0 || needs >= need.transport
  const proto = (requested & 0xff) !== 0 || above ? 0xff : 0
  const frag = requested >>> 24 !== 0 || above ? 0xff00_0000 : 0
  to[ipHeaderWord] = proto | (requested & 0x00ff_ff00) | frag
  const isIpv6 = etherType(key) === etherTypeIpv6
  const words = isIpv6 ? 4 : 1
  for (let word = 0; word < words; word++) {
    to[10 + word] = mask[10 + word] ?? 0
    to[14 + word] = mask[14 + word] ?? 0
  }
  if (!above || ipFrag(key) === fragLater) return
  const protocol = ipProto(key)
  if (hasPorts(protocol)) to[portsWord] = tpPorts(mask)
  if (isIcmp(protocol, isIpv6))
    to[portsWord] = canonicalIcmp(tpPorts(mask) | (needs === need.connection ? 0xff : 0))
  if (protocol === protoTcp) {
    const flags = word(mask, flagsWord) & 0xff
    to[flagsWord] = flags === 0xff ? 0xffff : flags
  }
}

/** Type and code have 8 bits each. A type is matched exactly or not at all. */
function canonicalIcmp(requested: number): number {
  const code = (requested >>> 16) & 0xff
  return ((requested & 0xff) === 0 ? 0 : 0xffff) | ((code === 0xff ? 0xffff : code) << 16)
}

/** Returns whether a protocol has ports. */
export function hasPorts(protocol: number): boolean {
  return protocol === protoTcp || protocol === protoUdp || protocol === protoSctp
}

/** Returns whether a protocol is the ICMP of this address family. */
export function isIcmp(protocol: number, isIpv6: boolean): boolean {
  return protocol === (isIpv6 ? protoIcmpv6 : protoIcmp)
}
