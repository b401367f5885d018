/**
 * The emitter of the sensor. The eBPF datapath calls it from its port program. Open vSwitch has no such state, so
 * there it runs as a separate program on each vport.
 *
 * Only a SYN creates a TCP entry, so an entry belongs to the side that opened the connection. Other protocols do
 * not show that. Their key has the lower of the two ports, which gives all replies of a server one entry, and the
 * agent recognizes that entry as replies.
 */

import {
  etherTypeIpv4,
  etherTypeIpv6,
  protoIcmp,
  protoIcmpv6,
  protoSctp,
  protoTcp,
  protoUdp,
} from '../../../packet/extract.ts'
import { fragLater, keyWords } from '../../../packet/flow-key.ts'
import { icmpEchoRequest } from '../../../packet/icmp.ts'
import {
  ethDstHighWord,
  etherTypeWord,
  flagsWord,
  inPortWord,
  ipHeaderWord,
  ipSrcWord,
  macGroupBit,
  portsWord,
  tunnelIdWord,
} from '../../../packet/key-fields.ts'
import { tcpAck, tcpSyn } from '../../../packet/tcp.ts'
import {
  Assembler,
  fp,
  type Program,
  r0,
  r1,
  r2,
  r3,
  r4,
  r6,
  r7,
  r8,
  r9,
  u32,
  u64,
} from '../assembler.ts'
import { clock, sightings } from '../cpu/layout.ts'
import { cpu, emitHash, emitSlot } from '../cpu/program.ts'
import { emitExtract } from '../extract.ts'
import { helper, skb, stack } from '../kernel.ts'
import { emitTunnelKey } from '../tunnel-key.ts'
import { emitWalk } from '../walk.ts'
import {
  hashedWords,
  quota,
  requeueTime,
  seen,
  seenKey,
  serviceFlags,
  sightingMs,
} from './layout.ts'

/** Points to the packet's flow key, in the caller's frame. */
const flowKey = r6
/** Holds `seenKey.service`, and later points to the entry. */
const service = r7
const entry = r7
/** Holds 0 if the packet may create an entry. */
const isContinuation = r8
const now = r9

/** Offsets from the frame pointer. */
const keyAt = -48
const valueAt = keyAt - seen.size
/** The pointer to the CPU's memory, and then to the key's slot of `sightings`. */
const sightingAt = valueAt - 8

/** The size of the source and the destination address. */
const addressWords = 8
const echoRequest6 = 128
/** BPF_NOEXIST (linux/bpf.h). */
const noExist = 1
/** TC_ACT_UNSPEC (linux/pkt_cls.h): the packet continues to the next filter, and then to Open vSwitch. */
const unspecified = -1

/** Calls the sensor for the flow key on the stack, with the memory of the CPU. Clobbers r0 to r5. */
export function callSensor(a: Assembler): void {
  a.pointAt(r1, stack.key).mov(r2, cpu).call('sensor')
}

/** Returns the program for the vports of Open vSwitch. */
export function sensorProgram(): Program {
  const a = new Assembler()
  a.mov(skb, r1)
  emitExtract(a)
  emitTunnelKey(a)
  a.pointAt(r1, stack.key).call('sensor')
  a.label('failed').label('drop').mov(r0, unspecified).exit()
  emitWalk(a)
  emitSensor(a, false)
  return a.finish()
}

/**
 * Emits the function `sensor`. With `hasCpu`, most packets are counted in the memory of their CPU.
 *
 *   if (the packet is not unicast IP, or is a later fragment or ICMP other than an echo request) return
 *   if (the CPU has just seen the key && the packet is no SYN) { count it there; return }
 *   entry = seen[key]
 *   if (!entry && the packet continues a TCP connection) return
 *   if (!entry && the vport has exceeded its quota) entry = its overflow entry
 *   if (entry) { count the packet; if (it was queued recently) return }
 *   else create the entry
 *   push the key to `changed`
 */
