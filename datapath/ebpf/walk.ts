/**
 * The emitter of `walk`, the function that skips IPv6 extension headers. It implements packet/extension.ts.
 *
 * The arguments are the context, a pointer to the caller's `stack.headers`, and the offset and protocol
 * number of the first header. The function returns `ipProto | ipFrag << 24`. It sets `headers.l4` to 0 if
 * there is no transport header to read.
 */
import {
  extensionsMax,
  protoAuthentication,
  protoDestination,
  protoFragment,
  protoHopByHop,
  protoNone,
  protoRouting,
  protoUnreadable,
} from '../../packet/extension.ts'
import { fragFirst, fragLater } from '../../packet/flow-key.ts'
import {
  type Assembler,
  fp,
  r0,
  r1,
  r2,
  r3,
  r4,
  r7,
  r8,
  r9,
  u8,
  u16,
  u32,
  u64,
} from './assembler.ts'
import { context, helper, skb, stack } from './kernel.ts'

/** The extension headers that `walk` skips. */
export const extensions = [
  protoHopByHop,
  protoRouting,
  protoFragment,
  protoAuthentication,
  protoDestination,
] as const

const headerCount = r7
/** Holds the protocol number of the next header, and `ipFrag` in the top byte. */
const nextHeader = r8
/** Holds the packet offset of the next header. */
const offset = r9

/** Field offsets from the second argument. */
const l4 = stack.headers.l4 - stack.headers.at
const proto = stack.headers.proto - stack.headers.at

/** Offsets of the local variables from the frame pointer. */
const headersPointer = -8
const buffer = -16

/** Emits a call from the parser. Expects the offset in r3 and the protocol number in r4. */
export function callWalk(a: Assembler): void {
  a.mov(r1, skb)
  a.mov(r2, fp)
  a.op('add', r2, stack.headers.at)
  a.call('walk')
}

/**
 * Emits the function.
 *
 *   while (nextHeader is an extension header) {
 *     if (too many headers, or a routing header with segments left) return protoUnreadable
 *     if (the packet is too short) return protoNone
 *     if (a fragment header with a nonzero offset) return protoFragment | fragLater
 *     offset += header length; nextHeader = its next-header field
 *   }
 */
export function emitWalk(a: Assembler): void {
  a.begin('walk')
  a.store(u64, fp, headersPointer, r2)
  a.mov(skb, r1)
  a.mov(headerCount, 0)
  a.mov(nextHeader, r4)
  a.mov(offset, r3)

  a.label('walkNext')
  a.mov(r1, nextHeader)
  a.op('and', r1, 0xff)
  for (const header of extensions) a.when(r1, 'eq', header, 'walkHeader')
  a.jump('walked')

  a.label('walkHeader')
  a.when(headerCount, 'ge', extensionsMax, 'walkUnreadable')
  a.op('add', headerCount, 1)
  a.mov(r1, skb)
  a.mov(r2, offset)
  a.mov(r3, fp)
  a.op('add', r3, buffer)
  a.mov(r4, 4)
  a.helper(helper.loadBytes)
  a.when(r0, 'ne', 0, 'walkShort')
  // r1 = the current header's number, `nextHeader` = its successor's number, r2 = its length field.
  a.mov(r1, nextHeader)
  a.op('and', r1, 0xff)
  a.op('and', nextHeader, 0x7f00_0000)
  a.load(u8, r2, fp, buffer)
  a.op('or', nextHeader, r2)
  a.load(u8, r2, fp, buffer + 1)
  a.when(r1, 'eq', protoFragment, 'walkFragment')
  a.when(r1, 'eq', protoAuthentication, 'walkAuth')
  a.when(r1, 'ne', protoRouting, 'walkSize')
  a.load(u8, r3, fp, buffer + 3)
  a.when(r3, 'ne', 0, 'walkUnreadable')
  a.label('walkSize')
  a.op('add', r2, 1)
  a.op('shl', r2, 3)
  a.op('add', offset, r2)
  a.jump('walkNext')
  a.label('walkAuth')
  a.op('add', r2, 2)
  a.op('shl', r2, 2)
  a.op('add', offset, r2)
  a.jump('walkNext')

  a.label('walkFragment')
  a.load(u16, r3, fp, buffer + 2)
  a.swap(r3, u16)
  a.op('and', r3, 0xfff8)
  a.when(r3, 'ne', 0, 'walkLater')
  a.op('and', nextHeader, 0xff)
  a.op('or', nextHeader, fragFirst << 24)
  a.op('add', offset, 8)
  a.jump('walkNext')

  a.label('walkLater')
  a.mov(nextHeader, protoFragment | (fragLater << 24))
  a.mov(offset, 0)
  a.jump('walked')
  a.label('walkUnreadable')
  a.op('and', nextHeader, 0x7f00_0000)
  a.op('or', nextHeader, protoUnreadable)
  a.mov(offset, 0)
  a.jump('walked')
  a.label('walkShort')
  a.op('and', nextHeader, 0x7f00_0000)
  a.op('or', nextHeader, protoNone)
  a.mov(offset, 0)

  // Add an opaque zero, as in extract.ts.
  a.label('walked')
  a.load(u32, r1, skb, context.len)
  a.op('xor', r1, r1)
  a.op('add', offset, r1)
  a.load(u64, r1, fp, headersPointer)
  a.store(u32, r1, l4, offset)
  a.mov(r2, nextHeader)
  a.op('and', r2, 0xff)
  a.store(u32, r1, proto, r2)
  a.mov(r0, nextHeader)
  a.exit()
}
