/**
 * The three programs of the fast path, for tc in direct-action mode. What they pass goes on as without them.
 *
 *                         ┌────────────── leave ──────────────┐
 *    datapath ══ mn… ─────┴─ mu… ── the host's stack ── share ┴─ device ══ outside
 *                 └────────────────────── enter ──────────────────┘
 *
 * A connection is ours from its first packet or never. Its source port outside is one that the host does not
 * use towards that far end: `share` notes those that it uses, and gives it another where we were first.
 *
 * Registers: r6 the context, r7 the connection, r8 the way by the device, r9 the way into an uplink.
 */
import { protoTcp, protoUdp } from '../../packet/extract.ts'
import { Assembler, type Program, type Register, r0, r1, r2, r3 } from '../ebpf/assembler.ts'
import { context, helper, packetHost, shot } from '../ebpf/kernel.ts'
import { copy, copyTuple, insert, lookUp, readClock, storeBytes } from './emit.ts'
import {
  connection,
  control,
  firstUnprivilegedPort,
  kinds,
  ports,
  type Side,
  sides,
  stack,
  target,
  tcp,
  tuple,
  way,
} from './layout.ts'
import { frame, ip, readHeader, readQuote, readTuple, wireFragment, writeDatagram } from './read.ts'
import { choosePort, create, expire, find, findDatagram, renew, whenTunnelPort } from './table.ts'
import { translateAddress, translatePort, translateQuote } from './translate.ts'

/** TC_ACT_UNSPEC, linux/pkt_cls.h */
const pass = -1
/** BPF_F_INGRESS, linux/bpf.h */
const toIngress = 1
/** In `tc_index`, which no route heeds, from `leave` to `share`. */
const translated = 0x4d4e

/** On the egress of an uplink's end in the datapath. */
export function leaveProgram(): Program {
  const a = new Assembler().mov(6, r1)
  readHeader(a)
  passLastHop(a)
  findWay(a, 8, stack.header + ip.dst, 'device', 'pass')
  // As the host's guard: only what is behind this uplink.
  findWay(a, 9, stack.header + ip.src, 'uplink', 'pass')
  passOtherLinks(a, 9)
  readTuple(a, 'inside')
  passTooLong(a)
  find(a, stack.tuple, 'inside', 'new')
  whenSyn(a, 'anew')
  a.load(8, 1, 7, connection.kind).when(1, 'ne', kinds.indexOf('out'), 'known')
  // The host may have got another address.
  a.load(32, 1, 7, connection.outside + tuple.near).load(32, 2, 8, way.source)
  a.when(1, 'eq', r2, 'known')
  expire(a.label('anew'))
  emitGoingOut(a.label('new'))
  emitTranslation(a, 'inside', true)
  a.mov(1, translated).store(32, 6, context.tcIndex, r1)
  a.load(32, 1, 8, way.link).mov(2, 0).mov(3, 0).mov(4, 0).helper(helper.redirectNeighbor).exit()
  return finish(a)
}

/** On the ingress of the host's device. */
export function enterProgram(): Program {
  const a = new Assembler().mov(6, r1)
  a.load(32, 1, 6, context.packetType).when(1, 'ne', packetHost, 'pass')
  readHeader(a)
  passLastHop(a)
  readTuple(a, 'outside')
  find(a, stack.tuple, 'outside', 'new')
  whenSyn(a, 'again').jump('known')
  // A client takes its port again; the published one may lead elsewhere now.
  a.label('again').load(8, 1, 7, connection.isOver).when(1, 'ne', 0, 'anew')
  a.load(8, 1, 7, connection.kind).when(1, 'ne', kinds.indexOf('published'), 'known')
  a.load(8, 1, 7, connection.said.outside).when(1, 'set', tcp.rst, 'anew').jump('known')
  expire(a.label('anew'))
  emitComingIn(a.label('new'))
  emitTranslation(a, 'outside', true)
  a.load(8, 1, 7, connection.kind).when(1, 'eq', kinds.indexOf('host'), 'pass')
  findWay(a, 9, stack.header + ip.dst, 'uplink', 'drop')
  storeBytes(a, 0, [9, way.macs], 12)
  a.load(32, 1, 9, way.link).mov(2, toIngress).helper(helper.redirect).exit()
  return finish(a)
}

