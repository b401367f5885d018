/**
 * The emitter of `splitsHeader` in packet/split-header.ts. Such a fragment matches no flow, so that all others can use
 * the flows of filters. The agent drops it if a rule reads the header.
 */
import { etherTypeIpv6, protoTcp } from '../../packet/extract.ts'
import { fragFirst, fragNone } from '../../packet/flow-key.ts'
import { etherTypeWord, ipHeaderWord } from '../../packet/key-fields.ts'
import { headerSizes } from '../../packet/split-header.ts'
import { type Assembler, fp, r0, r1, r2, r3, r4, u8, u16, u32 } from './assembler.ts'
import { context, helper, keyWordAt, skb, stack } from './kernel.ts'

const fragAt = keyWordAt(ipHeaderWord) + 3

/** Jumps to `miss` if the parsed packet splits its transport header. */
export function emitSplitCheck(a: Assembler): void {
  a.load(u8, r1, fp, fragAt)
  a.when(r1, 'eq', fragNone, '.whole')
  a.mov(r1, skb)
  a.load(u32, r2, fp, stack.headers.l3)
  a.pointAt(r3, stack.block)
  a.mov(r4, 8)
  a.helper(helper.loadBytes)
  a.when(r0, 'ne', 0, 'miss')
  // r2 = the length of the IP packet, r4 = its protocol.
  a.load(u8, r4, fp, keyWordAt(ipHeaderWord))
  a.load(u16, r1, fp, keyWordAt(etherTypeWord))
  a.when(r1, 'eq', etherTypeIpv6, '.fragment6')
  a.when(r4, 'ne', protoTcp, '.whole')
  a.load(u16, r1, fp, stack.block + 6)
  a.swap(r1, u16)
  a.op('and', r1, 0x1fff)
  a.when(r1, 'eq', 1, 'miss')
  a.load(u16, r2, fp, stack.block + 2)
  a.swap(r2, u16)
  a.jump('.measured')
  a.label('.fragment6')
  a.load(u16, r2, fp, stack.block + 4)
  a.swap(r2, u16)
  a.op('add', r2, 40)
  a.label('.measured')
  a.load(u8, r1, fp, fragAt)
  a.when(r1, 'ne', fragFirst, '.whole')
  // r3 = the end of the transport header.
  a.load(u32, r3, fp, stack.headers.l4)
  a.when(r3, 'eq', 0, 'miss')
  a.op('add', r3, headerSizes.other)
  a.when(r4, 'ne', protoTcp, '.sized')
  a.op('add', r3, headerSizes.tcp - headerSizes.other)
  a.label('.sized')
  a.load(u32, r1, fp, stack.headers.l3)
  a.op('add', r2, r1)
  a.when(r2, 'lt', r3, 'miss')
  a.load(u32, r1, skb, context.len)
  a.when(r1, 'lt', r3, 'miss')
  a.label('.whole')
}
