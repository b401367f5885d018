/**
 * The emitter of the flow lookup. Most packets have the same key as an earlier one, whose result the CPU has kept.
 * The others search the masks, beginning with two hints.
 *
 * The search is one loop, each step of which tries a mask or visits a node of a guard. With nested loops, the
 * verifier would check every node for every mask.
 *
 * To prove that the loop ends, the verifier checks every step, and it does so again for each state that the parser
 * can leave. How many states it distinguishes changes even between the releases of one stable kernel. With `may_goto`
 * and a counter whose value it does not know, it stops as soon as a step repeats a state.
 */
import { keyWords } from '../../../packet/flow-key.ts'
import {
  ethDstHighWord,
  ethDstLowWord,
  etherTypeWord,
  flagsWord,
  inPortWord,
  ipDstWord,
  ipFragBits,
  ipHeaderWord,
  ipProtoBits,
  ipSrcWord,
  portsWord,
} from '../../../packet/key-fields.ts'
import {
  type Assembler,
  fp,
  type Register,
  r0,
  r1,
  r2,
  r3,
  r4,
  r5,
  r7,
  r8,
  u8,
  u16,
  u32,
  u64,
} from '../assembler.ts'
import { hints, results } from '../cpu/layout.ts'
import { cpu, emitHash, emitSlot } from '../cpu/program.ts'
import { context, helper, keyWordAt, skb, stack } from '../kernel.ts'
import {
  entry,
  flowGroups,
  guardedFlow,
  guardFields,
  guardNode,
  guardResult,
  masksMax,
  table,
} from '../layout.ts'

const stepCount = r7
/** Points to the CPU's slot of `results` for the packet. */
const result = r8

/** The two hints, all masks, and the guards of all alternatives of a flow. A longer search is a miss. */
const stepsMax = 2 + masksMax + 96

/** The variables of the search. None is 8-byte aligned, so the verifier does not distinguish their values. */
const local = {
  /** The number of masks tried so far, including the two hints. */
  attempts: stack.block + 4,
  maskId: stack.block + 12,
  /** The next node of a guard, or 0. */
  node: stack.block + 20,
  /** The value of `flows` whose guard is being checked, and its alternative. */
  value: stack.block + 28,
  alternative: stack.block + 36,
  /** The indexes of the two hints, with 16 bits each. */
  hints: stack.block + 44,
  /** It is stored with the result, so that a flow that is removed during the search does not stay cached. */
  generation: stack.maskedKey + 84,
} as const

const addresses = [ipSrcWord, ipSrcWord + 3, ipDstWord, ipDstWord + 3]

/** Jumps to `miss`, or falls through with the index of the flow's entry in `stack.scratch`. */
export function emitLookup(a: Assembler): void {
  emitHash(a, [inPortWord, ethDstHighWord, ...addresses, portsWord, flagsWord].map(keyWordAt))
  a.mov(result, cpu)
  emitSlot(a, result, results)
  a.mapValue(r0, 'table', 0)
  a.load(u32, r4, r0, table.generation)
  a.mov(r3, 0)
  for (let index = 0; index < keyWords; index++) {
    a.load(u32, r1, fp, keyWordAt(index))
    a.load(u32, r2, result, results.key + 4 * index)
    a.op('xor', r1, r2)
    a.op('or', r3, r1)
  }
  // The result holds unless it is older than the last removal in its flow's group. The generations wrap around.
  a.when(r3, 'ne', 0, 'unknown')
  a.load(u32, r1, result, results.entry)
  a.op('and', r1, flowGroups - 1)
  a.op('shl', r1, 2)
  a.op('add', r0, r1)
  a.load(u32, r1, r0, table.voidedAt)
  a.load(u32, r2, result, results.generation)
  a.op32('sub', r2, r1)
  a.when(r2, 'lt', 2 ** 30, 'known')
  a.label('unknown')
  a.store(u32, fp, local.generation, r4)
  emitSearch(a)
  a.label('matched')
  a.load(u32, r3, fp, local.maskId)
  for (const at of [0, 2]) {
    a.load(u16, r1, fp, local.hints + at)
    pointAtHint(a)
    a.store(u8, r2, 0, r3)
  }
  for (let index = 0; index < keyWords; index++) {
    a.load(u32, r1, fp, keyWordAt(index))
    a.store(u32, result, results.key + 4 * index, r1)
  }
  a.load(u32, r1, fp, local.generation)
  a.store(u32, result, results.generation, r1)
  a.load(u32, r1, fp, local.value)
  a.op('and', r1, guardedFlow - 1)
  a.store(u32, result, results.entry, r1)
  a.label('known')
  a.load(u32, r1, result, results.entry)
  a.store(u32, fp, stack.scratch, r1)
}

