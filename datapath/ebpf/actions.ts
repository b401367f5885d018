/**
 * The emitter of the action interpreter. packet/apply.ts defines what each action does.
 *
 * Packets are modified through kernel helpers, because those maintain the checksum state of the skb: an
 * offloaded checksum stays offloaded. If a helper fails, the packet is dropped and counted, so that a
 * half-rewritten packet is never sent.
 *
 * Registers: `skb`, `action` (the current slot), `slotIndex` and `entryCount`. Each slot kind has a label of
 * the same name. Its handler jumps to `advance` to run the next action.
 */
import { etherTypeArp, etherTypeIpv4, etherTypeIpv6 } from '../../packet/extract.ts'
import { emitAdvertise, emitAdvertiseSlot } from './advertise.ts'
import {
  type Assembler,
  fp,
  r0,
  r1,
  r2,
  r3,
  r4,
  r5,
  r8,
  r9,
  u8,
  u16,
  u32,
  u64,
} from './assembler.ts'
import { emitCt } from './conntrack/ct.ts'
import { callForSlot, copy } from './conntrack/frame.ts'
import { emitTrack, trackResult } from './conntrack/track.ts'
import { emitFloodFunctions, emitFloodSlot } from './flood.ts'
import {
  action,
  checksumFlags,
  context,
  count,
  gsoByFragments,
  helper,
  packetHost,
  sctpHeaderLength,
  shot,
  skb,
  stack,
  tunnelFlags,
  tunnelKey,
  wireVlan,
} from './kernel.ts'
import { chainMax, entry, hopAddresses, outputsMax, slot, slotPayload, table } from './layout.ts'
import { callLocate, emitLocate } from './locate.ts'
import { emitMeter } from './meter.ts'
import { emitRecirculate } from './recirculate.ts'
import { callCheckName, emitCheckName, nameResult } from './server-name/program.ts'
import { emitUpcalls } from './upcall.ts'

const { headers, scratch } = stack
const { recompute: recomputeChecksum, pseudoHeader, zeroMeansNone } = checksumFlags
/** The index of `action` within its entry. */
const slotIndex = r8
/** The number of `next` slots followed so far. */
const entryCount = r9

/** Selects the variant of the action interpreter. */
export interface ActionSettings {
  /** Whether the program looks up flows, and can therefore have a miss. */
  readonly withMiss: boolean
  /** Whether the key has tunnel fields, which upcalls must then include. */
  readonly isTunnel: boolean
  /** Whether the program runs `flood` slots and checks server names, which need BTF. */
  readonly withFloods: boolean
}

/**
 * Emits the interpreter loop, which ends the current function, and the functions that it calls. Defines the
 * labels `drop`, `failed` and `miss`. Expects `action` at the first slot.
 *
 *   loop:     switch (action.kind) { one handler for each kind; default: goto drop }
 *   advance:  if (++slotIndex == slots per entry) goto drop
 *             action += slot size; goto loop
 */
