/**
 * The entry points of the eBPF datapath's programs.
 *
 * `portProgram` runs for every packet that a vport receives. One pass parses the flow key, looks up the flow,
 * updates its statistics and runs its actions. The `recirculate` action requests another pass.
 * `executeProgram` runs for the packets that the agent sends, and runs the actions that the agent has
 * prepared for them. Both are tc programs in direct-action mode, so the return value is the verdict.
 *
 * `skb` holds the context throughout. The other callee-saved registers change roles between phases:
 *
 *   phase                  r7          r8              r9
 *   main loop              passCount
 *   parser (extract.ts)    frame       frameEnd        header
 *   flow lookup            pairHint    connectionHint  maskId
 *   statistics             flowEntry
 *   actions (actions.ts)   action      slotIndex       entryCount
 */

import {
  ethDstHighWord,
  ethDstLowWord,
  ethSrcLowWord,
  inPortWord,
  ipDstWord,
  ipHeaderWord,
  ipSrcWord,
  portsWord,
} from '../../packet/key-fields.ts'
import { passesMax } from '../datapath.ts'
import { emitActions } from './actions.ts'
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
  r5,
  r7,
  r8,
  r9,
  u8,
  u32,
  u64,
} from './assembler.ts'
import { emitExtract } from './extract.ts'
import { emitGuard } from './guard.ts'
import { action, context, count, helper, keyWordAt, shot, skb, stack } from './kernel.ts'
import { entry, executeMark, guardedFlow, masksMax, table } from './layout.ts'
import { callLocate } from './locate.ts'
import { emitMergeRecircState, recircStateMin } from './recirculate.ts'
import { callSensor, emitSensor } from './sensor/program.ts'
import { emitTunnelKey } from './tunnel-key.ts'

const passCount = r7
/** Points to the id of the mask that last matched a packet between the same two addresses. */
const pairHint = r7
/** Points to the id of the mask that last matched a packet of the same connection. */
const connectionHint = r8
const maskId = r9
/** Points to the flow's first entry in `entries`. */
const flowEntry = r7

/** Selects the variant of the port program. */
export interface ProgramSettings {
  /** Whether the kernel has the cheaper coarse clock (Linux 5.11 or later). */
  readonly coarseClock: boolean
  /** Whether the vport is a tunnel, whose packets carry a tunnel key and a remote address. */
  readonly isTunnel: boolean
  /** The maximum number of passes. Defaults to `passesMax`. */
  readonly passes?: number
  /** Whether the program runs `flood` slots, which need BTF. */
  readonly withFloods: boolean
}

/**
 * Returns the program for the ingress hook of a vport.
 *
 *   main:  r0 = 0
 *          do r0 = pass(skb, r0) while (r0 is a recirculation state && ++passCount < passes)
 *          return r0, or drop if the passes are used up
 *   pass:  parse the key; on the first pass, call the sensor; look up the flow; update its statistics; run its actions
 */
export function portProgram(options: ProgramSettings): Program {
  const a = new Assembler()
  a.mov(skb, r1).mov(passCount, 0).mov(r0, 0)
  a.label('again').mov(r1, skb).mov(r2, r0).call('pass').op32('mov', r0, r0)
  a.when(r0, 'lt', recircStateMin, 'done')
    .op('add', passCount, 1)
    .when(passCount, 'lt', options.passes ?? passesMax, 'again')
  count(a, table.failures)
  a.mov(r0, shot).label('done').exit()

  a.begin('pass', 'global').mov(skb, r1).store(u32, fp, stack.recircState, r2)
  emitExtract(a)
  emitMergeRecircState(a)
  if (options.isTunnel) emitTunnelKey(a)
  a.load(u32, r1, fp, stack.recircState).when(r1, 'ge', recircStateMin, 'sensed')
  callSensor(a)
  a.label('sensed')
  emitLookup(a)
  a.label('found')
    .load(u32, r1, fp, stack.scratch)
    .op('and', r1, guardedFlow - 1)
    .store(u32, fp, stack.scratch, r1)
  a.map(r1, 'entries').mov(r2, fp).op('add', r2, stack.scratch).helper(helper.mapLookup)
  a.when(r0, 'eq', 0, 'drop').mov(flowEntry, r0)
  emitStatistics(a, options)
  // `action` shares its register with `flowEntry`.
  a.op('add', action, entry.slots)
  emitActions(a, { withMiss: true, isTunnel: options.isTunnel, withFloods: options.withFloods })
  emitGuard(a)
  emitSensor(a, options.coarseClock ? helper.ktimeCoarse : helper.ktime)
  return a.finish()
}

/**
 * Returns the program for the egress hook of the interface that `execute` sends through.
 *
 *   if (skb.mark != executeMark) drop
 *   skb.mark = 0; locate(); run the actions in entries[0]
 */