/** Points r2 at the hint whose index is in r1. */
function pointAtHint(a: Assembler): Assembler {
  a.op('and', r1, (1 << hints.bits) - 1)
  a.mov(r2, cpu)
  a.op('add', r2, r1)
  return a.op('add', r2, hints.at)
}

/**
 * Jumps to `matched` or `miss`. The first hint is that of the service: it ignores the addresses and the higher port, so
 * it also fits a new client. The second is for a service whose pairs of addresses have different masks.
 *
 *   step:       if (node != 0) goto visit
 *               value = flows[key & next mask]; if (!value) goto step
 *   candidate:  if (value has no guard) goto matched
 *               node = entries[value].guard; goto step
 *   visit:      node = the child for the packet; if (node == passes) goto matched
 *               if (node == fails && the flow has an alternative) { value = it; goto candidate }
 *               goto step
 */
function emitSearch(a: Assembler): void {
  const ports = keyWordAt(portsWord)
  // This word is free until both hashes are known.
  const service = local.hints
  a.load(u16, r1, fp, ports)
  a.load(u16, r2, fp, ports + 2)
  a.op('sub', r1, r2)
  // This is the minimum of both without a branch.
  a.mov(r3, r1)
  a.op('sar', r3, 63)
  a.op('and', r1, r3)
  a.op('add', r1, r2)
  a.load(u32, r2, fp, keyWordAt(ipHeaderWord))
  a.op32('and', r2, ipProtoBits | ipFragBits)
  a.op('shl', r1, 8)
  a.op('or', r1, r2)
  a.store(u32, fp, service, r1)
  const kind = [inPortWord, ethDstHighWord, ethDstLowWord, etherTypeWord, flagsWord].map(keyWordAt)
  emitHash(a, [...kind, ...addresses.map(keyWordAt)])
  a.mov(r3, r1)
  emitHash(a, [...kind, service])
  for (const hash of [r1, r3]) a.op32('shr', hash, 32 - hints.bits)
  a.op('shl', r3, 16)
  a.op('or', r1, r3)
  a.store(u32, fp, local.hints, r1)
  // This is an opaque zero, as in extract.ts.
  a.load(u32, r1, skb, context.len)
  a.op('xor', r1, r1)
  for (const at of [local.attempts, local.maskId, local.node, local.value, local.alternative])
    a.store(u32, fp, at, r1)
  const { mayGoto } = a.extensions
  a.mov(stepCount, mayGoto ? r1 : 0)
  a.label('step')
  if (mayGoto) a.mayGoto('miss')
  a.op('add', stepCount, 1)
  a.when(stepCount, 'gt', stepsMax, 'miss')
  a.load(u32, r1, fp, local.node)
  a.when(r1, 'ne', 0, 'visit')
  emitNextMask(a)
  emitTryMask(a)
  a.label('candidate')
  a.store(u32, fp, local.value, r1)
  a.when(r1, 'lt', guardedFlow, 'matched')
  a.op('sub', r1, guardedFlow)
  a.store(u32, fp, local.node, r1)
  findNode(a)
  a.store(u32, fp, local.node, 0)
  a.when(r0, 'eq', 0, 'step')
  a.load(u32, r1, r0, entry.guard)
  a.store(u32, fp, local.node, r1)
  a.load(u32, r1, r0, entry.alternative)
  a.store(u32, fp, local.alternative, r1)
  a.jump('step')

  a.label('visit')
  findNode(a)
  a.when(r0, 'eq', 0, 'miss')
  emitChild(a)
  a.when(r1, 'eq', guardResult.passes, 'matched')
  a.store(u32, fp, local.node, r1)
  a.when(r1, 'ne', guardResult.fails, 'step')
  a.load(u32, r1, fp, local.alternative)
  a.when(r1, 'eq', 0, 'step')
  a.jump('candidate')
}

