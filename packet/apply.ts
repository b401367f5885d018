/**
 * The reference implementation of actions on the bytes of a frame. The kernel datapaths are tested against
 * it, and the in-memory datapath uses it. It favours clarity over speed.
 *
 * Setting a field that the packet lacks does nothing. In detail:
 *
 * 1. Headers are located as in extract.ts, and again after a tag is pushed or popped. Nothing above Ethernet
 *    is found behind two tags.
 * 2. setIpSrc and setIpDst apply to IPv4, setIpv6Src and setIpv6Dst to IPv6, and setTtl and setTos to both.
 *    setTpSrc and setTpDst apply to TCP and UDP, except in later fragments, and only if the header includes
 *    its checksum field (18 and 8 bytes).
 * 3. Every change to the IPv4 header updates its checksum. Every change to an address or port updates the
 *    TCP, UDP or ICMPv6 checksum, also in first fragments. A UDP checksum of 0 means none and is preserved. A
 *    computed checksum of 0 is written as 0xffff.
 * 4. Checksums are updated incrementally (RFC 1624), so a wrong checksum stays wrong. Forwarding must not
 *    hide corruption.
 * 5. pushVlan adds an outermost tag of type 0x8100. popVlan removes the outermost tag if it has that type and
 *    is complete.
 * 6. A frame shorter than 14 bytes is output unchanged.
 */
import type { Action } from './action.ts'
import { wordsOf6 } from './address6.ts'
import {
  advertisementFlags,
  advertisementWords,
  solicitationAt,
  solicitationWords,
} from './advertisement.ts'
import { readU8, readU16, readU32, writeU16, writeU32, writeU48 } from './bytes.ts'
import { updateChecksum } from './checksum.ts'
import type { CtAction } from './ct.ts'
import { walkExtensions } from './extension.ts'
import {
  etherTypeArp,
  etherTypeIpv4,
  etherTypeIpv6,
  etherTypeVlan,
  protoIcmpv6,
  protoTcp,
  protoUdp,
} from './extract.ts'
import type { UnderlayAddress } from './tunnel-source.ts'

/** The tunnel metadata of a frame that is sent to a tunnel vport. */
export interface Tunnel {
  readonly id: number
  readonly dst: UnderlayAddress
  readonly src: UnderlayAddress
}

/** A frame that is sent to a vport, with the most recent tunnel metadata, if any. */
export interface Output {
  readonly port: number
  readonly frame: Uint8Array
  readonly tunnel?: Tunnel
}

/** Callbacks for the actions that need external state. They must not retain the frames. */
export interface ActionHooks {
  /** Called for a `userspace` action. */
  readonly userspace?: ((frame: Uint8Array, reason: number) => void) | undefined
  /** Returns whether a meter passes this many bytes. By default, all packets pass. */
  readonly meter?: (id: number, size: number) => boolean
  /** Runs `track` and `checkReply`. By default, the packet passes. */
  readonly track?: (
    frame: Uint8Array,
    action: Extract<Action, { kind: 'track' | 'checkReply' }>,
  ) => 'pass' | 'drop' | 'userspace'
  /** Runs `ct` and returns the packet, or undefined to drop it. By default, the packet is unchanged. */
  readonly ct?: (frame: Uint8Array, action: CtAction) => Uint8Array | undefined
  /** Called for `recirculate`. `isHashed` is whether a `hash` action preceded it. */
  readonly recirculate?: (frame: Uint8Array, id: number, isHashed: boolean) => void
}

/** Runs actions and returns their outputs in order. Each output is a copy, and `frame` is not changed. */
export function applyActions(
  frame: Uint8Array,
  actions: readonly Action[],
  surroundings: ActionHooks = {},
): readonly Output[] {
  const walk = { packet: Uint8Array.from(frame), tunnel: {}, outputs: [], surroundings }
  applyTo(walk, resolve(frame, actions))
  return walk.outputs
}

/** The state of a packet while actions run. */
interface Walk {
  packet: Bytes
  tunnel: { tunnel?: Tunnel }
  isHashed?: boolean
  readonly outputs: Output[]
  readonly surroundings: ActionHooks
}

