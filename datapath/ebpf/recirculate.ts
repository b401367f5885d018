/**
 * The emitter of the `recirculate` slot, which ends one pass through the flow table and starts the next. The
 * slot combines the actions `ct`, `hash` and `recirculate`, so that the verifier checks `ct` once and not for
 * every position in an action list.
 *
 * The metadata for the next pass travels in one word, the recirculation state: `recirculation << 16 | hash <<
 * 8 | ctState`. It is at least 0x10000, which distinguishes it from a tc verdict.
 */

import { type FlowKey, recirculationBits, word } from '../../packet/flow-key.ts'
import {
  ethDstHighWord,
  ethSrcHighWord,
  ipSrcWord,
  tunnelIdWord,
  tunnelSrcWord,
} from '../../packet/key-fields.ts'
import { type Assembler, fp, r0, r1, r3, u8, u16, u32 } from './assembler.ts'
import { emitHash } from './conntrack/choose.ts'
import { callForSlot } from './conntrack/frame.ts'
import { action, keyWordAt, stack } from './kernel.ts'
import { ctFlags, ctSlot, natRange, slotPayload } from './layout.ts'

/** The lowest possible recirculation state. */
export const recircStateMin = 0x1_0000

/**
 * Emits `natRange` and `recirculate`. Falls through with the recirculation state in r0.
 *
 *   natRange:     copy the payload to the stack
 *   recirculate:  r0 = action.ct ? lookUpConnection(action) : 0; drop if that fails
 *                 if (action.hash) r0 |= top byte of the hash << 8
 *                 if (action.recirculation == 0) goto drop
 *                 r0 |= action.recirculation << 16
 */
export function emitRecirculate(a: Assembler, hasKey: boolean): void {
  a.label('natRange')
  for (let at = 0; at < natRange.size; at += 4) {
    a.load(u32, r1, action, slotPayload + at)
    a.store(u32, fp, stack.natRange + at, r1)
  }
  a.jump('advance')

  a.label('recirculate')
  a.load(u8, r0, action, ctSlot.flags)
  a.op('and', r0, ctFlags.ct)
  a.when(r0, 'eq', 0, 'looked')
  callForSlot(a, 'lookUpConnection')
  a.when(r0, 'eq', 0, 'drop')
  a.label('looked')
  a.load(u8, r1, action, ctSlot.flags)
  a.op('and', r1, ctFlags.hash)
  a.when(r1, 'eq', 0, 'hashed')
  // Hash the addresses and ports that this pass parsed. For `execute`, the agent has computed the hash.
  if (hasKey) emitHash(a, keyWordAt(ipSrcWord), 9)
  else a.load(u32, r3, action, ctSlot.hash)
  a.op('shr', r3, 24)
  a.op('shl', r3, 8)
  a.op('or', r0, r3)
  a.label('hashed')
  a.load(u16, r1, action, ctSlot.recirculation)
  a.when(r1, 'eq', 0, 'drop')
  a.op('shl', r1, 16)
  a.op('or', r0, r1)
  a.store(u32, fp, stack.recircState, r0)
}

/** Merges the recirculation state into the flow key. Clobbers r1. */
export function emitMergeRecircState(a: Assembler): void {
  a.load(u32, r1, fp, stack.recircState)
  a.when(r1, 'lt', recircStateMin, 'joined')
  a.store(u16, fp, keyWordAt(ethSrcHighWord) + 2, r1)
  a.op('shr', r1, 16)
  a.store(u16, fp, keyWordAt(ethDstHighWord) + 2, r1)
  // The waypoint stands for the tunnel, so one flow can serve the packets of all hosts. The zero is opaque.
  a.op('xor', r1, r1)
  for (const at of [tunnelIdWord, tunnelSrcWord]) a.store(u32, fp, keyWordAt(at), r1)
  a.label('joined')
}

/** Merges the recirculation state of an upcall into its flow key. */
export function mergeRecircState(key: FlowKey, state: number): void {
  key[ethDstHighWord] = word(key, ethDstHighWord) | (state & recirculationBits)
  key[ethSrcHighWord] = word(key, ethSrcHighWord) | (state << 16)
}
