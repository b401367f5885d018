/** The module's action `ct` (linux/openvswitch.h, enum ovs_ct_attr and ovs_nat_attr). */
import type { Action } from '../../../packet/action.ts'
import { wordsOf6 } from '../../../packet/address6.ts'
import type { CtAction, NatRange } from '../../../packet/ct.ts'
import { etherTypeIpv6 } from '../../../packet/extract.ts'
import { type FlowKey, fragLater, word } from '../../../packet/flow-key.ts'
import { isIcmpErrorType } from '../../../packet/icmp.ts'
import { isIcmp } from '../match.ts'
import type { Output } from '../output.ts'
import { actionAttr, ctAttr, natAttr } from '../protocol.ts'
import { labelBits, labelOf } from './entry.ts'
import { policyOf } from './timeouts.ts'

/** The action that remembers a connection without translating it. */
export type Track = Extract<Action, { kind: 'track' }>

const all = 0xffff_ffff
/** ICMPv6 types below it are errors: RFC 4443 section 2.1. */
const firstInformational6 = 128

/** Writes `track` for packets of a key; the zone is the kernel's, the owner the agent's. */
export function writeTrack(out: Output, { zone, mark, owner }: Track, key: FlowKey): void {
  // It would give its connection the mark of rules that have not looked at that.
  if (isIcmpError(key)) return
  const start = begin(out, zone, key)
  writeCommit(out, { value: mark, mask: all }, labelOf(false, owner), owner)
  out.close(start)
}

/** Writes `ct` for packets of a key; the zone is the kernel's, the owner the agent's. */
export function writeCt(out: Output, action: CtAction, key: FlowKey): void {
  const { zone, commit, mark, owner, nat } = action
  const start = begin(out, zone, key)
  const isError = isIcmpError(key)
  // An error begins no connection, but one of who began it is translated only with `commit`:
  // net/openvswitch/conntrack.c, ovs_ct_nat.
  if (isError && nat !== undefined) out.close(out.open(ctAttr.commit))
  if (commit && !isError) writeCommit(out, mark, labelOf(true, owner), owner)
  if (nat !== undefined) {
    const nest = out.nest(ctAttr.nat)
    if (nat !== 'known' && commit && !isError) writeRange(out, nat, key)
    out.close(nest)
  }
  out.close(start)
}

/** A look-up names the timeouts too: else the kernel does it again for a `commit` that follows. */
function begin(out: Output, zone: number, key: FlowKey): number {
  const start = out.nest(actionAttr.ct)
  out.attribute16(ctAttr.zone, zone)
  const policy = policyOf(word(key, 9) & 0xff, key[8] === etherTypeIpv6)
  if (policy !== undefined) out.attributeBytes(ctAttr.timeout, Buffer.from(`${policy}\0`))
  return start
}

/** Without an owner a connection keeps the one that it has. */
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
  for (const one of words) out.host32(one)
  out.close(start)
}

/** A range of the other family translates no new connection. */
function writeRange(out: Output, range: NatRange, key: FlowKey): void {
  if ((typeof range.firstAddress === 'bigint') !== (key[8] === etherTypeIpv6)) return
  out.close(out.open(range.side === 'src' ? natAttr.src : natAttr.dst))
  writeAddress(out, natAttr.firstAddress, range.firstAddress)
  writeAddress(out, natAttr.lastAddress, range.lastAddress)
  if (range.lastPort === 0) return
  out.attribute16(natAttr.firstPort, range.firstPort)
  out.attribute16(natAttr.lastPort, range.lastPort)
}

function writeAddress(out: Output, type: number, address: number | bigint): void {
  const start = out.open(type)
  for (const one of typeof address === 'number' ? [address] : wordsOf6(address)) out.be32(one)
  out.close(start)
}

function isIcmpError(key: FlowKey): boolean {
  const isIpv6 = key[8] === etherTypeIpv6
  if (!isIcmp(word(key, 9) & 0xff, isIpv6) || word(key, 9) >>> 24 === fragLater) return false
  const type = word(key, 18) & 0xffff
  return isIpv6 ? type < firstInformational6 : isIcmpErrorType(type)
}