function applyTo(walk: Walk, actions: readonly Resolved[]): void {
  for (const action of actions)
    switch (action.kind) {
      case 'meter':
        if (walk.surroundings.meter?.(action.id, walk.packet.length) === false) return
        break
      case 'output':
        walk.outputs.push({
          port: action.port,
          frame: Uint8Array.from(walk.packet),
          ...walk.tunnel,
        })
        break
      case 'userspace':
        walk.surroundings.userspace?.(walk.packet, action.reason)
        break
      case 'track':
      case 'checkReply': {
        const outcome = walk.surroundings.track?.(walk.packet, action) ?? 'pass'
        if (outcome === 'userspace') walk.surroundings.userspace?.(walk.packet, 0)
        if (outcome !== 'pass') return
        break
      }
      case 'advertise':
        if (advertise(walk.packet, action)) break
        walk.surroundings.userspace?.(walk.packet, 0)
        return
      case 'setTunnel':
        walk.tunnel = { tunnel: { id: action.id, dst: action.dst, src: action.src } }
        break
      case 'clone': {
        const packet = Uint8Array.from(walk.packet)
        applyTo({ ...walk, packet }, resolve(packet, action.actions))
        break
      }
      case 'ct': {
        const { ct = () => walk.packet } = walk.surroundings
        const packet = ct(walk.packet, action)
        if (packet === undefined) return
        walk.packet = Uint8Array.from(packet)
        break
      }
      case 'hash':
        walk.isHashed = true
        break
      case 'recirculate':
        walk.surroundings.recirculate?.(walk.packet, action.id, walk.isHashed === true)
        return
      default:
        walk.packet = rewrite(walk.packet, action)
    }
}

/** Resolves `checkPacketLength` in advance. Only VLAN actions change the length, and tags do not count. */
function resolve(frame: Uint8Array, actions: readonly Action[]): readonly Resolved[] {
  return actions.flatMap((action): readonly Resolved[] => {
    if (action.kind !== 'checkPacketLength') return [action]
    const isTagged = frame.length >= 18 && readU16(frame, 12) === etherTypeVlan
    const length = frame.length - (isTagged ? 4 : 0)
    return resolve(frame, length > action.length ? action.greater : action.lessEqual)
  })
}

type Resolved = Exclude<Action, { kind: 'checkPacketLength' }>
type Rewrite = Exclude<
  Resolved,
  {
    kind:
      | 'output'
      | 'userspace'
      | 'setTunnel'
      | 'meter'
      | 'clone'
      | 'ct'
      | 'hash'
      | 'recirculate'
      | 'track'
      | 'checkReply'
      | 'advertise'
  }
>
type Bytes = Uint8Array<ArrayBuffer>

/** Applies a rewrite, in place if the size does not change. */
function rewrite(packet: Bytes, action: Rewrite): Bytes {
  if (packet.length < 14) return packet
  switch (action.kind) {
    case 'pushVlan':
      return pushVlan(packet, action.tci)
    case 'popVlan':
      return popVlan(packet)
    case 'setEth':
      writeU48(packet, 0, action.dst)
      writeU48(packet, 6, action.src)
      return packet
    case 'setArp':
      setArp(packet, action)
      return packet
    case 'setIpSrc':
      setAddress(packet, 12, action.address)
      return packet
    case 'setIpDst':
      setAddress(packet, 16, action.address)
      return packet
    case 'setIpv6Src':
      setAddress6(packet, 8, action.address)
      return packet
    case 'setIpv6Dst':
      setAddress6(packet, 24, action.address)
      return packet
    case 'setTos':
      setIpByte(packet, 1, action.tos)
      setTrafficClass(packet, action.tos)
      return packet
    case 'setTtl':
      setIpByte(packet, 8, action.ttl)
      setHopLimit(packet, action.ttl)
      return packet
    case 'decrementTtl':
      return rewrite(packet, { kind: 'setTtl', ttl: (ttlOf(packet) - action.count) & 0xff })
    case 'setTpSrc':
      setPort(packet, 0, action.port)
      return packet
    case 'setTpDst':
      setPort(packet, 2, action.port)
      return packet
  }
}