export function executeProgram(withFloods: boolean): Program {
  const a = new Assembler()
  a.mov(skb, r1).load(u32, r1, skb, context.mark)
  // Ignore anything else that the kernel sends on this interface.
  a.when(r1, 'ne', executeMark, 'drop')
  a.mov(r1, 0).store(u32, skb, context.mark, r1)
  callLocate(a)
  a.store(u32, fp, stack.scratch, 0)
  a.map(r1, 'entries').mov(r2, fp).op('add', r2, stack.scratch).helper(helper.mapLookup)
  a.when(r0, 'eq', 0, 'drop').mov(action, r0).op('add', action, entry.slots)
  emitActions(a, { withMiss: false, isTunnel: false, withFloods })
  return a.finish()
}

/**
 * Emits the flow lookup. Jumps to `found` with the flow's value in `stack.scratch`, or to `miss`. The hints
 * avoid a scan of all masks. `pairHint` serves new connections between the same two workloads.
 *
 *   try mask *connectionHint
 *   try mask *pairHint; on a match, update connectionHint
 *   for (maskId = 0; maskId < maskCount; maskId++) try mask maskId; on a match, update both hints
 */
function emitLookup(a: Assembler): void {
  const mix = (index: number): Assembler =>
    a
      .load(u32, r2, fp, keyWordAt(index))
      .op32('add', r1, r2)
      .op32('mul', r1, 0x9e37_79b1 | 0)
  const hint = (to: Register): Assembler =>
    a
      .mov(r2, r1)
      .op32('shr', r2, 32 - table.hintBits)
      .mapValue(to, 'table', table.hints)
      .op('add', to, r2)
  // `pairHint` hashes the vport, recirculation id, addresses and protocol. `connectionHint` adds the ports.
  a.load(u32, r1, fp, keyWordAt(inPortWord))
  for (const index of [ethDstHighWord, ethDstLowWord, ethSrcLowWord]) mix(index)
  for (const index of [ipHeaderWord, ipSrcWord, ipDstWord]) mix(index)
  hint(pairHint)
  mix(portsWord)
  hint(connectionHint)
  a.load(u8, maskId, connectionHint, 0).when(maskId, 'ge', masksMax, 'pair')
  emitTryMask(a, 'pair')
  a.jump('found')

  a.label('pair').load(u8, maskId, pairHint, 0).when(maskId, 'ge', masksMax, 'scan')
  emitTryMask(a, 'scan')
  a.store(u8, connectionHint, 0, maskId).jump('found')

  a.label('scan').mov(maskId, 0)
  a.label('nextMask').mapValue(r1, 'table', table.maskCount).load(u32, r1, r1, 0)
  a.when(maskId, 'ge', r1, 'miss')
  emitTryMask(a, 'notThis')
  a.store(u8, pairHint, 0, maskId).store(u8, connectionHint, 0, maskId).jump('found')
  a.label('notThis').op('add', maskId, 1).when(maskId, 'lt', masksMax, 'nextMask').jump('miss')
}

/**
 * Looks up the key under mask `maskId`. Falls through with the flow's value in `stack.scratch`, or jumps.
 *
 *   if (the mask is unused) goto otherwise
 *   value = flows[key & mask, maskId]; if (!value) goto otherwise
 *   if (value & guardedFlow && !passesGuard(key, value)) goto otherwise
 */
function emitTryMask(a: Assembler, otherwise: string): void {
  a.mov(r1, maskId).op('mul', r1, table.maskSize)
  a.mapValue(r2, 'table', table.masks).op('add', r2, r1)
  a.load(u32, r3, r2, 0).when(r3, 'eq', 0, otherwise)
  for (let at = 0; at < 80; at += 8) {
    a.load(u64, r3, fp, stack.key + at).load(u64, r4, r2, table.maskWords + at)
    // Every mask includes the recirculation id, which is in the top 16 of these 64 bits.
    if (at === 8) a.mov(r5, -1).op('shl', r5, 48).op('or', r4, r5)
    a.op('and', r3, r4).store(u64, fp, stack.maskedKey + at, r3)
  }
  // Only 32 bits matter. Writing the full 64-bit slot lets the verifier forget the masks tried earlier, so it
  // does not check every combination of masks.
  a.store(u64, fp, stack.maskedKey + 80, maskId)
  a.map(r1, 'flows').mov(r2, fp).op('add', r2, stack.maskedKey).helper(helper.mapLookup)
  const matched = a.unique('matched')
  a.when(r0, 'eq', 0, otherwise).load(u32, r2, r0, 0).store(u32, fp, stack.scratch, r2)
  a.when(r2, 'lt', guardedFlow, matched)
  a.pointAt(r1, stack.key).call('passesGuard').when(r0, 'eq', 0, otherwise)
  a.label(matched)
}

/** Counts the packet and its bytes in `flowEntry`, and records the time. */
function emitStatistics(a: Assembler, { coarseClock }: ProgramSettings): void {
  a.mov(r1, 1).atomicAdd(flowEntry, entry.packets, r1)
  a.load(u32, r1, skb, context.len).atomicAdd(flowEntry, entry.bytes, r1)
  a.helper(coarseClock ? helper.ktimeCoarse : helper.ktime).store(u64, flowEntry, entry.usedAt, r0)
}