export function emitActions(
  a: Assembler,
  { withMiss, isTunnel, withFloods }: ActionSettings,
): void {
  a.mov(slotIndex, 0)
  a.mov(entryCount, 0)
  // These bytes are only read after `tunnelSrc6` has written them, but older verifiers cannot prove that.
  clearBlock(a, 24)
  a.label('loop')
  a.load(u8, r1, action, 0)
  // The most common kinds are tested first. `end` and unknown kinds drop the packet.
  const { end, flood, lastPeer, last, hop, checkLength, recirculate, ...rarer } = slot
  const byUse = {
    lastPeer,
    last,
    hop,
    checkLength,
    recirculate,
    ...rarer,
    ...(withFloods && { flood }),
  }
  for (const [label, kind] of Object.entries(byUse)) a.when(r1, 'eq', kind, label)
  a.jump('drop')

  a.label('advance')
  clobberTemporaries(a)
  a.op('add', slotIndex, 1)
  a.when(slotIndex, 'ge', entry.slotCount, 'drop')
  a.op('add', action, entry.slotSize)
  a.jump('loop')
  emitNext(a)
  emitOutputs(a)
  if (withFloods) emitFloodSlot(a)
  emitEthernet(a)
  emitHop(a)
  emitIpBytes(a)
  emitIpv6Bytes(a)
  emitAddresses(a)
  emitAddresses6(a)
  emitPorts(a)
  emitTunnel(a)
  emitTunnel6(a)
  emitMeter(a)
  emitAdvertiseSlot(a)
  emitCheckLength(a)
  emitTracking(a, withMiss, withFloods)
  // Without BTF, a port's program has one pass, so the verifier need not check `ct`.
  const withCt = withFloods || !withMiss
  if (withCt) emitRecirculate(a, withMiss)
  else {
    a.label('natRange')
    a.label('recirculate')
    a.mov(r0, shot)
  }
  // The `execute` program has no flow lookup, so it sends a recirculated packet to the agent.
  if (withMiss) a.exit()
  else a.jump('miss')

  a.label('failed')
  count(a, table.failures)
  a.label('drop')
  a.mov(r0, shot)
  a.exit()
  emitUpcalls(a, withMiss, isTunnel)
  emitLocate(a)
  emitTrack(a)
  if (withCt) emitCt(a)
  emitAdvertise(a)
  if (withFloods) emitFloodFunctions(a)
  if (withFloods) emitCheckName(a, withMiss)
}

/**
 * Emits `track` and `checkReply`. A packet from `execute` is never returned to the agent, which has already
 * checked it.
 *
 *   result = trackConnection(action)
 *   if (result == pass) goto advance
 *   if (result == unverified) goto checkName(action) == pass ? advance : userspace
 *   if (mayUpcall && (result == stale || action[1] != 0)) goto userspace
 *   goto drop
 */
function emitTracking(a: Assembler, mayUpcall: boolean, withNames: boolean): void {
  // Another slot always follows, so the verifier need not check the call for the last slot of each entry.
  a.label('track')
  a.label('checkReply')
  a.when(slotIndex, 'ge', entry.slotCount - 1, 'drop')
  callForSlot(a, 'trackConnection')
  a.when(r0, 'eq', trackResult.pass, 'advance')
  if (withNames) {
    a.when(r0, 'ne', trackResult.unverified, 'notPassed')
    callCheckName(a)
    a.op32('mov', r0, r0)
    a.when(r0, 'eq', nameResult.pass, 'advance')
    a.jump('userspace')
    a.label('notPassed')
  }
  if (!mayUpcall) a.jump('drop')
  else {
    a.when(r0, 'eq', trackResult.stale, 'userspace')
    a.load(u8, r1, action, 1)
    a.when(r1, 'ne', 0, 'userspace')
    a.jump('drop')
  }
}

/**
 * Overwrites the stack temporaries with an unknown value. They are dead at this point, but the verifier would
 * treat different leftovers as different states, and check the remaining actions again for each possible
 * predecessor.
 */
function clobberTemporaries(a: Assembler): void {
  a.load(u32, r1, skb, context.len)
  a.store(u64, fp, scratch, r1)
  for (let at = 0; at < 24; at += 8) a.store(u64, fp, stack.block + at, r1)
}

/** Zeroes `stack.block` from offset `from`, with an opaque zero as in extract.ts. Clobbers r1. */
function clearBlock(a: Assembler, from: number): void {
  a.load(u32, r1, skb, context.len)
  a.op('xor', r1, r1)
  for (let at = from; at < 48; at += 4) a.store(u32, fp, stack.block + at, r1)
}

/**
 * Emits `next`, which continues in another entry.
 *
 *   if (++entryCount == chainMax) goto drop
 *   action = entries[action.payload].slots; slotIndex = 0; goto loop
 */
function emitNext(a: Assembler): void {
  a.label('next')
  a.op('add', entryCount, 1)
  a.when(entryCount, 'ge', chainMax, 'drop')
  a.load(u32, r1, action, slotPayload)
  a.store(u32, fp, scratch, r1)
  a.map(r1, 'entries')
  a.mov(r2, fp)
  a.op('add', r2, scratch)
  a.helper(helper.mapLookup)
  a.when(r0, 'eq', 0, 'drop')
  a.mov(action, r0)
  a.op('add', action, entry.slots)
  a.mov(slotIndex, 0)
  a.jump('loop')
}