function pushVlan(packet: Bytes, tci: number): Bytes {
  const tagged = new Uint8Array(packet.length + 4)
  tagged.set(packet.subarray(0, 12))
  writeU16(tagged, 12, etherTypeVlan)
  writeU16(tagged, 14, tci & 0xefff)
  tagged.set(packet.subarray(12), 16)
  return tagged
}

function popVlan(packet: Bytes): Bytes {
  if (readU16(packet, 12) !== etherTypeVlan || packet.length < 18) return packet
  const untagged = new Uint8Array(packet.length - 4)
  untagged.set(packet.subarray(0, 12))
  untagged.set(packet.subarray(16), 12)
  return untagged
}

function setArp(packet: Bytes, action: Extract<Action, { kind: 'setArp' }>): void {
  const arp = findNetwork(packet, etherTypeArp, 28)
  if (arp === undefined || readU32(packet, arp) !== 0x0001_0800) return
  if (readU16(packet, arp + 4) !== 0x0604) return
  writeU16(packet, arp + 6, action.op)
  writeU48(packet, arp + 8, action.sha)
  writeU32(packet, arp + 14, action.spa)
  writeU48(packet, arp + 18, action.tha)
  writeU32(packet, arp + 24, action.tpa)
}

/** Returns false, and changes nothing, unless the packet is the expected solicitation. */
function advertise(packet: Bytes, action: Extract<Action, { kind: 'advertise' }>): boolean {
  const at = solicitationAt
  const isExpected =
    packet.length === at.end &&
    readU16(packet, 12) === etherTypeIpv6 &&
    readU32(packet, at.length) === solicitationWords.length &&
    readU16(packet, at.type) === solicitationWords.type &&
    readU16(packet, at.option) === solicitationWords.option &&
    wordsOf6(action.target).every(
      (word, index) => readU32(packet, at.target + 4 * index) === word,
    ) &&
    packet.subarray(at.mac).every((byte, index) => packet[6 + index] === byte)
  if (!isExpected) return false
  const set = (offset: number, value: number) =>
    setWord(packet, offset, value, [{ at: at.checksum, optional: false }])
  set(at.type, advertisementWords.type)
  set(at.flags, advertisementFlags(action.isRouter) << 8)
  set(at.flags + 2, 0)
  set(at.option, advertisementWords.option)
  for (let index = 0; index < 3; index++)
    set(at.mac + 2 * index, Math.floor(action.mac / 2 ** (32 - 16 * index)) & 0xffff)
  return true
}

function ttlOf(packet: Bytes): number {
  const ip = findIpv4(packet)
  const ip6 = findNetwork(packet, etherTypeIpv6, 40)
  if (ip !== undefined) return readU8(packet, ip + 8)
  return ip6 === undefined ? 0 : readU8(packet, ip6 + 7)
}

function setAddress(packet: Bytes, offset: number, address: number): void {
  const ip = findIpv4(packet)
  if (ip === undefined) return
  const transport = findTransport(packet, ip)
  setWord(packet, ip + offset, address >>> 16, [ipChecksum(ip), transport?.checksum])
  setWord(packet, ip + offset + 2, address & 0xffff, [ipChecksum(ip), transport?.checksum])
}

function setIpByte(packet: Bytes, offset: number, value: number): void {
  const ip = findIpv4(packet)
  if (ip === undefined) return
  const at = ip + (offset & ~1)
  const word = readU16(packet, at)
  const changed = offset & 1 ? (word & 0xff00) | value : (word & 0xff) | (value << 8)
  setWord(packet, at, changed, [ipChecksum(ip)])
}

function setAddress6(packet: Bytes, offset: number, address: bigint): void {
  const ip = findNetwork(packet, etherTypeIpv6, 40)
  if (ip === undefined) return
  const transport = findTransport6(packet, ip)
  for (let word = 0; word < 8; word++) {
    const value = Number((address >> BigInt(112 - 16 * word)) & 0xffffn)
    setWord(packet, ip + offset + 2 * word, value, [transport?.checksum])
  }
}

