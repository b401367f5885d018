/**
 * The two programs of the embedded datapath, as the instructions that the kernel runs.
 *
 * `portProgram` runs for every packet that a vport receives: it reads the flow key, looks for the
 * flow, counts, and carries out the actions; that is one pass, and `recirculate` asks for another.
 * `executeProgram` runs for the packets that the agent
 * itself sends, and carries out the actions that lie ready for it. Both are for tc in direct-action
 * mode, where the result says what becomes of the packet.
 *
 * Registers over the whole of a program: r6 the context (struct __sk_buff). While a key is read:
 * r7 the frame's start, r8 its end, r9 the header being read. While masks are tried: r7 and r8 the hints,
 * r9 the mask's id. While actions are carried out: r7 the slot, r8 its index in the entry, r9 the
 * count of entries so far.
 */

import { passesMax } from '../datapath.ts'
import { emitActions } from './actions.ts'
import { Assembler, type Program, r0, r1, r2, r3, r4, r5, r9 } from './assembler.ts'
import { emitExtract } from './extract.ts'
import { context, count, helper, shot, stack } from './kernel.ts'
import { entry, executeMark, masksMax, table } from './layout.ts'
import { callLocate } from './locate.ts'
import { emitJoinAgain, leastAgain } from './recirculate.ts'
import { emitTunnelKey } from './tunnel-key.ts'

export interface ProgramOptions {
  /** Whether the kernel has the cheap clock (5.11). */
  readonly coarseClock: boolean
  /** Whether the vport is a tunnel's: its packets say whence and for whom they came. */
  readonly isTunnel: boolean
  /** `passesMax` when not said. */
  readonly passes?: number
}

/** The program on the ingress of every vport. */
export function portProgram(options: ProgramOptions): Program {
  const a = new Assembler()
  a.mov(6, r1).mov(7, 0).mov(0, 0)
  a.label('again').mov(1, { r: 6 }).mov(2, r0).call('pass').op32('mov', 0, r0)
  a.when(0, 'lt', leastAgain, 'done')
    .op('add', 7, 1)
    .when(7, 'lt', options.passes ?? passesMax, 'again')
  count(a, table.failures)
  a.mov(0, shot).label('done').exit()

  a.begin('pass', 'global').mov(6, r1).store(32, 10, stack.again, r2)
  emitExtract(a)
  emitJoinAgain(a)
  if (options.isTunnel) emitTunnelKey(a)
  emitLookup(a)
  a.label('found').load(32, 1, 0, 0).store(32, 10, stack.scratch, r1)
  a.map(1, 'entries').mov(2, { r: 10 }).op('add', 2, stack.scratch).helper(helper.mapLookup)
  a.when(0, 'eq', 0, 'drop').mov(7, r0)
  emitStatistics(a, options)
  a.op('add', 7, entry.slots)
  emitActions(a, { withMiss: true, isTunnel: options.isTunnel })
  return a.finish()
}

/** The program on the egress of the interface that `execute` sends by. */
export function executeProgram(): Program {
  const a = new Assembler()
  a.mov(6, r1).load(32, 1, 6, context.mark)
  // Whatever else the kernel sends there is noise.
  a.when(1, 'ne', executeMark, 'drop')
  a.mov(1, 0).store(32, 6, context.mark, r1)
  callLocate(a)
  a.store(32, 10, stack.scratch, 0)
  a.map(1, 'entries').mov(2, { r: 10 }).op('add', 2, stack.scratch).helper(helper.mapLookup)
  a.when(0, 'eq', 0, 'drop').mov(7, r0).op('add', 7, entry.slots)
  emitActions(a, { withMiss: false, isTunnel: false })
  return a.finish()
}

/**
 * Looks for the flow: jumps to `found` with r0 at its value, or to `miss`. Two hints are tried first: the mask
 * that fitted this connection last, and the one that fitted any between the same two machines, which serves a
 * new connection. Only then all of them, in order.
 */
function emitLookup(a: Assembler): void {
  const mix = (index: number): Assembler =>
    a
      .load(32, 2, 10, stack.key + 4 * index)
      .op32('add', 1, r2)
      .op32('mul', 1, 0x9e37_79b1 | 0)
  const hint = (to: 7 | 8): Assembler =>
    a
      .mov(2, r1)
      .op32('shr', 2, 32 - table.hintBits)
      .mapValue(to, 'table', table.hints)
      .op('add', to, r2)
  // The vport and the recirculation; MAC and IP addresses and the protocol; then the ports.
  a.load(32, 1, 10, stack.key)
  for (const index of [3, 4, 6, 9, 10, 14]) mix(index)
  hint(7)
  mix(18)
  hint(8)
  a.load(8, 9, 8, 0).when(9, 'ge', masksMax, 'pair')
  emitTryMask(a, 'pair')
  a.jump('found')

  a.label('pair').load(8, 9, 7, 0).when(9, 'ge', masksMax, 'scan')
  emitTryMask(a, 'scan')
  a.store(8, 8, 0, r9).jump('found')

  a.label('scan').mov(9, 0)
  a.label('nextMask').mapValue(1, 'table', table.maskCount).load(32, 1, 1, 0)
  a.when(9, 'ge', r1, 'miss')
  emitTryMask(a, 'notThis')
  a.store(8, 7, 0, r9).store(8, 8, 0, r9).jump('found')
  a.label('notThis').op('add', 9, 1).when(9, 'lt', masksMax, 'nextMask').jump('miss')
}

/** Looks up the key under mask r9; falls through with r0 at the flow's value, or jumps. */
function emitTryMask(a: Assembler, otherwise: string): void {
  a.mov(1, r9).op('mul', 1, table.maskSize)
  a.mapValue(2, 'table', table.masks).op('add', 2, r1)
  a.load(32, 3, 2, 0).when(3, 'eq', 0, otherwise)
  for (let at = 0; at < 80; at += 8) {
    a.load(64, 3, 10, stack.key + at).load(64, 4, 2, table.maskWords + at)
    // The recirculation, in the highest bits of word 3, counts under every mask.
    if (at === 8) a.mov(5, -1).op('shl', 5, 48).op('or', 4, r5)
    a.op('and', 3, r4).store(64, 10, stack.maskedKey + at, r3)
  }
  // 64 bits although 32 count: a whole word of the stack is written, so the verifier can forget the
  // masks tried before, and need not think each of them through with each that comes after.
  a.store(64, 10, stack.maskedKey + 80, r9)
  a.map(1, 'flows').mov(2, { r: 10 }).op('add', 2, stack.maskedKey).helper(helper.mapLookup)
  a.when(0, 'eq', 0, otherwise)
}

function emitStatistics(a: Assembler, { coarseClock }: ProgramOptions): void {
  a.mov(1, 1).atomicAdd(7, entry.packets, 1)
  a.load(32, 1, 6, context.len).atomicAdd(7, entry.bytes, 1)
  a.helper(coarseClock ? helper.ktimeCoarse : helper.ktime).store(64, 7, entry.usedAt, r0)
}

/** A program that only drops: shows at start whether the kernel takes programs at all. */
export function probeProgram(): Program {
  const a = new Assembler()
  count(a, table.failures)
  return a.mov(0, shot).exit().finish()
}