export function emitSensor(a: Assembler, hasCpu: boolean): void {
  a.begin('sensor').mov(flowKey, r1)
  if (hasCpu) a.store(u64, fp, sightingAt, r2).load(u64, now, r2, clock.now)
  emitService(a)
  copyWords(a, inPortWord, keyAt + seenKey.inPort, 1)
  copyWords(a, tunnelIdWord, keyAt + seenKey.tunnelId, 1)
  emitKey(a)
  if (hasCpu) emitSighting(a)
  emitFind(a).when(r0, 'ne', 0, '.found')
  a.when(isContinuation, 'ne', 0, '.sighted')
  emitQuota(a)
  emitKey(a)
  a.store(u64, fp, valueAt + seen.queuedAt, now).store(u64, fp, valueAt + seen.packets, 1)
  a.store(u64, fp, valueAt + seen.connections, 0)
  emitUnlessSyn(a, '.create').store(u32, fp, valueAt + seen.connections, 1)
  copyWords(a, portsWord, valueAt + seen.lastPorts, 1)
  emitCreate(a.label('.create')).jump('.queue')

  emitUnlessSyn(a.label('.found'), '.count').load(u32, r1, flowKey, 4 * portsWord)
  a.load(u32, r2, r0, seen.lastPorts).when(r1, 'eq', r2, '.count')
  a.store(u32, r0, seen.lastPorts, r1).mov(r1, 1).atomicAdd(r0, seen.connections, r1)
  a.label('.count').mov(entry, r0).mov(r1, 1).atomicAdd(entry, seen.packets, r1)
  if (!hasCpu) a.helper(helper.ktime).mov(now, r0)
  a.store(u64, entry, seen.lastAt, now)
  // The CPU's clock can be behind the precise time of the entry's creation.
  a.load(u64, r1, entry, seen.queuedAt).mov(r0, now).op('sub', r0, r1)
  a.when(r0, 'slt', 0, '.sighted').op('shr', r0, requeueTime.shift)
  const shifted = (ms: number) => Math.floor((ms * 1e6) / 2 ** requeueTime.shift)
  // A sighting must end before the key is due again, or the agent would not learn of its packets.
  a.when(r0, 'lt', shifted(requeueTime.ms - sightingMs), '.sighted')
  a.when(r0, 'lt', shifted(requeueTime.ms), '.done').store(u64, entry, seen.queuedAt, now)
  a.label('.queue').map(r1, 'changed').pointAt(r2, keyAt).mov(r3, 0).helper(helper.mapPush)
  a.jump('.done').label('.sighted')
  if (hasCpu) {
    a.load(u64, r3, fp, sightingAt).op('add', now, sightingMs * 1e6)
    a.store(u64, r3, sightings.until, now)
    for (let at = 0; at < seenKey.size; at += 4)
      a.load(u32, r1, fp, keyAt + at).store(u32, r3, sightings.key + at, r1)
  }
  a.label('.done').mov(r0, 0).exit()
}

/** Counts the packet in the CPU's slot and returns, or else moves the packets of that slot to their entry. */
function emitSighting(a: Assembler): void {
  const offsets = hashedWords.map((at) => keyAt + at)
  emitHash(a, offsets)
  emitSlot(a.load(u64, r4, fp, sightingAt), r4, sightings)
  a.store(u64, fp, sightingAt, r4)
  emitUnlessSyn(a, '.repeated').jump('.vacate').label('.repeated')
  a.load(u64, r1, r4, sightings.until).when(now, 'ge', r1, '.vacate').mov(r3, 0)
  for (let at = 0; at < seenKey.size; at += 4) {
    a.load(u32, r1, fp, keyAt + at).load(u32, r2, r4, sightings.key + at)
    a.op('xor', r1, r2).op('or', r3, r1)
  }
  a.when(r3, 'ne', 0, '.vacate').load(u32, r1, r4, sightings.packets).op('add', r1, 1)
  a.store(u32, r4, sightings.packets, r1).store(u64, r4, sightings.lastAt, now).jump('.done')
  a.label('.vacate').load(u32, r1, r4, sightings.packets).when(r1, 'eq', 0, '.vacated')
  a.map(r1, 'seen').mov(r2, r4).op('add', r2, sightings.key).helper(helper.mapLookup)
  a.load(u64, r4, fp, sightingAt).load(u32, r1, r4, sightings.packets)
  a.store(u32, r4, sightings.packets, 0).when(r0, 'eq', 0, '.vacated')
  a.atomicAdd(r0, seen.packets, r1).load(u64, r1, r4, sightings.lastAt)
  a.load(u64, r2, r0, seen.lastAt).when(r1, 'le', r2, '.vacated').store(u64, r0, seen.lastAt, r1)
  a.label('.vacated')
}

/** Writes the parts of the key in which the entries of a vport differ. */
function emitKey(a: Assembler): void {
  a.store(u32, fp, keyAt + seenKey.service, service)
  copyWords(a, ipSrcWord, keyAt + seenKey.addresses, addressWords)
}

