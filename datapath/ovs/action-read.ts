/** The decoder of the action attributes and userspace cookies that action.ts writes. */
import type { Action } from '../../packet/action.ts'
import { addressOf6 } from '../../packet/address6.ts'
import { readU16, readU32 } from '../../packet/bytes.ts'
import { etherTypeVlan } from '../../packet/extract.ts'
import { parseActions, TextError } from '../../packet/text.ts'
import type { UnderlayAddress } from '../../packet/tunnel-source.ts'
import { type Attribute, decodeAttributes, findAttribute, payloadU32 } from '../linux/netlink.ts'
import { hostU32 } from './key.ts'
import {
  actionAttr,
  checkLengthAttr,
  keyAttr,
  sampleAttr,
  tagPresent,
  tunnelAttr,
  userspaceAttr,
} from './protocol.ts'
import { readIpv4Set, readIpv6Set } from './set-ip.ts'

/** The first word of a cookie that holds a reason: 'mid' and a type byte. */
export const cookieReason = 0x0164_696d
/** The first word of a cookie that holds actions as text. */
export const cookieActions = 0x0264_696d

/** The contents of the cookie of an upcall. */
export type Cookie =
  | { readonly kind: 'reason'; readonly reason: number }
  | { readonly kind: 'actions'; readonly actions: readonly Action[] }

/** Decodes a cookie. Returns undefined if MidoNet did not write it. */
export function readCookie(bytes: Uint8Array): Cookie | undefined {
  const first = payloadU32(bytes)
  if (first === cookieReason) return { kind: 'reason', reason: payloadU32(bytes.subarray(4)) ?? 0 }
  if (first !== cookieActions) return undefined
  try {
    return { kind: 'actions', actions: parseActions(Buffer.from(bytes.subarray(4)).toString()) }
  } catch (error) {
    if (error instanceof TextError) return undefined
    throw error
  }
}

/** Decodes the actions from `start` to `end`. Returns undefined if MidoNet did not write them. */
export function readActions(
  bytes: Uint8Array,
  start = 0,
  end = bytes.length,
): readonly Action[] | undefined {
  // Thousands of flows may be read at once, and nearly all have a single output.
  if (end - start === 8 && hostU32(bytes, start) === oneOutput)
    return outputTo(hostU32(bytes, start + 4))
  if (hasNote(bytes, start, end)) return readNote(bytes.subarray(start, end))
  const actions: Action[] = []
  for (const attribute of decodeAttributes(bytes.subarray(start, end))) {
    const read = readAction(attribute)
    if (read === undefined) return undefined
    actions.push(...read)
  }
  return actions
}

/** Returns whether the actions start with the note that `writeNote` writes. */
export function hasNote(bytes: Uint8Array, start: number, end: number): boolean {
  return end > start && ((hostU32(bytes, start) >>> 16) & 0x3fff) === actionAttr.sample
}

function readNote(bytes: Uint8Array): readonly Action[] | undefined {
  const [note] = decodeAttributes(bytes)
  const list = note && findAttribute(decodeAttributes(note.payload), sampleAttr.actions)
  return list && readActions(list)
}

/** The header word of an output attribute. */
const oneOutput = 8 | (actionAttr.output << 16)

/** The single-output list that was decoded last, for reuse. */
let lastOutput: readonly [{ readonly kind: 'output'; readonly port: number }] | undefined

function outputTo(port: number): readonly Action[] {
  if (lastOutput?.[0].port === port) return lastOutput
  lastOutput = [{ kind: 'output', port }]
  return lastOutput
}