/**
 * Emits the output actions.
 *
 *   last:      return redirect(action.interface)
 *   lastPeer:  if (eth.dst != action.mac) goto last
 *              packet type = host; return redirect_peer(action.interface)
 *   outputs:   for each interface: clone_redirect(interface)
 */
function emitOutputs(a: Assembler): void {
  a.label('last')
  a.load(u32, r1, action, slotPayload)
  a.store(u32, skb, context.output, r1)
  a.mov(r2, 0)
  a.helper(helper.redirect)
  a.exit()

  // After redirect_peer the kernel does not check the destination address. It keeps the packet type from the
  // ingress port or, since Linux 6.13, assumes that the packet is for the peer.
  a.label('lastPeer')
  pointAtFrame(a, 6, 'last')
  a.load(u32, r1, r3, 0)
  a.load(u32, r2, action, slotPayload + 4)
  a.when(r1, 'ne', r2, 'last')
  a.load(u16, r1, r3, 4)
  a.load(u16, r2, action, slotPayload + 8)
  a.when(r1, 'ne', r2, 'last')
  a.mov(r1, skb)
  a.mov(r2, packetHost)
  a.helper(helper.changeType)
  a.when(r0, 'ne', 0, 'last')
  // A veth pair would clear the mark, which has a meaning only in the namespace that has set it.
  a.mov(r2, 0)
  a.store(u32, skb, context.mark, r2)
  a.load(u32, r1, action, slotPayload)
  a.store(u32, skb, context.output, r1)
  a.helper(helper.redirectPeer)
  a.exit()

  // A failed copy must not prevent the remaining copies.
  a.label('outputs')
  for (let index = 0; index < outputsMax; index++) {
    const sent = a.unique('sent')
    a.load(u8, r1, action, 1)
    a.when(r1, 'le', index, 'advance')
    a.mov(r1, skb)
    a.load(u32, r2, action, slotPayload + 4 * index)
    a.mov(r3, 0)
    const field = context.copies[index]
    if (field !== undefined) a.store(u32, skb, field, r2)
    a.helper(helper.cloneRedirect)
    a.when(r0, 'eq', 0, sent)
    count(a, table.failures)
    a.label(sent)
  }
  a.jump('advance')
}

/**
 * Emits the link-layer actions.
 *
 *   setEth:    store_bytes(0, MAC addresses)
 *   pushVlan:  vlan_push(tci); locate()
 *   popVlan:   if (the outer tag is 802.1Q) { vlan_pop(); locate() }
 *   setArp:    if (ARP) store_bytes(l3 + 6, operation and addresses)
 */
function emitEthernet(a: Assembler): void {
  a.label('setEth')
  a.mov(r2, 0)
  storeFromSlot(a, 12, 0)

  a.label('pushVlan')
  a.mov(r1, skb)
  a.mov(r2, wireVlan)
  a.load(u32, r3, action, slotPayload)
  a.helper(helper.vlanPush)
  a.when(r0, 'ne', 0, 'failed')
  a.jump('moved')

  a.label('popVlan')
  a.load(u32, r1, skb, context.vlanPresent)
  a.when(r1, 'eq', 0, 'popInline')
  a.load(u32, r1, skb, context.vlanProto)
  a.when(r1, 'ne', wireVlan, 'advance')
  a.jump('pop')
  a.label('popInline')
  a.load(u32, r1, skb, context.len)
  a.when(r1, 'lt', 18, 'advance')
  a.mov(r2, 12)
  loadToScratch(a, 2)
  a.when(r1, 'ne', wireVlan, 'advance')
  a.label('pop')
  a.mov(r1, skb)
  a.helper(helper.vlanPop)
  a.when(r0, 'ne', 0, 'failed')
  a.label('moved')
  callLocate(a)
  a.jump('advance')

  a.label('setArp')
  require(a, etherTypeArp)
  a.load(u32, r2, fp, headers.l3)
  a.op('add', r2, 6)
  storeFromSlot(a, 22, recomputeChecksum)
}

