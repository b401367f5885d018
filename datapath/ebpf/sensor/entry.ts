/** The emitter that decides the direction of a packet, and finds or creates the entry that counts it. */
import {
  ethDstHighWord,
  inPortWord,
  ipDstWord,
  ipSrcWord,
  macGroupBit,
  portsWord,
  tunnelIdWord,
} from '../../../packet/key-fields.ts'
import { type Assembler, fp, r0, r1, r2, r3, u8, u32, u64 } from '../assembler.ts'
import {
  addressWords,
  clearWords,
  copyWords,
  findEntry,
  findPoint,
  flowKey,
  frame,
  kind,
  kinds,
  loadDuration,
  now,
  openEntry,
  service,
} from './frame.ts'
import {
  point,
  pointFlags,
  pointKinds,
  quota,
  replyTime,
  seen,
  seenKey,
  serviceFlags,
  sharedWriteMs,
  sketchBits,
  unmerged,
} from './layout.ts'
import { emitCountPeer, emitFilterBit, emitIsPublic, emitPeerHash } from './peers.ts'

/** Whether a packet enters the datapath through a vport, or leaves it through one. */
export type Side = 'ingress' | 'delivery'

const keyWords = seenKey.size / 4

/**
 * Ends at `.entry` with r0 at the entry of `frame.key`, or jumps to `.uncounted` or `.done`.
 *
 *   if (the packet has an entry, which for a datagram must be active) use it
 *   if (it is a datagram, and its reverse has an active entry) goto uncounted
 *   if (its peer is public, and the port has had many) use the merged entry
 *   if (it continues a TCP connection) goto uncounted
 *   if (it is a datagram whose reverse may have overflowed, or the quota is used up) use the overflow entry
 *   else create an entry
 */
export function emitEntry(a: Assembler, side: Side): void {
  emitKey(a, side)
  a.store(u32, fp, frame.hasEntry, 0)
  findEntry(a, frame.key, '.unknown')
  a.when(kind, 'ne', kinds.datagram, '.request')
  a.load(u64, r1, r0, seen.activeUntil)
  a.when(r1, 'gt', now, '.request')
  a.store(u32, fp, frame.hasEntry, 1)
  a.label('.unknown')
  emitIsPublic(a)
  emitReplyCheck(a)
  emitPeerHash(a)
  emitMerging(a)
  a.when(kind, 'eq', kinds.segment, '.uncounted')
  emitQuota(a, side)
  emitNewPeer(a)
  a.label('.open')
  openEntry(a, frame.key)
  a.label('.request')
  if (side === 'ingress') {
    a.when(kind, 'eq', kinds.segment, '.active')
    a.when(kind, 'eq', kinds.syn, '.entry')
    // A request that the container has not received cannot make its packets replies.
    a.load(u32, r1, fp, frame.pointFlags)
    a.when(r1, 'set', pointFlags.isRemote, '.entry')
    a.label('.active')
  }
  keepActive(a, replyTime.ms)
  a.label('.entry')
}

/** Finds the packet's point, adds the direction to `service`, and fills `frame.key`. */
function emitKey(a: Assembler, side: Side): void {
  a.load(u32, r1, flowKey, 4 * inPortWord)
  findPoint(a, pointKinds.vport)
  a.when(r0, 'eq', 0, '.done')
  a.load(u32, r1, r0, point.flags)
  a.op('and', r1, pointFlags.isTunnel)
  a.when(r1, 'eq', 0, '.point')
  a.load(u32, r1, flowKey, 4 * tunnelIdWord)
  findPoint(a, pointKinds.tunnelKey)
  a.when(r0, 'eq', 0, '.done')
  a.label('.point')
  copyWords(a, [r0, point.place], [fp, frame.key + seenKey.place], 1)
  copyWords(a, [r0, point.flags], [fp, frame.pointFlags], 1)
  if (side === 'ingress') {
    a.when(r1, 'set', pointFlags.countsMulticast, '.wanted')
    a.load(u32, r2, flowKey, 4 * ethDstHighWord)
    a.when(r2, 'set', macGroupBit, '.done')
    a.label('.wanted')
  }
  a.op('and', r1, pointFlags.entersOutbound)
  if (side === 'delivery') a.op('xor', r1, pointFlags.entersOutbound)
  a.op('mul', r1, serviceFlags.isOutbound / pointFlags.entersOutbound)
  a.op('or', service, r1)
  a.store(u32, fp, frame.key + seenKey.service, service)
  const copyAddresses = (inside: number, peer: number) => {
    copyWords(a, [flowKey, 4 * inside], [fp, frame.key + seenKey.inside], addressWords)
    copyWords(a, [flowKey, 4 * peer], [fp, frame.key + seenKey.peer], addressWords)
  }
  a.when(r1, 'eq', 0, '.inbound')
  copyAddresses(ipSrcWord, ipDstWord)
  a.jump('.keyed')
  a.label('.inbound')
  copyAddresses(ipDstWord, ipSrcWord)
  a.label('.keyed')
}

