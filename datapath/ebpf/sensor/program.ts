/**
 * The emitter of the sensor. The eBPF datapath calls it from its programs. Open vSwitch has no such state, so there it
 * runs as separate programs on each vport.
 *
 * A request is counted where it enters the datapath, because the agent simulates it from there. A SYN and an echo
 * request show that they are requests. A datagram does not, so it also leaves an entry without packets where it is
 * delivered. Its reply enters there as the exact reverse, whatever NAT has done in between:
 *
 *   client ──▶ ingress: counted ──▶ NAT ──▶ delivery: noted ──▶ server
 *   client ◀─────────────────────── NAT ◀── ingress: a reply ◀─ server
 */

import {
  etherTypeIpv4,
  etherTypeIpv6,
  protoIcmp,
  protoIcmpv6,
  protoTcp,
  protoUdp,
} from '../../../packet/extract.ts'
import { fragLater, keyWords } from '../../../packet/flow-key.ts'
import { icmpEchoRequest } from '../../../packet/icmp.ts'
import {
  ethDstHighWord,
  etherTypeWord,
  flagsWord,
  ipDstWord,
  ipHeaderWord,
  ipSrcWord,
  macGroupBit,
  portsWord,
} from '../../../packet/key-fields.ts'
import { tcpAck, tcpSyn } from '../../../packet/tcp.ts'
import { Assembler, fp, type Program, r0, r1, r2, r3, u32, u64 } from '../assembler.ts'
import { clock } from '../cpu/layout.ts'
import { cpu } from '../cpu/program.ts'
import { emitExtract } from '../extract.ts'
import { context, helper, skb, stack } from '../kernel.ts'
import { emitTunnelKey } from '../tunnel-key.ts'
import { emitWalk } from '../walk.ts'
import { emitEntry, type Side } from './entry.ts'
import { copyWords, flowKey, frame, kind, kinds, loadDuration, now, service } from './frame.ts'
import { requeueMs, seen, serviceFlags, sightingMs } from './layout.ts'
import { emitClaimSighting, emitFindSighting, emitKeepSighting } from './sighting.ts'

const echoRequest6 = 128
/** TC_ACT_UNSPEC (linux/pkt_cls.h): the packet continues to the next filter, and then to Open vSwitch. */
const unspecified = -1

/** Calls the sensor for the flow key on the stack, with the memory of the CPU. Clobbers r0 to r5. */
export function callSensor(a: Assembler): void {
  a.pointAt(r1, stack.key)
  a.mov(r2, cpu)
  a.call('sensor')
  a.store(u32, skb, context.undelivered, r0)
}

/** Returns a program for the vports of Open vSwitch. */
export function sensorProgram(side: Side): Program {
  const a = new Assembler()
  a.mov(skb, r1)
  emitExtract(a)
  emitTunnelKey(a)
  a.pointAt(r1, stack.key)
  a.call(side === 'ingress' ? 'sensor' : 'noteRequest')
  a.label('failed')
  a.label('drop')
  a.mov(r0, unspecified)
  a.exit()
  emitWalk(a)
  if (side === 'ingress') emitSensor(a, false)
  else emitNoteRequest(a)
  return a.finish()
}

/**
 * Emits the function `sensor`, whose argument is a flow key. With `hasCpu`, most packets are counted in the memory of
 * their CPU, and the result is not 0 if the packet's delivery must be noted.
 */
export function emitSensor(a: Assembler, hasCpu: boolean): void {
  a.begin('sensor')
  a.mov(flowKey, r1)
  if (hasCpu) {
    a.store(u64, fp, frame.sighting, r2)
    a.load(u64, now, r2, clock.now)
  }
  emitService(a, 'ingress')
  if (hasCpu) emitFindSighting(a)
  else emitClock(a)
  emitEntry(a, 'ingress')
  emitCount(a, hasCpu)
  if (hasCpu) emitKeepSighting(a)
  else {
    a.label('.counted')
    a.label('.uncounted')
    a.label('.due')
  }
  a.label('.done')
  a.mov(r0, 0)
  a.exit()
}

/** Emits the function `noteRequest`, whose argument is a flow key with the egress vport as its `inPort`. */
export function emitNoteRequest(a: Assembler): void {
  a.begin('noteRequest')
  a.mov(flowKey, r1)
  emitService(a, 'delivery')
  a.when(kind, 'ne', kinds.datagram, '.done')
  emitClock(a)
  emitEntry(a, 'delivery')
  a.label('.uncounted')
  a.label('.done')
  a.mov(r0, 0)
  a.exit()
}

function emitClock(a: Assembler): void {
  a.helper(helper.ktime)
  a.mov(now, r0)
}