function readAction({ type, payload }: Attribute): readonly Action[] | undefined {
  switch (type) {
    case actionAttr.output:
      return [{ kind: 'output', port: payloadU32(payload) ?? 0 }]
    case actionAttr.pushVlan:
      if (readU16(payload, 0) !== etherTypeVlan) return undefined
      return [{ kind: 'pushVlan', tci: readU16(payload, 2) & ~tagPresent }]
    case actionAttr.popVlan:
      return [{ kind: 'popVlan' }]
    case actionAttr.userspace:
      return readUserspace(payload)
    case actionAttr.meter:
      return [{ kind: 'meter', id: payloadU32(payload) ?? 0 }]
    case actionAttr.clone: {
      const inner = readActions(payload)
      return inner && [{ kind: 'clone', actions: inner }]
    }
    case actionAttr.hash:
      return [{ kind: 'hash' }]
    case actionAttr.recirculate: {
      const id = payloadU32(payload) ?? 0
      return id === 0 || id > 0xffff ? undefined : [{ kind: 'recirculate', id }]
    }
    case actionAttr.checkLength:
      return readCheckLength(decodeAttributes(payload))
    case actionAttr.set:
    case actionAttr.setMasked:
      return readSet(decodeAttributes(payload)[0])
    default:
      return undefined
  }
}

function readCheckLength(attributes: readonly Attribute[]): readonly Action[] | undefined {
  const length = findAttribute(attributes, checkLengthAttr.length)
  const [greater, lessEqual] = [checkLengthAttr.greater, checkLengthAttr.lessEqual].map((type) =>
    readActions(findAttribute(attributes, type) ?? new Uint8Array(0)),
  )
  if (length === undefined || greater === undefined || lessEqual === undefined) return undefined
  const size = (length[0] ?? 0) | ((length[1] ?? 0) << 8)
  return [{ kind: 'checkPacketLength', length: size, greater, lessEqual }]
}

function readUserspace(payload: Uint8Array): readonly Action[] | undefined {
  const data = findAttribute(decodeAttributes(payload), userspaceAttr.userdata)
  const cookie = data === undefined ? undefined : readCookie(data)
  if (cookie === undefined) return undefined
  return cookie.kind === 'actions' ? cookie.actions : [{ kind: 'userspace', reason: cookie.reason }]
}

function readSet(attribute: Attribute | undefined): readonly Action[] | undefined {
  if (attribute === undefined) return undefined
  const { type, payload } = attribute
  switch (type) {
    case keyAttr.ethernet:
      if (payload.length < 24) return undefined
      return [{ kind: 'setEth', src: readMac(payload, 0), dst: readMac(payload, 6) }]
    case keyAttr.ipv4:
      return payload.length < 24 ? undefined : readIpv4Set(payload)
    case keyAttr.ipv6:
      return payload.length < 80 ? undefined : readIpv6Set(payload)
    case keyAttr.tcp:
    case keyAttr.udp:
      return payload.length < 8 ? undefined : readPortSet(payload)
    case keyAttr.tunnel:
      return readTunnelSet(decodeAttributes(payload))
    default:
      return undefined
  }
}

function readMac(bytes: Uint8Array, at: number): number {
  return readU16(bytes, at) * 0x1_0000_0000 + readU32(bytes, at + 2)
}

function readPortSet(payload: Uint8Array): readonly Action[] {
  const actions: Action[] = []
  if (readU16(payload, 4) !== 0) actions.push({ kind: 'setTpSrc', port: readU16(payload, 0) })
  if (readU16(payload, 6) !== 0) actions.push({ kind: 'setTpDst', port: readU16(payload, 2) })
  return actions
}

function readTunnelSet(attributes: readonly Attribute[]): readonly Action[] | undefined {
  const id = findAttribute(attributes, tunnelAttr.id)
  const dst = readEnd(attributes, tunnelAttr.dst, tunnelAttr.ipv6Dst)
  if (id?.length !== 8 || dst === undefined) return undefined
  const src = readEnd(attributes, tunnelAttr.src, tunnelAttr.ipv6Src) ?? 0
  return [{ kind: 'setTunnel', id: readU32(id, 4), dst, src }]
}

function readEnd(
  attributes: readonly Attribute[],
  type4: number,
  type6: number,
): UnderlayAddress | undefined {
  const ipv4 = findAttribute(attributes, type4)
  const ipv6 = findAttribute(attributes, type6)
  if (ipv4?.length === 4) return readU32(ipv4, 0)
  if (ipv6?.length !== 16) return undefined
  const word = (index: number) => readU32(ipv6, 4 * index)
  return addressOf6([word(0), word(1), word(2), word(3)])
}