function findNode(a: Assembler): Assembler {
  a.map(r1, 'entries')
  a.pointAt(r2, local.node)
  return a.helper(helper.mapLookup)
}

/** Sets `local.maskId` to the service's hint, then to the pair's hint, and then to each mask in turn. */
function emitNextMask(a: Assembler): void {
  a.load(u32, r3, fp, local.attempts)
  a.mov(r1, r3)
  a.op('add', r1, 1)
  a.store(u32, fp, local.attempts, r1)
  a.when(r3, 'ge', 2, 'inTurn')
  a.load(u32, r1, fp, local.hints)
  a.op('shl', r3, 4)
  a.op('shr', r1, r3)
  pointAtHint(a)
  a.load(u8, r3, r2, 0)
  a.jump('chosen')
  a.label('inTurn')
  a.op('sub', r3, 2)
  a.mapValue(r1, 'table', table.maskCount)
  a.load(u32, r1, r1, 0)
  a.when(r3, 'ge', r1, 'miss')
  a.label('chosen')
  a.store(u32, fp, local.maskId, r3)
}

/** Looks up the key under `local.maskId`. Falls through with the flow's value in r1, or jumps to `step`. */
function emitTryMask(a: Assembler): void {
  a.load(u32, r1, fp, local.maskId)
  a.op('and', r1, masksMax - 1)
  a.store(u32, fp, stack.maskedKey + 80, r1)
  a.op('mul', r1, table.maskSize)
  a.mapValue(r2, 'table', table.masks)
  a.op('add', r2, r1)
  a.load(u32, r3, r2, 0)
  a.when(r3, 'eq', 0, 'step')
  for (let at = 0; at < 80; at += 8) {
    a.load(u64, r3, fp, stack.key + at)
    a.load(u64, r4, r2, table.maskWords + at)
    // Every mask includes the recirculation id, which is in the top 16 of these 64 bits.
    if (at === 8) {
      a.mov(r5, -1)
      a.op('shl', r5, 48)
      a.op('or', r4, r5)
    }
    a.op('and', r3, r4)
    a.store(u64, fp, stack.maskedKey + at, r3)
  }
  a.map(r1, 'flows')
  a.pointAt(r2, stack.maskedKey)
  a.helper(helper.mapLookup)
  a.when(r0, 'eq', 0, 'step')
  a.load(u32, r1, r0, 0)
}

/** Sets r1 to the child for the packet of the node that r0 points to. The field is in r4 and r5. */
function emitChild(a: Assembler): void {
  const loadHalf = (to: Register, index: number) => {
    a.load(u32, to, fp, keyWordAt(index))
    a.op('shl', to, 32)
    a.load(u32, r2, fp, keyWordAt(index + 1))
    a.op('or', to, r2)
  }
  a.load(u8, r1, r0, guardNode.field)
  a.when(r1, 'ge', guardFields.src, 'ofAddress')
  a.mov(r5, 0)
  a.load(u8, r4, fp, keyWordAt(ipHeaderWord) + 2)
  a.when(r1, 'eq', guardFields.ttl, 'compare')
  a.load(u16, r4, fp, keyWordAt(portsWord))
  a.when(r1, 'eq', guardFields.sourcePorts, 'compare')
  a.load(u16, r4, fp, keyWordAt(portsWord) + 2)
  a.jump('compare')
  a.label('ofAddress')
  loadHalf(r4, ipSrcWord)
  loadHalf(r5, ipSrcWord + 2)
  a.when(r1, 'eq', guardFields.src, 'compare')
  loadHalf(r4, ipDstWord)
  loadHalf(r5, ipDstWord + 2)
  a.label('compare')
  for (let child = 0; child < guardNode.childCount - 1; child++) {
    const bound = guardNode.bounds + child * guardNode.boundSize
    const further = a.unique('further')
    a.load(u32, r1, r0, guardNode.children + 4 * child)
    a.load(u64, r2, r0, bound)
    a.when(r4, 'lt', r2, 'child')
    a.when(r4, 'gt', r2, further)
    a.load(u64, r2, r0, bound + 8)
    a.when(r5, 'lt', r2, 'child')
    a.label(further)
  }
  a.load(u32, r1, r0, guardNode.children + 4 * (guardNode.childCount - 1))
  a.label('child')
  a.op('and', r1, 0xff_ffff)
}