function setTrafficClass(packet: Bytes, tos: number): void {
  const ip = findNetwork(packet, etherTypeIpv6, 40)
  if (ip === undefined) return
  writeU16(packet, ip, (readU16(packet, ip) & 0xf00f) | (tos << 4))
}

function setHopLimit(packet: Bytes, hopLimit: number): void {
  const ip = findNetwork(packet, etherTypeIpv6, 40)
  if (ip !== undefined) packet[ip + 7] = hopLimit
}

function setPort(packet: Bytes, offset: number, port: number): void {
  const transport = findPorts(packet)
  if (transport !== undefined) setWord(packet, transport.start + offset, port, [transport.checksum])
}

/** A checksum field. */
interface Checksum {
  readonly at: number
  /** True for UDP, where 0 means that there is no checksum. */
  readonly optional: boolean
}

function ipChecksum(ip: number): Checksum {
  return { at: ip + 10, optional: false }
}

function setWord(
  packet: Bytes,
  at: number,
  value: number,
  checksums: readonly (Checksum | undefined)[],
): void {
  const before = readU16(packet, at)
  writeU16(packet, at, value)
  for (const checksum of checksums) {
    if (checksum === undefined) continue
    const current = readU16(packet, checksum.at)
    if (checksum.optional && current === 0) continue
    const updated = updateChecksum(current, before, value)
    writeU16(packet, checksum.at, checksum.optional && updated === 0 ? 0xffff : updated)
  }
}

/** Returns the offset of the network header behind at most one tag, if it has this type and size. */
function findNetwork(packet: Bytes, etherType: number, size: number): number | undefined {
  const tagged = readU16(packet, 12) === etherTypeVlan && packet.length >= 18
  const start = tagged ? 18 : 14
  if (readU16(packet, start - 2) !== etherType || packet.length < start + size) return undefined
  return start
}

function findIpv4(packet: Bytes): number | undefined {
  const ip = findNetwork(packet, etherTypeIpv4, 20)
  return ip !== undefined && (readU8(packet, ip) & 0xf) >= 5 ? ip : undefined
}

interface Transport {
  readonly start: number
  readonly checksum: Checksum
  readonly hasPorts: boolean
}

/** The TCP or UDP header, over either version of IP. */
function findPorts(packet: Bytes): Transport | undefined {
  const ip = findIpv4(packet)
  if (ip !== undefined) return findTransport(packet, ip)
  const ip6 = findNetwork(packet, etherTypeIpv6, 40)
  const transport = ip6 === undefined ? undefined : findTransport6(packet, ip6)
  return transport?.hasPorts === true ? transport : undefined
}

/** The TCP or UDP header of an IPv4 packet, if it is there up to its checksum. */
function findTransport(packet: Bytes, ip: number): Transport | undefined {
  if (readU16(packet, ip + 6) & 0x1fff) return undefined
  const start = ip + (readU8(packet, ip) & 0xf) * 4
  return transportAt(packet, start, readU8(packet, ip + 9))
}

/** The header over IPv6 whose checksum covers the addresses, that of ICMPv6 too. */
function findTransport6(packet: Bytes, ip: number): Transport | undefined {
  const { protocol, start } = walkExtensions(packet, ip + 40, readU8(packet, ip + 6))
  if (start === 0) return undefined
  if (protocol === protoIcmpv6 && packet.length >= start + 4)
    return { start, checksum: { at: start + 2, optional: false }, hasPorts: false }
  return transportAt(packet, start, protocol)
}

function transportAt(packet: Bytes, start: number, proto: number): Transport | undefined {
  if (proto === protoTcp && packet.length >= start + 18)
    return { start, checksum: { at: start + 16, optional: false }, hasPorts: true }
  if (proto === protoUdp && packet.length >= start + 8)
    return { start, checksum: { at: start + 6, optional: true }, hasPorts: true }
  return undefined
}
