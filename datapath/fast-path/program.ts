/**
 * The three tc programs of the experimental fast path. A packet that they pass continues through the host's
 * network stack unchanged.
 *
 *                         ┌──────────────── outbound ───────────────┐
 *    datapath ══ mn… ─────┴─ mu… ── host stack ── hostEgress ───────┴─ device ══ outside
 *                 └─────────────────────── inbound ───────────────────────┘
 *
 * The fast path takes a connection at its first packet or not at all. It must choose a source port that the
 * host does not use towards the same remote endpoint. `hostEgress` therefore records the ports that the host
 * uses, and translates a host connection whose port the fast path took first.
 *
 * Registers: `skb`, `conn`, `deviceRoute` and `uplinkRoute` (see emit.ts).
 */
import { protoTcp, protoUdp } from '../../packet/extract.ts'
import {
  Assembler,
  fp,
  type Program,
  type Register,
  r0,
  r1,
  r2,
  r3,
  r4,
  u8,
  u16,
  u32,
} from '../ebpf/assembler.ts'
import { context, helper, packetHost, shot, skb } from '../ebpf/kernel.ts'
import {
  conn,
  copy,
  copyTuple,
  deviceRoute,
  insert,
  lookUp,
  readClock,
  storeBytes,
  uplinkRoute,
} from './emit.ts'
import {
  connection,
  control,
  firstUnprivilegedPort,
  kinds,
  ports,
  route,
  type Side,
  sides,
  stack,
  target,
  tcp,
  tuple,
} from './layout.ts'
import { frame, ip, readHeader, readQuote, readTuple, wireFragment, writeDatagram } from './read.ts'
import { choosePort, create, expire, find, findDatagram, refresh, whenTunnelPort } from './table.ts'
import { translateAddress, translatePort, translateQuote } from './translate.ts'

/** TC_ACT_UNSPEC (linux/pkt_cls.h). */
const pass = -1
/** BPF_F_INGRESS (linux/bpf.h). */
const toIngress = 1
/** The `tc_index` by which `outbound` marks its packets for `hostEgress`. Routing ignores that field. */
const translated = 0x4d4e

/**
 * Returns the program for the egress hook of an uplink's datapath end.
 *
 *   pass unless the destination is behind a device, the source is behind this uplink,
 *     and the packet fits the MTU
 *   conn = find(tuple); replace it on a SYN or if the host's address has changed
 *   if (!conn) create one, or pass
 *   translate the source; return redirect_neigh(device)
 */
export function outboundProgram(): Program {
  const a = new Assembler().mov(skb, r1)
  readHeader(a)
  passLastHop(a)
  findRoute(a, deviceRoute, stack.header + ip.dst, 'device', 'pass')
  // Like the host's anti-spoofing rule, accept only sources that are behind this uplink.
  findRoute(a, uplinkRoute, stack.header + ip.src, 'uplink', 'pass')
  passOtherLinks(a, uplinkRoute)
  readTuple(a, 'inside')
  passTooLong(a)
  find(a, stack.tuple, 'inside', 'new')
  whenSyn(a, 'replace')
  a.load(u8, r1, conn, connection.kind).when(r1, 'ne', kinds.indexOf('out'), 'known')
  // The host's address may have changed.
  a.load(u32, r1, conn, connection.outside + tuple.local).load(u32, r2, deviceRoute, route.source)
  a.when(r1, 'eq', r2, 'known')
  expire(a.label('replace'))
  emitNewOutbound(a.label('new'))
  emitTranslation(a, 'inside', true)
  a.mov(r1, translated).store(u32, skb, context.tcIndex, r1)
  a.load(u32, r1, deviceRoute, route.link)
    .mov(r2, 0)
    .mov(r3, 0)
    .mov(r4, 0)
    .helper(helper.redirectNeighbor)
    .exit()
  return finish(a)
}

/**
 * Returns the program for the ingress hook of the host's device.
 *
 *   conn = find(tuple); replace it on a SYN if it has ended
 *   if (!conn) create one for a SYN to a published port, or pass
 *   translate the destination
 *   if (conn belongs to the host) pass
 *   set the MAC addresses; return redirect(uplink)
 */