/** Jumps to `.uncounted` for a datagram that is a reply, and to `.open` for a request that has an idle entry. */
function emitReplyCheck(a: Assembler): void {
  a.when(kind, 'ne', kinds.datagram, '.new')
  copyWords(a, [fp, frame.key], [fp, frame.other], keyWords)
  a.mov(r1, service)
  a.op('xor', r1, serviceFlags.isOutbound)
  a.op('and', r1, 0xffff)
  a.load(u32, r2, flowKey, 4 * portsWord)
  a.op32('shl', r2, 16)
  a.op('or', r1, r2)
  a.store(u32, fp, frame.other + seenKey.service, r1)
  findActive(a, '.mergedReply')
  a.jump('.reply')
  a.label('.mergedReply')
  a.load(u32, r1, fp, frame.isPublic)
  a.when(r1, 'eq', 0, '.noReply')
  mergeKey(a, frame.other)
  findActive(a, '.noReply')
  a.label('.reply')
  keepActive(a, replyTime.ms)
  a.jump('.uncounted')
  a.label('.noReply')
  a.load(u32, r1, fp, frame.hasEntry)
  a.when(r1, 'ne', 0, '.open')
  a.label('.new')
}

/** Jumps to `.request` with the merged entry if the port has no room for another public peer. */
function emitMerging(a: Assembler): void {
  selectMerged(a, '.single')
  findEntry(a, frame.other, '.single')
  a.when(kind, 'ne', kinds.segment, '.opening')
  a.load(u64, r1, r0, seen.packets)
  a.when(r1, 'eq', 0, '.single')
  a.jump('.merged')
  a.label('.opening')
  loadDuration(a, r2, (unmerged.servers - 1) * unmerged.refillMs)
  a.when(service, 'set', serviceFlags.isOutbound, '.burst')
  loadDuration(a, r2, (unmerged.clients - 1) * unmerged.refillMs)
  a.label('.burst')
  a.op('add', r2, now)
  a.load(u64, r1, r0, seen.refilledAt)
  a.when(r1, 'le', r2, '.single')
  // The bucket stays empty while new peers keep arriving, so a busy port has one line.
  loadDuration(a, r1, unmerged.refillMs)
  a.op('add', r1, r2)
  postpone(a, seen.refilledAt)
  emitCountPeer(a)
  a.label('.merged')
  mergeKey(a, frame.key)
  a.jump('.request')
  a.label('.single')
}

/** Takes a token for a public peer that gets its own entry. */
function emitNewPeer(a: Assembler): void {
  selectMerged(a, '.open')
  openEntry(a, frame.other)
  takeToken(a, unmerged.refillMs)
}

/**
 * Takes one entry from the container's quota, or jumps to `.entry` with its overflow entry. Processors that do this at
 * once can exceed the quota slightly.
 */