/** Counts the packet in the entry r0, and queues its key if that is due. Jumps to `.counted` or `.due`. */
function emitCount(a: Assembler, hasCpu: boolean): void {
  const entry = service
  a.mov(entry, r0)
  if (hasCpu) emitClaimSighting(a, entry)
  a.when(kind, 'eq', kinds.segment, '.count')
  // A server that is created again can have another MAC address, so an old sample would lead nowhere.
  copyWords(a, [flowKey, 0], [entry, seen.sample], keyWords)
  a.load(u64, r1, entry, seen.firstAt)
  a.when(r1, 'ne', 0, '.begun')
  emitClock(a)
  a.store(u64, entry, seen.firstAt, now)
  a.label('.begun')
  a.when(kind, 'ne', kinds.syn, '.count')
  a.load(u32, r1, flowKey, 4 * portsWord)
  // The peers of a merged entry can have the same ports.
  for (const word of [ipSrcWord, ipSrcWord + 3, ipDstWord, ipDstWord + 3]) {
    a.op32('mul', r1, 0x1_0001)
    a.load(u32, r2, flowKey, 4 * word)
    a.op32('xor', r1, r2)
  }
  a.load(u32, r2, entry, seen.lastClient)
  a.when(r1, 'eq', r2, '.count')
  a.store(u32, entry, seen.lastClient, r1)
  a.mov(r1, 1)
  a.atomicAdd(entry, seen.connections, r1)
  a.label('.count')
  a.store(u64, entry, seen.lastAt, now)
  a.mov(r1, 1)
  a.atomicAdd(entry, seen.packets, r1)
  a.load(u64, r1, entry, seen.dueAt)
  a.op('sub', r1, now)
  // A sighting must end before the key is due again, or the agent would not learn of its packets.
  a.when(r1, 'sgt', sightingMs * 1e6, '.counted')
  a.when(r1, 'sgt', 0, '.due')
  loadDuration(a, r1, requeueMs)
  a.op('add', r1, now)
  a.store(u64, entry, seen.dueAt, r1)
  a.map(r1, 'changed')
  a.pointAt(r2, frame.key)
  a.mov(r3, 0)
  a.helper(helper.mapPush)
  a.jump('.due')
}

/**
 * Sets `service` and `kind`. Jumps to `.done` unless the packet is IP and can belong to a request. Of the multicasts,
 * only UDP datagrams that enter the datapath can.
 */
function emitService(a: Assembler, side: Side): void {
  a.load(u32, r3, flowKey, 4 * ethDstHighWord)
  if (side === 'delivery') a.when(r3, 'set', macGroupBit, '.done')
  a.load(u32, r1, flowKey, 4 * ipHeaderWord)
  a.mov(r2, r1)
  a.op('shr', r2, 24)
  a.when(r2, 'eq', fragLater, '.done')
  a.op('and', r1, 0xff)
  if (side === 'ingress') {
    a.when(r1, 'eq', protoUdp, '.addressed')
    a.when(r3, 'set', macGroupBit, '.done')
    a.label('.addressed')
  }
  a.mov(service, r1)
  a.load(u32, r2, flowKey, 4 * etherTypeWord)
  a.when(r2, 'eq', etherTypeIpv4, '.ip')
  a.when(r2, 'ne', etherTypeIpv6, '.done')
  a.op('or', service, serviceFlags.ipv6)
  a.label('.ip')
  // The low half has the source port or the ICMP type.
  a.load(u32, r2, flowKey, 4 * portsWord)
  a.mov(r3, icmpEchoRequest)
  a.when(r1, 'eq', protoIcmp, '.icmp')
  a.mov(r3, echoRequest6)
  a.when(r1, 'eq', protoIcmpv6, '.icmp')
  a.op32('and', r2, ~0xffff)
  a.op('or', service, r2)
  a.mov(kind, kinds.datagram)
  a.when(r1, 'ne', protoTcp, '.known')
  a.mov(kind, kinds.segment)
  a.load(u32, r1, flowKey, 4 * flagsWord)
  a.op('and', r1, tcpSyn | tcpAck)
  a.when(r1, 'ne', tcpSyn, '.known')
  a.mov(kind, kinds.syn)
  a.jump('.known')
  a.label('.icmp')
  a.op('and', r2, 0xffff)
  a.when(r2, 'ne', r3, '.done')
  a.mov(kind, kinds.echo)
  a.label('.known')
  // Without this, the verifier would check the rest of the function for each combination.
  for (const register of [kind, service]) {
    a.store(u32, fp, frame.owner, register)
    a.load(u32, register, fp, frame.owner)
  }
}
