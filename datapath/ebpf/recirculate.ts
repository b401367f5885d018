/**
 * The slot that ends a packet's pass through the flow table and begins another: `ct`, `hash` and
 * `recirculate` in one. So the verifier checks `ct` once, not for each place in a list of actions.
 *
 * What the next pass's key has besides the packet travels in one word:
 * `recirculation << 16 | hash << 8 | ctState`. It is never below 0x10000, as results for tc are.
 */
import { type FlowKey, recirculationBits, word } from '../../packet/flow-key.ts'
import { type Assembler, r0, r1, r3 } from './assembler.ts'
import { emitHash } from './conntrack/choose.ts'
import { callForSlot } from './conntrack/frame.ts'
import { stack } from './kernel.ts'
import { ctFlags, ctSlot, natRange, slotPayload } from './layout.ts'

/** The least word that asks for another pass. */
export const leastAgain = 0x1_0000

/** Defines `natRange` and `recirculate`; goes on behind its code with the word in r0. */
export function emitRecirculate(a: Assembler, hasKey: boolean): void {
  a.label('natRange')
  for (let at = 0; at < natRange.size; at += 4)
    a.load(32, 1, 7, slotPayload + at).store(32, 10, stack.natRange + at, r1)
  a.jump('advance')

  a.label('recirculate').load(8, 0, 7, ctSlot.flags).op('and', 0, ctFlags.ct)
  a.when(0, 'eq', 0, 'looked')
  callForSlot(a, 'lookUpConnection')
  a.when(0, 'eq', 0, 'drop').label('looked').load(8, 1, 7, ctSlot.flags).op('and', 1, ctFlags.hash)
  a.when(1, 'eq', 0, 'hashed')
  // Of addresses and ports as this pass has found them. For what it sends the agent has worked it out.
  if (hasKey) emitHash(a, stack.key + 40, 9)
  else a.load(32, 3, 7, ctSlot.hash)
  a.op('shr', 3, 24).op('shl', 3, 8).op('or', 0, r3)
  a.label('hashed').load(16, 1, 7, ctSlot.recirculation).when(1, 'eq', 0, 'drop')
  a.op('shl', 1, 16).op('or', 0, r1).store(32, 10, stack.again, r0)
}

/** Joins the word to the key. */
export function emitJoinAgain(a: Assembler): void {
  a.load(32, 1, 10, stack.again).when(1, 'lt', leastAgain, 'joined')
  a.store(16, 10, stack.key + 22, r1)
    .op('shr', 1, 16)
    .store(16, 10, stack.key + 14, r1)
  a.label('joined')
}

/** The same for the agent. */
export function joinAgain(key: FlowKey, again: number): void {
  key[3] = word(key, 3) | (again & recirculationBits)
  key[5] = word(key, 5) | (again << 16)
}
