/** The emitter of the `advertise` action. */
import {
  advertisementWords,
  solicitationAt as at,
  solicitationWords,
} from '../../packet/advertisement.ts'
import { etherTypeIpv6 } from '../../packet/extract.ts'
import { type Assembler, fp, r0, r1, r2, r3, r4, r5, u8, u16, u32 } from './assembler.ts'
import { action, context, helper, skb, stack } from './kernel.ts'
import { slotPayload } from './layout.ts'

/** The offsets from the frame pointer of the frame's copy, and of the new message. Both are aligned at `at.type`. */
const received = -32 - at.type
const reply = -128 - at.type
const messageSize = at.end - at.type
const targetAt = slotPayload
const macAt = slotPayload + 16

/** Emits the handler of the slot. */
export function emitAdvertiseSlot(a: Assembler): void {
  a.label('advertise')
  a.load(u32, r1, fp, stack.headers.kind)
  a.when(r1, 'ne', etherTypeIpv6, 'userspace')
  a.load(u32, r1, fp, stack.headers.l3)
  a.when(r1, 'ne', 14, 'userspace')
  a.mov(r1, skb)
  a.mov(r2, action)
  a.call('advertiseNeighbor')
  a.when(r0, 'eq', 0, 'advance')
  a.when(r0, 'eq', 1, 'userspace')
  a.jump('failed')
}

/**
 * Emits the function. It returns 0 on success, 1 for an unexpected packet, and 2 if a helper has failed.
 *
 *   if (the frame is not the expected solicitation) return 1
 *   store_bytes(the advertisement); l4_csum_replace(csum_diff(solicitation, advertisement))
 */
export function emitAdvertise(a: Assembler): void {
  a.begin('advertiseNeighbor')
  a.mov(skb, r1)
  a.mov(action, r2)
  a.load(u32, r1, skb, context.len)
  a.when(r1, 'ne', at.end, '.other')
  a.mov(r1, skb)
  a.mov(r2, 0)
  a.pointAt(r3, received)
  a.mov(r4, at.end)
  a.helper(helper.loadBytes)
  a.when(r0, 'ne', 0, '.other')
  for (const name of ['length', 'type', 'option'] as const) {
    const width = name === 'length' ? u32 : u16
    a.load(width, r1, fp, received + at[name])
    a.swap(r1, width)
    a.when(r1, 'ne', solicitationWords[name], '.other')
  }
  for (let done = 0; done < 16; done += 4) {
    a.load(u32, r1, fp, received + at.target + done)
    a.load(u32, r2, action, targetAt + done)
    a.when(r1, 'ne', r2, '.other')
    a.store(u32, fp, reply + at.target + done, r1)
  }
  for (let done = 0; done < 6; done += 2) {
    a.load(u16, r1, fp, received + at.mac + done)
    a.load(u16, r2, fp, received + 6 + done)
    a.when(r1, 'ne', r2, '.other')
    a.load(u16, r1, action, macAt + done)
    a.store(u16, fp, reply + at.mac + done, r1)
  }
  for (const name of ['type', 'option'] as const) {
    a.mov(r1, advertisementWords[name])
    a.swap(r1, u16)
    a.store(u16, fp, reply + at[name], r1)
  }
  a.load(u16, r1, fp, received + at.checksum)
  a.store(u16, fp, reply + at.checksum, r1)
  a.load(u8, r1, action, 1)
  a.store(u32, fp, reply + at.flags, r1)

  a.mov(r1, skb)
  a.mov(r2, at.type)
  a.pointAt(r3, reply + at.type)
  a.mov(r4, messageSize)
  a.mov(r5, 0)
  a.helper(helper.storeBytes)
  a.when(r0, 'ne', 0, '.failed')
  a.pointAt(r1, received + at.type)
  a.mov(r2, messageSize)
  a.pointAt(r3, reply + at.type)
  a.mov(r4, messageSize)
  a.mov(r5, 0)
  a.helper(helper.csumDiff)
  a.mov(r4, r0)
  a.mov(r1, skb)
  a.mov(r2, at.checksum)
  a.mov(r3, 0)
  a.mov(r5, 0)
  a.helper(helper.l4CsumReplace)
  a.when(r0, 'ne', 0, '.failed')
  a.exit()
  a.label('.other')
  a.mov(r0, 1)
  a.exit()
  a.label('.failed')
  a.mov(r0, 2)
  a.exit()
}