export function inboundProgram(): Program {
  const a = new Assembler().mov(skb, r1)
  a.load(u32, r1, skb, context.packetType).when(r1, 'ne', packetHost, 'pass')
  readHeader(a)
  passLastHop(a)
  readTuple(a, 'outside')
  find(a, stack.tuple, 'outside', 'new')
  whenSyn(a, 'reuse').jump('known')
  // A client reuses its port. The published port may have a different target by now.
  a.label('reuse').load(u8, r1, conn, connection.isClosed).when(r1, 'ne', 0, 'replace')
  a.load(u8, r1, conn, connection.kind).when(r1, 'ne', kinds.indexOf('published'), 'known')
  a.load(u8, r1, conn, connection.flagsSent.outside)
    .when(r1, 'set', tcp.rst, 'replace')
    .jump('known')
  expire(a.label('replace'))
  emitNewInbound(a.label('new'))
  emitTranslation(a, 'outside', true)
  a.load(u8, r1, conn, connection.kind).when(r1, 'eq', kinds.indexOf('host'), 'pass')
  findRoute(a, uplinkRoute, stack.header + ip.dst, 'uplink', 'drop')
  storeBytes(a, 0, [uplinkRoute, route.macs], 12)
  a.load(u32, r1, uplinkRoute, route.link).mov(r2, toIngress).helper(helper.redirect).exit()
  return finish(a)
}

/**
 * Returns the program for the egress hook of the host's device.
 *
 *   pass if outbound sent the packet, or if the source port is outside the SNAT range
 *   conn = find(tuple)
 *   if (!conn && no live connection has this tuple outside) { add it to `left`; pass }
 *   if (!conn) create a host connection with another port
 *   translate the source port
 */
export function hostEgressProgram(): Program {
  const a = new Assembler().mov(skb, r1)
  a.load(u32, r1, skb, context.tcIndex).when(r1, 'ne', translated, 'hosts')
  a.mov(r1, 0).store(u32, skb, context.tcIndex, r1).jump('pass')
  readHeader(a.label('hosts'))
  readTuple(a, 'inside')
  a.load(u16, r1, fp, stack.tuple + tuple.localPort).swap(r1, u16)
  a.when(r1, 'lt', ports.first, 'pass').when(r1, 'ge', ports.first + ports.count, 'pass')
  find(a, stack.tuple, 'inside', 'new')
  whenSyn(a, 'replace').jump('known')
  expire(a.label('replace'))

  initTuples(a.label('new'))
  lookUp(a, 'left', stack.outside).when(r0, 'ne', 0, 'pass')
  a.load(u8, r1, fp, stack.tuple + tuple.protocol).when(r1, 'eq', protoUdp, 'opening')
  whenSyn(a, 'opening').jump('pass')
  find(a.label('opening'), stack.outside, 'outside', 'free')
  a.load(u8, r1, conn, connection.isClosed).when(r1, 'eq', 0, 'clash')
  insert(expire(a).label('free'), 'left', stack.outside, 'any').jump('pass')
  choosePort(a.label('clash'), 'pass')
  create(a, 'host', 'pass')
  emitTranslation(a, 'inside', false)
  return finish(a)
}

/**
 * Creates an outbound connection and falls through, or leaves the packet to the host.
 *
 *   pass if TCP without SYN, or if the tuple is in `left`
 *   decline if UDP from the target of a published port, or UDP with unequal MTUs
 *   decline if the fast path is closed, the source port is privileged, or it is tunnel traffic
 *   choose a port and create the connection, or decline
 */
function emitNewOutbound(a: Assembler): void {
  whenSyn(a, 'opening')
  a.load(u8, r1, fp, stack.tuple + tuple.protocol).when(r1, 'eq', protoTcp, 'pass')
  lookUp(a, 'left', stack.tuple).when(r0, 'ne', 0, 'pass')
  lookUpPublished(a).when(r0, 'ne', 0, 'decline')
  // TCP negotiates its segment size. UDP may need fragmentation, which only the host can do.
  a.load(u32, r1, deviceRoute, route.mtu)
    .load(u32, r2, uplinkRoute, route.mtu)
    .when(r1, 'eq', r2, 'opening')
  // UDP does not mark its first packet, so record the tuple to keep later packets on the same path.
  a.label('decline')
    .load(u8, r1, fp, stack.tuple + tuple.protocol)
    .when(r1, 'eq', protoTcp, 'pass')
  insert(a, 'left', stack.tuple, 'any').jump('pass')

  whenNotAccepting(a.label('opening'), 'decline')
  a.load(u16, r1, fp, stack.tuple + tuple.localPort).swap(r1, u16)
  a.when(r1, 'lt', firstUnprivilegedPort, 'decline')
  whenTunnelPort(a, stack.tuple + tuple.remotePort, 'decline')
  initTuples(a)
  copy(a, u32, stack.outside + tuple.local, [deviceRoute, route.source])
  choosePort(a, 'decline')
  create(a, 'out', 'decline')
}

