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
  a.mov(r1, skb).mov(r2, fp).op('add', r2, stack.headers.at).call('walk')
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
  a.begin('walk').store(u64, fp, headersPointer, r2)
  a.mov(skb, r1).mov(headerCount, 0).mov(nextHeader, r4).mov(offset, r3)

  a.label('walkNext').mov(r1, nextHeader).op('and', r1, 0xff)
  for (const header of extensions) a.when(r1, 'eq', header, 'walkHeader')
  a.jump('walked')

  a.label('walkHeader')
    .when(headerCount, 'ge', extensionsMax, 'walkUnreadable')
    .op('add', headerCount, 1)
  a.mov(r1, skb).mov(r2, offset).mov(r3, fp).op('add', r3, buffer).mov(r4, 4)
  a.helper(helper.loadBytes).when(r0, 'ne', 0, 'walkShort')
  // r1 = the current header's number, `nextHeader` = its successor's number, r2 = its length field.
  a.mov(r1, nextHeader).op('and', r1, 0xff).op('and', nextHeader, 0x7f00_0000)
  a.load(u8, r2, fp, buffer)
    .op('or', nextHeader, r2)
    .load(u8, r2, fp, buffer + 1)
  a.when(r1, 'eq', protoFragment, 'walkFragment').when(r1, 'eq', protoAuthentication, 'walkAuth')
  a.when(r1, 'ne', protoRouting, 'walkSize')
  a.load(u8, r3, fp, buffer + 3).when(r3, 'ne', 0, 'walkUnreadable')
  a.label('walkSize').op('add', r2, 1).op('shl', r2, 3).op('add', offset, r2).jump('walkNext')
  a.label('walkAuth').op('add', r2, 2).op('shl', r2, 2).op('add', offset, r2).jump('walkNext')

  a.label('walkFragment')
    .load(u16, r3, fp, buffer + 2)
    .swap(r3, u16)
    .op('and', r3, 0xfff8)
  a.when(r3, 'ne', 0, 'walkLater').op('and', nextHeader, 0xff)
  a.op('or', nextHeader, fragFirst << 24)
    .op('add', offset, 8)
    .jump('walkNext')

  a.label('walkLater')
    .mov(nextHeader, protoFragment | (fragLater << 24))
    .mov(offset, 0)
    .jump('walked')
  a.label('walkUnreadable').op('and', nextHeader, 0x7f00_0000).op('or', nextHeader, protoUnreadable)
  a.mov(offset, 0).jump('walked')
  a.label('walkShort')
    .op('and', nextHeader, 0x7f00_0000)
    .op('or', nextHeader, protoNone)
    .mov(offset, 0)

  // Add an opaque zero, as in extract.ts.
  a.label('walked').load(u32, r1, skb, context.len).op('xor', r1, r1).op('add', offset, r1)
  a.load(u64, r1, fp, headersPointer).store(u32, r1, l4, offset)
  a.mov(r2, nextHeader).op('and', r2, 0xff).store(u32, r1, proto, r2).mov(r0, nextHeader).exit()
}
