/** The encoder of the module's `ct` action (enum ovs_ct_attr and ovs_nat_attr in linux/openvswitch.h). */

import type { Action } from '../../../packet/action.ts'
import { wordsOf6 } from '../../../packet/address6.ts'
import type { CtAction, NatRange } from '../../../packet/ct.ts'
import { etherTypeIpv6 } from '../../../packet/extract.ts'
import { type FlowKey, fragLater, word } from '../../../packet/flow-key.ts'
import { isIcmpErrorType } from '../../../packet/icmp.ts'
import { etherType, ipHeaderWord, ipProto, tpSrc } from '../../../packet/key-fields.ts'
import { isIcmp } from '../match.ts'
import type { Output } from '../output.ts'
import { actionAttr, ctAttr, natAttr } from '../protocol.ts'
import { labelBits, labelOf } from './entry.ts'
import { policyOf } from './timeouts.ts'

/** The action that tracks a connection without NAT. */
export type Track = Extract<Action, { kind: 'track' }>

const all = 0xffff_ffff
/** ICMPv6 types below it are errors: RFC 4443 section 2.1. */
const firstInformational6 = 128

/** Writes `track` for the packets of a key. `zone` is a kernel zone and `owner` is an agent zone. */
export function writeTrack(out: Output, { zone, mark, owner }: Track, key: FlowKey): void {
  // An ICMP error would give its connection the mark of rules that never evaluated that connection.
  if (isIcmpError(key)) return
  const start = begin(out, zone, key)
  writeCommit(out, { value: mark, mask: all }, labelOf(false, owner), owner)
  out.close(start)
}

/** Writes `ct` for the packets of a key. `zone` is a kernel zone and `owner` is an agent zone. */
export function writeCt(out: Output, action: CtAction, key: FlowKey): void {
  const { zone, commit, mark, owner, nat } = action
  const start = begin(out, zone, key)
  const isError = isIcmpError(key)
  // An ICMP error never starts a connection, but an error in the original direction is only translated with
  // `commit` (ovs_ct_nat in net/openvswitch/conntrack.c).
  if (isError && nat !== undefined) out.close(out.open(ctAttr.commit))
  if (commit && !isError) writeCommit(out, mark, labelOf(true, owner), owner)
  if (nat !== undefined) {
    const nest = out.nest(ctAttr.nat)
    if (commit && !isError) writeRange(out, nat, key)
    out.close(nest)
  }
  out.close(start)
}

/** Starts a `ct` action. A plain lookup also names the timeout policy, or a later commit would repeat the lookup. */
function begin(out: Output, zone: number, key: FlowKey): number {
  const start = out.nest(actionAttr.ct)
  out.attribute16(ctAttr.zone, zone)
  const policy = policyOf(ipProto(key), etherType(key) === etherTypeIpv6)
  if (policy !== undefined) out.attributeBytes(ctAttr.timeout, Buffer.from(`${policy}\0`))
  return start
}

/** Writes the commit attributes. Without an owner, the connection keeps its current owner. */
function writeCommit(
  out: Output,
  mark: CtAction['mark'],
  label: number,
  owner: number | undefined,
): void {
  out.close(out.open(ctAttr.commit))
  if (mark !== undefined && mark.mask !== 0)
    writeWords(out, ctAttr.mark, [mark.value & mark.mask, mark.mask])
  const masks = owner === undefined ? [all - labelBits.owned, 0] : [all, all]
  writeWords(out, ctAttr.labels, [label, owner ?? 0, 0, 0, ...masks, 0, 0])
}

function writeWords(out: Output, type: number, words: readonly number[]): void {
  const start = out.open(type)
  for (const word of words) out.host32(word)
  out.close(start)
}

/** Writes a NAT range. A range of the wrong family translates no new connection. */
function writeRange(out: Output, range: NatRange | 'known', key: FlowKey): void {
  // SNAT without an address is netfilter's null binding, which changes the port only if the tuple is in use.
  if (range === 'known') {
    out.close(out.open(natAttr.src))
    return
  }
  if ((typeof range.firstAddress === 'bigint') !== (etherType(key) === etherTypeIpv6)) return
  out.close(out.open(range.side === 'src' ? natAttr.src : natAttr.dst))
  writeAddress(out, natAttr.firstAddress, range.firstAddress)
  writeAddress(out, natAttr.lastAddress, range.lastAddress)
  if (range.lastPort === 0) return
  out.attribute16(natAttr.firstPort, range.firstPort)
  out.attribute16(natAttr.lastPort, range.lastPort)
}

function writeAddress(out: Output, type: number, address: number | bigint): void {
  const start = out.open(type)
  for (const word of typeof address === 'number' ? [address] : wordsOf6(address)) out.be32(word)
  out.close(start)
}

function isIcmpError(key: FlowKey): boolean {
  const isIpv6 = etherType(key) === etherTypeIpv6
  if (!isIcmp(ipProto(key), isIpv6) || word(key, ipHeaderWord) >>> 24 === fragLater) return false
  const type = tpSrc(key)
  return isIpv6 ? type < firstInformational6 : isIcmpErrorType(type)
}