/**
 * Emits `hop`. A helper call costs more than the bytes that it writes, so an untagged IPv4 packet is
 * rewritten with a single store.
 *
 *   if (untagged IPv4 with linear headers) {
 *     copy = new MAC addresses + frame[12..26]; set the TTL in copy; store_bytes(0, copy)
 *   } else { store_bytes(0, new MAC addresses); goto setTtl }
 */
function emitHop(a: Assembler): void {
  const ttlAt = 14 + 8
  const size = 14 + 12
  // The flow lookup has finished, so its key buffer is free.
  const header = stack.maskedKey
  a.label('hop')
  require(a, etherTypeIpv4, 'hopSlow')
  a.load(u32, r1, fp, headers.l3)
  a.when(r1, 'ne', 14, 'hopSlow')
  pointAtFrame(a, size, 'hopSlow')
  copy(a, [action, hopAddresses], [fp, header], 12)
  copy(a, [r3, 12], [fp, header + 12], 12)
  a.load(u16, r1, r3, 24)
  a.store(u16, fp, header + 24, r1)
  changeTtl(a, header + ttlAt)
  a.mov(r2, 0)
  a.pointAt(r3, header)
  a.mov(r4, size)
  storeBytes(a, 0)
  a.jump('advance')

  a.label('hopSlow')
  a.mov(r2, 0)
  a.mov(r3, action)
  a.op('add', r3, hopAddresses)
  a.mov(r4, 12)
  storeBytes(a, 0)
  a.jump('setTtl')
}

/** Replaces the TTL at a stack offset, and leaves the new value in r2. Clobbers r3. */
function storeTtl(a: Assembler, at: number): void {
  a.load(u8, r2, fp, at)
  a.load(u8, r3, action, 1)
  a.op('and', r2, r3)
  a.load(u8, r3, action, slotPayload)
  a.op('add', r2, r3)
  a.op('and', r2, 0xff)
  a.store(u8, fp, at, r2)
}

/** Writes the slot's TTL into a stack copy of the TTL, protocol and checksum fields. Clobbers r1 to r3. */
function changeTtl(a: Assembler, at: number): void {
  a.load(u16, r1, fp, at)
  storeTtl(a, at)
  a.load(u8, r3, fp, at + 1)
  a.op('shl', r3, 8)
  a.op('or', r2, r3)
  a.load(u16, r3, fp, at + 2)
  // RFC 1624, equation 3: HC' = ~(~HC + ~m + m'). The result is independent of byte order.
  a.op('xor', r1, 0xffff)
  a.op('xor', r3, 0xffff)
  a.op('add', r3, r1)
  a.op('add', r3, r2)
  for (let fold = 0; fold < 2; fold++) {
    a.mov(r1, r3)
    a.op('shr', r1, 16)
    a.op('and', r3, 0xffff)
    a.op('add', r3, r1)
  }
  a.op('xor', r3, 0xffff)
  a.store(u16, fp, at + 2, r3)
}

/**
 * Emits `setTtl` and `setTos` for IPv4. Other packets continue at the IPv6 handlers.
 *
 *   load the old field; update the header checksum; store the new field
 */
function emitIpBytes(a: Assembler): void {
  a.label('setTtl')
  require(a, etherTypeIpv4, 'setHopLimit')
  // TTL and protocol directly precede the checksum, so one load and one store suffice.
  a.load(u32, r2, fp, headers.l3)
  a.op('add', r2, 8)
  loadToScratch(a, 4)
  changeTtl(a, scratch)
  a.load(u32, r2, fp, headers.l3)
  a.op('add', r2, 8)
  a.mov(r3, fp)
  a.op('add', r3, scratch)
  a.mov(r4, 4)
  storeBytes(a, 0)
  a.jump('advance')

  a.label('setTos')
  require(a, etherTypeIpv4, 'setTrafficClass')
  a.load(u32, r2, fp, headers.l3)
  loadToScratch(a, 2)
  a.mov(r3, r1)
  a.load(u8, r1, action, slotPayload)
  a.store(u8, fp, scratch + 1, r1)
  a.load(u16, r4, fp, scratch)
  a.mov(r5, 2)
  replaceIpChecksum(a)
  a.load(u32, r2, fp, headers.l3)
  a.op('add', r2, 1)
  storeFromSlot(a, 1, 0)
}