/** Creates a connection to a published TCP port and falls through, or jumps to `pass`. */
function emitNewInbound(a: Assembler): void {
  whenSyn(a, 'opening').jump('pass')
  lookUpPublished(a.label('opening')).when(r0, 'eq', 0, 'pass')
  initTuples(a)
  copy(a, u32, stack.inside + tuple.local, [r0, target.address])
  copy(a, u16, stack.inside + tuple.localPort, [r0, target.port])
  whenNotAccepting(a, 'pass')
  // This is a strict reverse-path check: replies must leave through the ingress device.
  findRoute(a, deviceRoute, stack.header + ip.src, 'device', 'pass')
  passOtherLinks(a, deviceRoute)
  a.load(u8, r1, deviceRoute, route.isHairpin).when(r1, 'ne', 0, 'pass')
  findRoute(a, uplinkRoute, stack.inside + tuple.local, 'uplink', 'pass')
  create(a, 'published', 'pass')
}

/**
 * Defines `known`, `icmp` and `laterFragment`. Falls through with the packet translated.
 *
 *   known:          refresh conn; translate the port; record a first fragment
 *   icmp:           conn = find(quoted tuple); translate the quote
 *   laterFragment:  conn = the connection of the first fragment
 *   in all cases:   translate the address
 */
function emitTranslation(a: Assembler, from: Side, isHop: boolean): void {
  refresh(a.label('known'), from)
  translatePort(a, from)
  a.load(u16, r1, fp, stack.header + ip.fragment).op('and', r1, wireFragment.more)
  a.when(r1, 'eq', 0, 'address')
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
  return a.label('pass').mov(r0, pass).exit().label('drop').mov(r0, shot).exit().finish()
}

/** Initializes both tuples of a new connection from the packet's tuple. Clobbers only r1. */
function initTuples(a: Assembler): void {
  for (const side of ['inside', 'outside'] as const) {
    copyTuple(a, stack[side], stack.tuple)
    a.store(u8, fp, stack[side] + tuple.side, sides[side])
  }
}

function lookUpPublished(a: Assembler): Assembler {
  copyTuple(a, stack.key, stack.tuple)
  a.store(u32, fp, stack.key + tuple.remote, 0).store(u16, fp, stack.key + tuple.remotePort, 0)
  return lookUp(a, 'published', stack.key)
}

/** Points `to` at the route for an address on the stack. Jumps to `otherwise` unless it is of that kind. */
function findRoute(
  a: Assembler,
  to: Register,
  address: number,
  kind: 'device' | 'uplink',
  otherwise: string,
): void {
  a.store(u32, fp, stack.key, 32)
  copy(a, u32, stack.key + 4, address)
  lookUp(a, 'ways', stack.key).when(r0, 'eq', 0, otherwise).mov(to, r0)
  a.load(u32, r1, to, route.link).when(r1, 'eq', 0, otherwise)
  a.load(u8, r1, to, route.isUplink).when(r1, kind === 'uplink' ? 'eq' : 'ne', 0, otherwise)
}

function passOtherLinks(a: Assembler, found: Register): void {
  a.load(u32, r1, found, route.link).load(u32, r2, skb, context.ifindex).when(r1, 'ne', r2, 'pass')
}

/** Passes a packet whose TTL expires, so that the host sends the ICMP error. */
function passLastHop(a: Assembler): void {
  a.load(u8, r1, fp, stack.header + ip.ttl).when(r1, 'le', 1, 'pass')
}

/** Passes a packet that exceeds the MTU, so that the host handles it. For a GSO packet, one segment counts. */
function passTooLong(a: Assembler): void {
  a.load(u32, r1, skb, context.len).op('sub', r1, frame.ip)
  a.load(u32, r3, skb, context.gsoSize).when(r3, 'eq', 0, 'measured')
  a.load(u8, r1, fp, stack.tcp)
    .op('shr', r1, 4)
    .op('shl', r1, 2)
    .when(r1, 'ne', 0, 'segment')
    .mov(r1, 8)
  a.label('segment').op('add', r1, r3).op('add', r1, ip.l4)
  a.label('measured').load(u32, r2, deviceRoute, route.mtu).when(r1, 'gt', r2, 'pass')
}

/** Jumps if the packet is the first SYN of a TCP connection. */
function whenSyn(a: Assembler, label: string): Assembler {
  a.load(u8, r1, fp, stack.tcpFlags).op('and', r1, tcp.syn | tcp.ack | tcp.rst | tcp.fin)
  return a.when(r1, 'eq', tcp.syn, label)
}

/** Jumps if the fast path currently accepts no new connections. */
function whenNotAccepting(a: Assembler, label: string): void {
  readClock(a)
  a.mapValue(r1, 'control', control.openUntil).load(u32, r1, r1, 0).when(r1, 'le', r0, label)
}