/** On the egress of the host's device. */
export function shareProgram(): Program {
  const a = new Assembler().mov(6, r1)
  a.load(32, 1, 6, context.tcIndex).when(1, 'ne', translated, 'hosts')
  a.mov(1, 0).store(32, 6, context.tcIndex, r1).jump('pass')
  readHeader(a.label('hosts'))
  readTuple(a, 'inside')
  a.load(16, 1, 10, stack.tuple + tuple.nearPort).swap(1, 16)
  a.when(1, 'lt', ports.first, 'pass').when(1, 'ge', ports.first + ports.count, 'pass')
  find(a, stack.tuple, 'inside', 'new')
  whenSyn(a, 'anew').jump('known')
  expire(a.label('anew'))

  beginTuples(a.label('new'))
  lookUp(a, 'left', stack.outside).when(0, 'ne', 0, 'pass')
  a.load(8, 1, 10, stack.tuple + tuple.protocol).when(1, 'eq', protoUdp, 'opening')
  whenSyn(a, 'opening').jump('pass')
  find(a.label('opening'), stack.outside, 'outside', 'free')
  a.load(8, 1, 7, connection.isOver).when(1, 'eq', 0, 'clash')
  insert(expire(a).label('free'), 'left', stack.outside, 'any').jump('pass')
  choosePort(a.label('clash'), 'pass')
  create(a, 'host', 'pass')
  emitTranslation(a, 'inside', false)
  return finish(a)
}

/** Falls through with a new connection to the outside. */
function emitGoingOut(a: Assembler): void {
  whenSyn(a, 'opening')
  a.load(8, 1, 10, stack.tuple + tuple.protocol).when(1, 'eq', protoTcp, 'pass')
  lookUp(a, 'left', stack.tuple).when(0, 'ne', 0, 'pass')
  lookUpPublished(a).when(0, 'ne', 0, 'decline')
  // TCP agrees on a size. For UDP somebody has to cut, and only the host can.
  a.load(32, 1, 8, way.mtu).load(32, 2, 9, way.mtu).when(1, 'eq', r2, 'opening')
  // UDP does not say which packet is its first: the rest must follow this one.
  a.label('decline')
    .load(8, 1, 10, stack.tuple + tuple.protocol)
    .when(1, 'eq', protoTcp, 'pass')
  insert(a, 'left', stack.tuple, 'any').jump('pass')

  whenShut(a.label('opening'), 'decline')
  a.load(16, 1, 10, stack.tuple + tuple.nearPort).swap(1, 16)
  a.when(1, 'lt', firstUnprivilegedPort, 'decline')
  whenTunnelPort(a, stack.tuple + tuple.farPort, 'decline')
  beginTuples(a)
  copy(a, 32, stack.outside + tuple.near, [8, way.source])
  choosePort(a, 'decline')
  create(a, 'out', 'decline')
}

/** Falls through with a new connection to a published port. */
function emitComingIn(a: Assembler): void {
  whenSyn(a, 'opening').jump('pass')
  lookUpPublished(a.label('opening')).when(0, 'eq', 0, 'pass')
  beginTuples(a)
  copy(a, 32, stack.inside + tuple.near, [0, target.address])
  copy(a, 16, stack.inside + tuple.nearPort, [0, target.port])
  whenShut(a, 'pass')
  // As a strict reverse-path filter: answers have to leave where the client came.
  findWay(a, 8, stack.header + ip.src, 'device', 'pass')
  passOtherLinks(a, 8)
  a.load(8, 1, 8, way.isAstray).when(1, 'ne', 0, 'pass')
  findWay(a, 9, stack.inside + tuple.near, 'uplink', 'pass')
  create(a, 'published', 'pass')
}