/**
 * Emits the IPv6 handlers for `setTtl` and `setTos`. No header checksum covers the hop limit or the traffic
 * class, so only the receive checksum of the skb is updated.
 */
function emitIpv6Bytes(a: Assembler): void {
  a.label('setHopLimit')
  require(a, etherTypeIpv6)
  a.load(u32, r2, fp, headers.l3)
  a.op('add', r2, 6)
  loadToScratch(a, 2)
  storeTtl(a, scratch + 1)
  a.load(u32, r2, fp, headers.l3)
  a.op('add', r2, 6)
  a.pointAt(r3, scratch)
  a.mov(r4, 2)
  storeBytes(a, recomputeChecksum)
  a.jump('advance')

  a.label('setTrafficClass')
  require(a, etherTypeIpv6)
  a.load(u32, r2, fp, headers.l3)
  loadToScratch(a, 2)
  a.load(u8, r3, action, slotPayload)
  a.mov(r4, r3)
  a.op('shr', r4, 4)
  a.op('shl', r3, 4)
  a.op('and', r3, 0xf0)
  a.load(u8, r1, fp, scratch)
  a.op('and', r1, 0xf0)
  a.op('or', r1, r4)
  a.store(u8, fp, scratch, r1)
  a.load(u8, r1, fp, scratch + 1)
  a.op('and', r1, 0x0f)
  a.op('or', r1, r3)
  a.store(u8, fp, scratch + 1, r1)
  a.load(u32, r2, fp, headers.l3)
  a.mov(r3, fp)
  a.op('add', r3, scratch)
  a.mov(r4, 2)
  storeBytes(a, recomputeChecksum)
  a.jump('advance')
}

/**
 * Emits `setIpv6Src` and `setIpv6Dst`.
 *
 *   if (TCP, UDP or ICMPv6) l4_csum_replace(csum_diff(old address, new address))
 *   store_bytes(new address, recompute)
 *
 * If the NIC has summed the packet, l4_csum_replace subtracts the change from that sum, as IPv4 requires. The
 * recompute flag of the store adds it back.
 */
function emitAddresses6(a: Assembler): void {
  for (const [label, offset] of [
    ['setIpv6Src', 8],
    ['setIpv6Dst', 24],
  ] as const) {
    const header = a.unique('header')
    a.label(label)
    require(a, etherTypeIpv6)
    findChecksum(a, header, true)
    a.store(u32, fp, scratch, r2)
    a.store(u32, fp, scratch + 4, r5)
    a.load(u32, r2, fp, headers.l3)
    a.op('add', r2, offset)
    a.mov(r1, skb)
    a.mov(r3, fp)
    a.op('add', r3, stack.block)
    a.mov(r4, 16)
    a.helper(helper.loadBytes)
    a.when(r0, 'ne', 0, 'failed')
    a.mov(r1, fp)
    a.op('add', r1, stack.block)
    a.mov(r2, 16)
    a.mov(r3, action)
    a.op('add', r3, slotPayload)
    a.mov(r4, 16)
    a.mov(r5, 0)
    a.helper(helper.csumDiff)
    a.mov(r4, r0)
    a.load(u32, r2, fp, scratch)
    a.load(u32, r5, fp, scratch + 4)
    a.op('or', r5, pseudoHeader)
    a.mov(r3, 0)
    a.mov(r1, skb)
    a.helper(helper.l4CsumReplace)
    a.when(r0, 'ne', 0, 'failed')
    a.label(header)
    a.load(u32, r2, fp, headers.l3)
    a.op('add', r2, offset)
    storeFromSlot(a, 16, recomputeChecksum)
  }
}