function emitQuota(a: Assembler, side: Side): void {
  // At a router's exterior port, the address selects the container.
  copyWords(a, [fp, frame.key + seenKey.place], [fp, frame.owner], 1)
  findPoint(a, pointKinds.address, 'inside')
  a.when(r0, 'eq', 0, '.owned')
  copyWords(a, [r0, point.place], [fp, frame.owner], 1)
  a.label('.owned')
  a.when(kind, 'ne', kinds.datagram, '.certain')
  selectOverflow(a, serviceFlags.isOutbound)
  findActive(a, '.certain')
  emitFilterBit(a)
  a.op('and', r1, r2)
  a.when(r1, 'eq', 0, '.certain')
  selectOverflow(a, 0)
  openEntry(a, frame.other)
  a.jump('.overflow')

  a.label('.certain')
  selectOverflow(a, 0)
  openEntry(a, frame.other)
  loadDuration(a, r2, quota.refillMs)
  a.op('add', r2, now)
  a.load(u64, r1, r0, seen.refilledAt)
  a.when(r1, 'lt', r2, '.admitted')
  if (side === 'ingress') {
    a.mov(r1, 1)
    a.atomicAdd(r0, seen.connections, r1)
  }
  a.when(kind, 'ne', kinds.datagram, '.overflow')
  a.load(u64, r1, r0, seen.activeUntil)
  a.when(r1, 'gt', now, '.remember')
  clearWords(a, [r0, seen.peers], 2 ** sketchBits / 4)
  a.label('.remember')
  emitFilterBit(a)
  a.op('or', r1, r2)
  a.store(u8, r3, seen.peers, r1)
  keepActive(a, replyTime.overflowMs)
  a.label('.overflow')
  copyWords(a, [fp, frame.other], [fp, frame.key], keyWords)
  a.jump('.entry')
  a.label('.admitted')
  takeToken(a, quota.refillMs / quota.entries)
}

/** Sets `frame.other` to the key of the packet's merged entry, or jumps if the packet is never merged. */
function selectMerged(a: Assembler, otherwise: string): void {
  const merges = a.unique('merges')
  a.load(u32, r1, fp, frame.isPublic)
  a.when(r1, 'eq', 0, otherwise)
  a.load(u32, r1, fp, frame.pointFlags)
  a.when(r1, 'set', pointFlags.mergesServers, merges)
  a.when(service, 'set', serviceFlags.isOutbound, otherwise)
  a.label(merges)
  copyWords(a, [fp, frame.key], [fp, frame.other], keyWords - addressWords)
  mergeKey(a, frame.other)
}

function mergeKey(a: Assembler, key: number): void {
  a.load(u32, r1, fp, key + seenKey.service)
  a.op('or', r1, serviceFlags.isMerged)
  a.store(u32, fp, key + seenKey.service, r1)
  clearWords(a, [fp, key + seenKey.peer], addressWords)
}

/** Sets `frame.other` to the key of the overflow entry. `reversal` selects that of the other direction. */
function selectOverflow(a: Assembler, reversal: number): void {
  clearWords(a, [fp, frame.other], keyWords)
  copyWords(a, [fp, frame.key + seenKey.place], [fp, frame.other + seenKey.place], 1)
  copyWords(a, [fp, frame.owner], [fp, frame.other + seenKey.inside], 1)
  a.mov(r1, service)
  a.op('and', r1, serviceFlags.isOutbound)
  a.op('xor', r1, serviceFlags.isOverflow | reversal)
  a.store(u32, fp, frame.other + seenKey.service, r1)
}

function findActive(a: Assembler, otherwise: string): void {
  findEntry(a, frame.other, otherwise)
  a.load(u64, r1, r0, seen.activeUntil)
  a.when(r1, 'le', now, otherwise)
}

function keepActive(a: Assembler, ms: number): void {
  loadDuration(a, r1, ms)
  a.op('add', r1, now)
  postpone(a, seen.activeUntil)
}

/** Sets a time of the entry r0 to r1, unless that hardly changes it. A write takes the cache line from other CPUs. */
function postpone(a: Assembler, field: number): void {
  const kept = a.unique('kept')
  a.load(u64, r2, r0, field)
  a.op('add', r2, sharedWriteMs * 1e6)
  a.when(r1, 'lt', r2, kept)
  a.store(u64, r0, field, r1)
  a.label(kept)
}

function takeToken(a: Assembler, refillMs: number): void {
  const used = a.unique('used')
  a.load(u64, r1, r0, seen.refilledAt)
  a.when(r1, 'ge', now, used)
  a.mov(r1, now)
  a.label(used)
  loadDuration(a, r2, refillMs)
  a.op('add', r1, r2)
  a.store(u64, r0, seen.refilledAt, r1)
}