/** Defines `known`, `icmp` and `laterFragment`; falls through with the packet translated. */
function emitTranslation(a: Assembler, from: Side, isHop: boolean): void {
  renew(a.label('known'), from)
  translatePort(a, from)
  a.load(16, 1, 10, stack.header + ip.fragment).op('and', 1, wireFragment.more)
  a.when(1, 'eq', 0, 'address')
  writeDatagram(a, from)
  insert(a, 'fragments', stack.fragment, 'any').jump('address')

  readQuote(a.label('icmp'), from)
  find(a, stack.tuple, from, 'pass')
  translateQuote(a, from)
  a.jump('address')

  findDatagram(a.label('laterFragment'), from, 'pass')
  translateAddress(a.label('address'), from, isHop)
}

function finish(a: Assembler): Program {
  return a.label('pass').mov(0, pass).exit().label('drop').mov(0, shot).exit().finish()
}

/** Both tuples of a new connection begin as the packet's. Uses r1 alone. */
function beginTuples(a: Assembler): void {
  for (const side of ['inside', 'outside'] as const) {
    copyTuple(a, stack[side], stack.tuple)
    a.store(8, 10, stack[side] + tuple.side, sides[side])
  }
}

function lookUpPublished(a: Assembler): Assembler {
  copyTuple(a, stack.key, stack.tuple)
  a.store(32, 10, stack.key + tuple.far, 0).store(16, 10, stack.key + tuple.farPort, 0)
  return lookUp(a, 'published', stack.key)
}

/** `to` = the way of an address on the stack, if it is of that kind. */
function findWay(
  a: Assembler,
  to: Register,
  address: number,
  kind: 'device' | 'uplink',
  otherwise: string,
): void {
  a.store(32, 10, stack.key, 32)
  copy(a, 32, stack.key + 4, address)
  lookUp(a, 'ways', stack.key).when(0, 'eq', 0, otherwise).mov(to, r0)
  a.load(32, 1, to, way.link).when(1, 'eq', 0, otherwise)
  a.load(8, 1, to, way.isUplink).when(1, kind === 'uplink' ? 'eq' : 'ne', 0, otherwise)
}

function passOtherLinks(a: Assembler, found: Register): void {
  a.load(32, 1, found, way.link).load(32, 2, 6, context.ifindex).when(1, 'ne', r2, 'pass')
}

/** The host says that its time is up. */
function passLastHop(a: Assembler): void {
  a.load(8, 1, 10, stack.header + ip.ttl).when(1, 'le', 1, 'pass')
}

/** The host says how much fits. Of a packet that is still to be cut one segment counts. */
function passTooLong(a: Assembler): void {
  a.load(32, 1, 6, context.len).op('sub', 1, frame.ip)
  a.load(32, 3, 6, context.gsoSize).when(3, 'eq', 0, 'measured')
  a.load(8, 1, 10, stack.tcp).op('shr', 1, 4).op('shl', 1, 2).when(1, 'ne', 0, 'segment').mov(1, 8)
  a.label('segment').op('add', 1, r3).op('add', 1, ip.l4)
  a.label('measured').load(32, 2, 8, way.mtu).when(1, 'gt', r2, 'pass')
}

/** Jumps when the packet opens a connection of TCP. */
function whenSyn(a: Assembler, label: string): Assembler {
  a.load(8, 1, 10, stack.tcpFlags).op('and', 1, tcp.syn | tcp.ack | tcp.rst | tcp.fin)
  return a.when(1, 'eq', tcp.syn, label)
}

function whenShut(a: Assembler, label: string): void {
  readClock(a)
  a.mapValue(1, 'control', control.openUntil).load(32, 1, 1, 0).when(1, 'le', r0, label)
}