/**
 * Emits `setIpSrc` and `setIpDst`.
 *
 *   if (TCP or UDP) l4_csum_replace(old address, new address)
 *   l3_csum_replace(old address, new address); store_bytes(new address)
 */
function emitAddresses(a: Assembler): void {
  for (const [label, offset] of [
    ['setIpSrc', 12],
    ['setIpDst', 16],
  ] as const) {
    const header = a.unique('header')
    a.label(label)
    require(a, etherTypeIpv4)
    a.load(u32, r2, fp, headers.l3)
    a.op('add', r2, offset)
    loadToScratch(a, 4)
    findChecksum(a, header)
    a.op('or', r5, pseudoHeader | 4)
    a.load(u32, r3, fp, scratch)
    a.load(u32, r4, action, slotPayload)
    a.mov(r1, skb)
    a.helper(helper.l4CsumReplace)
    a.when(r0, 'ne', 0, 'failed')
    a.label(header)
    a.load(u32, r3, fp, scratch)
    a.load(u32, r4, action, slotPayload)
    a.mov(r5, 4)
    replaceIpChecksum(a)
    a.load(u32, r2, fp, headers.l3)
    a.op('add', r2, offset)
    storeFromSlot(a, 4, 0)
  }
}

/**
 * Emits `setTpSrc` and `setTpDst`.
 *
 *   if (not TCP or UDP, or the header is truncated) goto advance
 *   l4_csum_replace(old port, new port); store_bytes(new port)
 */
function emitPorts(a: Assembler): void {
  for (const [label, offset] of [
    ['setTpSrc', 0],
    ['setTpDst', 2],
  ] as const) {
    const isIp = a.unique('known')
    a.label(label)
    a.load(u32, r1, fp, headers.kind)
    a.when(r1, 'eq', etherTypeIpv4, isIp)
    a.when(r1, 'ne', etherTypeIpv6, 'advance')
    a.label(isIp)
    a.load(u32, r2, fp, headers.l4)
    a.when(r2, 'eq', 0, 'advance')
    a.op('add', r2, offset)
    // A truncated transport header has no port to set.
    a.mov(r1, skb)
    a.mov(r3, fp)
    a.op('add', r3, scratch)
    a.mov(r4, 2)
    a.helper(helper.loadBytes)
    a.when(r0, 'ne', 0, 'advance')
    findChecksum(a, 'advance')
    a.op('or', r5, 2)
    a.load(u16, r3, fp, scratch)
    a.load(u16, r4, action, slotPayload)
    a.mov(r1, skb)
    a.helper(helper.l4CsumReplace)
    a.when(r0, 'ne', 0, 'failed')
    a.load(u32, r2, fp, headers.l4)
    a.op('add', r2, offset)
    storeFromSlot(a, 2, 0)
  }
}

/**
 * Emits `setTunnel` for an IPv4 underlay.
 *
 *   block = struct bpf_tunnel_key { id, remote, local, ttl: 64 }; set_tunnel_key(block)
 */
function emitTunnel(a: Assembler): void {
  a.label('setTunnel')
  clearBlock(a, 0)
  a.load(u32, r1, action, slotPayload)
  a.store(u32, fp, stack.block, r1)
  a.load(u32, r1, action, slotPayload + 4)
  a.store(u32, fp, stack.block + tunnelKey.remote, r1)
  a.load(u32, r1, action, slotPayload + 8)
  a.store(u32, fp, stack.block + tunnelKey.local, r1)
  a.store(u8, fp, stack.block + tunnelKey.ttl, tunnelKey.defaultTtl)
  for (const size of tunnelKey.sizes) {
    a.mov(r1, skb)
    a.mov(r2, fp)
    a.op('add', r2, stack.block)
    a.mov(r3, size)
    a.mov(r4, tunnelFlags.zeroChecksum)
    a.helper(helper.setTunnelKey)
    a.when(r0, 'eq', 0, 'advance')
  }
  a.jump('failed')
}