/** Looks up the key on the stack. */
function emitFind(a: Assembler): Assembler {
  return a.map(r1, 'seen').pointAt(r2, keyAt).helper(helper.mapLookup)
}

/** Creates the entry of the key on the stack. The caller has set its counters and `queuedAt`. */
function emitCreate(a: Assembler): Assembler {
  for (const field of [seen.firstAt, seen.lastAt]) a.store(u64, fp, valueAt + field, now)
  copyWords(a, 0, valueAt + seen.sample, keyWords)
  a.map(r1, 'seen').pointAt(r2, keyAt).pointAt(r3, valueAt).mov(r4, noExist)
  return a.helper(helper.mapUpdate)
}

/** Jumps unless the packet opens a TCP connection. Clobbers r1. */
function emitUnlessSyn(a: Assembler, label: string): Assembler {
  a.when(isContinuation, 'ne', 0, label)
  return a.mov(r1, service).op('and', r1, 0xff).when(r1, 'ne', protoTcp, label)
}

/**
 * Sets `now`, and takes one entry from the vport's quota. If there is none, it jumps to `.count` with the overflow
 * entry. Processors that do this at once can exceed the quota slightly.
 */
function emitQuota(a: Assembler): void {
  const refillNs = quota.refillMs * 1e6
  // The precise clock orders a request before its reply.
  a.helper(helper.ktime).mov(now, r0)
  a.store(u32, fp, keyAt + seenKey.service, serviceFlags.isOverflow)
  for (let at = 0; at < addressWords; at++) a.store(u32, fp, keyAt + seenKey.addresses + 4 * at, 0)
  emitFind(a).when(r0, 'ne', 0, '.quota')
  for (const field of [seen.packets, seen.queuedAt, seen.refilledAt])
    a.store(u64, fp, valueAt + field, 0)
  emitFind(emitCreate(a)).when(r0, 'eq', 0, '.admitted')
  a.label('.quota').load(u64, r1, r0, seen.refilledAt).when(r1, 'ge', now, '.used').mov(r1, now)
  a.label('.used').mov(r2, r1).op('sub', r2, now).op('shr', r2, requeueTime.shift)
  a.when(r2, 'ge', Math.floor(refillNs / 2 ** requeueTime.shift), '.count')
  a.op('add', r1, Math.ceil(refillNs / quota.entries)).store(u64, r0, seen.refilledAt, r1)
  a.label('.admitted')
}

/** Sets `service` and `isContinuation`, or jumps to `.done`. */
function emitService(a: Assembler): void {
  const load = (to: typeof r1, word: number) => a.load(u32, to, flowKey, 4 * word)
  load(r1, ethDstHighWord).when(r1, 'set', macGroupBit, '.done')
  load(r1, ipHeaderWord).mov(r2, r1).op('shr', r2, 24).when(r2, 'eq', fragLater, '.done')
  a.op('and', r1, 0xff).mov(service, r1).mov(isContinuation, 0)
  load(r2, etherTypeWord)
    .when(r2, 'eq', etherTypeIpv4, '.ip')
    .when(r2, 'ne', etherTypeIpv6, '.done')
  a.op('or', service, serviceFlags.ipv6).label('.ip')
  // r2 is the source port or the ICMP type, and r3 is the destination port.
  load(r2, portsWord).mov(r3, r2).op('and', r2, 0xffff).op('shr', r3, 16)
  a.when(r1, 'eq', protoTcp, '.tcp')
    .when(r1, 'eq', protoUdp, '.lower')
    .when(r1, 'eq', protoSctp, '.lower')
  a.when(r1, 'eq', protoIcmp, '.icmp').when(r1, 'ne', protoIcmpv6, '.known')
  a.when(r2, 'eq', echoRequest6, '.known').jump('.done')
  a.label('.icmp').when(r2, 'eq', icmpEchoRequest, '.known').jump('.done')
  a.label('.lower')
    .when(r2, 'ge', r3, '.port')
    .mov(r3, r2)
    .op('or', service, serviceFlags.isSourcePort)
    .jump('.port')
  a.label('.tcp')
  load(isContinuation, flagsWord)
    .op('and', isContinuation, tcpSyn | tcpAck)
    .op('xor', isContinuation, tcpSyn)
  a.label('.port').op('shl', r3, 16).op('or', service, r3).label('.known')
}

/** Copies words of the flow key to the stack. */
function copyWords(a: Assembler, word: number, to: number, count: number): void {
  for (let at = 0; at < count; at++)
    a.load(u32, r1, flowKey, 4 * (word + at)).store(u32, fp, to + 4 * at, r1)
}