/**
 * Emits `setTunnel` for an IPv6 underlay, which takes two slots. `tunnelSrc6` writes local_ipv6 at offset 28.
 * `setTunnel6` writes the id and remote_ipv6 and sets the key. Addresses are in network order.
 */
function emitTunnel6(a: Assembler): void {
  a.label('tunnelSrc6')
  for (let at = 0; at < 16; at += 4) {
    a.load(u32, r1, action, slotPayload + at)
    a.store(u32, fp, stack.block + tunnelKey.local + at, r1)
  }
  a.jump('advance')

  a.label('setTunnel6')
  a.load(u32, r1, skb, context.len)
  a.op('xor', r1, r1)
  for (const at of [16, 20, 24]) a.store(u32, fp, stack.block + at, r1)
  for (let at = 0; at < 20; at += 4) {
    a.load(u32, r1, action, slotPayload + at)
    a.store(u32, fp, stack.block + at, r1)
  }
  a.store(u8, fp, stack.block + tunnelKey.ttl, tunnelKey.defaultTtl)
  for (const size of tunnelKey.sizes) {
    a.mov(r1, skb)
    a.mov(r2, fp)
    a.op('add', r2, stack.block)
    a.mov(r3, size)
    a.mov(r4, tunnelFlags.ipv6)
    a.helper(helper.setTunnelKey)
    a.when(r0, 'eq', 0, 'advance')
  }
  a.jump('failed')
}

/**
 * Emits `checkLength`. No earlier action may have moved the headers.
 *
 *   r2 = is GSO ? headers + (gso_size, or the mean payload of SCTP's segments) : skb.len
 *   if (the frame contains a VLAN tag) r2 -= 4
 *   if (r2 <= action.length) goto advance
 *   goto action[1] != 0 ? userspace : drop
 */
function emitCheckLength(a: Assembler): void {
  a.label('checkLength')
  a.load(u32, r1, skb, context.gsoSize)
  a.when(r1, 'eq', 0, 'lengthOfFrame')
  a.load(u32, r2, fp, headers.l4)
  a.when(r2, 'ne', 0, 'lengthTransport')
  // This is IPv6 with an unknown upper-layer header.
  a.load(u32, r2, fp, headers.l3)
  a.op('add', r2, 40)
  a.label('lengthTransport')
  a.when(r1, 'eq', gsoByFragments, 'lengthSctp')
  a.store(u64, fp, stack.block, r2)
  a.load(u32, r1, fp, headers.proto)
  a.when(r1, 'eq', 17, 'lengthUdp')
  a.op('add', r2, 12)
  a.mov(r1, skb)
  a.mov(r3, fp)
  a.op('add', r3, scratch)
  a.mov(r4, 1)
  a.helper(helper.loadBytes)
  a.when(r0, 'ne', 0, 'lengthOfFrame')
  a.load(u8, r2, fp, scratch)
  a.op('shr', r2, 4)
  a.op('shl', r2, 2)
  a.jump('lengthSegment')
  a.label('lengthUdp')
  a.mov(r2, 8)
  a.label('lengthSegment')
  a.load(u64, r1, fp, stack.block)
  a.op('add', r2, r1)
  a.load(u32, r1, skb, context.gsoSize)
  a.op('add', r2, r1)
  a.jump('lengthUntagged')
  // A program cannot see the sizes of the segments. If their mean is too large, one of them is.
  a.label('lengthSctp')
  a.op('add', r2, sctpHeaderLength)
  a.load(u32, r3, skb, context.gsoSegments)
  a.when(r3, 'eq', 0, 'lengthOfFrame')
  a.load(u32, r1, skb, context.len)
  a.op('sub', r1, r2)
  a.op('add', r1, r3)
  a.op('sub', r1, 1)
  a.op('div', r1, r3)
  a.op('add', r2, r1)
  a.jump('lengthUntagged')
  a.label('lengthOfFrame')
  a.load(u32, r2, skb, context.len)
  // A VLAN tag in the frame does not count.
  a.label('lengthUntagged')
  a.load(u32, r1, fp, headers.l3)
  a.when(r1, 'ne', 18, 'lengthCompare')
  a.op('sub', r2, 4)
  a.label('lengthCompare')
  a.load(u32, r1, action, slotPayload)
  a.when(r2, 'le', r1, 'advance')
  a.load(u8, r1, action, 1)
  a.when(r1, 'ne', 0, 'userspace')
  a.jump('drop')
}

/** Jumps to `otherwise` unless the packet has the given EtherType. Clobbers r1. */
function require(a: Assembler, kind: number, otherwise = 'advance'): void {
  a.load(u32, r1, fp, headers.kind)
  a.when(r1, 'ne', kind, otherwise)
}

/**
 * Sets r2 to the offset of the transport checksum and r5 to the helper flags. Jumps to `otherwise` if the
 * packet has no such checksum. `withIcmp` includes ICMPv6. Clobbers r1 and r4.
 */
function findChecksum(a: Assembler, otherwise: string, withIcmp = false): void {
  const udp = a.unique('udp')
  const found = a.unique('found')
  const icmp = a.unique('icmp')
  a.load(u32, r2, fp, headers.l4)
  a.when(r2, 'eq', 0, otherwise)
  a.load(u32, r4, skb, context.len)
  a.load(u32, r1, fp, headers.proto)
  a.when(r1, 'eq', 17, udp)
  if (withIcmp) a.when(r1, 'eq', 58, icmp)
  a.when(r1, 'ne', 6, otherwise)
  a.mov(r1, r2)
  a.op('add', r1, 18)
  a.when(r1, 'gt', r4, otherwise)
  a.op('add', r2, 16)
  a.mov(r5, 0)
  a.jump(found)
  if (withIcmp) {
    a.label(icmp)
    a.mov(r1, r2)
    a.op('add', r1, 4)
    a.when(r1, 'gt', r4, otherwise)
    a.op('add', r2, 2)
    a.mov(r5, 0)
    a.jump(found)
  }
  a.label(udp)
  a.mov(r1, r2)
  a.op('add', r1, 8)
  a.when(r1, 'gt', r4, otherwise)
  a.op('add', r2, 6)
  a.mov(r5, zeroMeansNone)
  a.label(found)
}

/** Points r3 at the frame. Jumps to `otherwise` unless `size` bytes are linear. Clobbers r1 and r2. */
function pointAtFrame(a: Assembler, size: number, otherwise: string): void {
  a.load(u32, r3, skb, context.data)
  a.load(u32, r2, skb, context.dataEnd)
  a.mov(r1, r3)
  a.op('add', r1, size)
  a.when(r1, 'gt', r2, otherwise)
}

/** Loads `size` bytes from packet offset r2 into `scratch` and into r1. */
function loadToScratch(a: Assembler, size: 2 | 4): void {
  a.mov(r1, skb)
  a.mov(r3, fp)
  a.op('add', r3, scratch)
  a.mov(r4, size)
  a.helper(helper.loadBytes)
  a.when(r0, 'ne', 0, 'failed')
  a.load(size === 2 ? u16 : u32, r1, fp, scratch)
}

/** Updates the IPv4 header checksum for a field of r5 bytes that changes from r3 to r4. */
function replaceIpChecksum(a: Assembler): void {
  a.load(u32, r2, fp, headers.l3)
  a.op('add', r2, 10)
  a.mov(r1, skb)
  a.helper(helper.l3CsumReplace)
  a.when(r0, 'ne', 0, 'failed')
}

/** Stores the slot's payload at packet offset r2 and jumps to the next action. */
function storeFromSlot(a: Assembler, size: number, flags: number): void {
  a.mov(r3, action)
  a.op('add', r3, slotPayload)
  a.mov(r4, size)
  storeBytes(a, flags)
  a.jump('advance')
}

/** Stores r4 bytes from address r3 at packet offset r2. */
function storeBytes(a: Assembler, flags: number): void {
  a.mov(r1, skb)
  a.mov(r5, flags)
  a.helper(helper.storeBytes)
  a.when(r0, 'ne', 0, 'failed')
}
