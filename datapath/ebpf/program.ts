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
 *   parser (extract.ts)    frame       frameEnd        header
 *   lookup (lookup/)       stepCount   result          cpu
 *   statistics (cpu/)                  slot            cpu
 *   actions (actions.ts)   action      slotIndex       entryCount
 */

import { passesMax } from '../datapath.ts'
import { emitActions } from './actions.ts'
import { Assembler, type Extensions, fp, type Program, r0, r1, r2, u32, u64 } from './assembler.ts'
import { emitCounting, emitCpu } from './cpu/program.ts'
import { emitExtract } from './extract.ts'
import { action, context, count, helper, shot, skb, stack } from './kernel.ts'
import { entry, executeMark, table } from './layout.ts'
import { callLocate } from './locate.ts'
import { emitLookup } from './lookup/program.ts'
import { emitMergeRecircState, recircStateMin } from './recirculate.ts'
import { emitDelivery, emitNoOutputs } from './sensor/delivery.ts'
import { callSensor, emitSensor } from './sensor/program.ts'
import { emitSplitCheck } from './split-header.ts'
import { emitTunnelKey } from './tunnel-key.ts'

/** Selects the variant of the port program. */
export interface ProgramSettings {
  /** Whether the vport is a tunnel, whose packets carry a tunnel key and a remote address. */
  readonly isTunnel: boolean
  /** Whether the kernel accepts BTF (see btf.ts), which `flood` slots and recirculation need. */
  readonly hasTypes: boolean
  readonly extensions: Extensions
}

/**
 * Returns the program for the ingress hook of a vport.
 *
 *   main:  r0 = 0
 *          for each pass: r0 = pass(skb, r0); stop unless it is a recirculation state
 *          show the delivered packet to the sensor; return r0, or drop after too many passes
 *   pass:  parse the key; on the first pass, call the sensor; look up the flow; update its statistics; run its actions
 */
export function portProgram({ isTunnel, hasTypes, extensions }: ProgramSettings): Program {
  const a = new Assembler(extensions)
  a.mov(skb, r1)
  emitNoOutputs(a)
  // Without BTF the verifier checks each call separately, and a second one would come close to its limit.
  // A loop around the only call would keep it from pruning the search of lookup/program.ts.
  for (let pass = 0; pass < (hasTypes ? passesMax : 1); pass++) {
    a.mov(r1, skb)
    a.mov(r2, r0)
    a.call('pass')
    a.op32('mov', r0, r0)
    a.when(r0, 'lt', recircStateMin, 'done')
  }
  count(a, table.failures)
  a.mov(r0, shot)
  a.label('done')
  emitDelivery(a, { hasSighting: true, hasTypes })

  a.begin('pass', 'global')
  a.mov(skb, r1)
  a.store(u32, fp, stack.recircState, r2)
  emitExtract(a)
  if (isTunnel) emitTunnelKey(a)
  emitMergeRecircState(a)
  emitCpu(a)
  a.load(u32, r1, fp, stack.recircState)
  a.when(r1, 'ge', recircStateMin, 'sensed')
  callSensor(a)
  a.label('sensed')
  emitSplitCheck(a)
  emitLookup(a)
  emitCounting(a)
  emitFirstAction(a)
  emitActions(a, { withMiss: true, isTunnel, withFloods: hasTypes })
  emitSensor(a, true)
  return a.finish()
}

/**
 * Returns the program for the egress hook of the interface that `execute` sends through.
 *
 *   if (skb.mark != executeMark) drop
 *   skb.mark = 0; locate(); run the actions in entries[0]; show the delivered packet to the sensor
 */
export function executeProgram(withFloods: boolean): Program {
  const a = new Assembler()
  a.mov(skb, r1)
  emitNoOutputs(a)
  a.mov(r2, 0)
  a.call('pass')
  emitDelivery(a, { hasSighting: false, hasTypes: withFloods })

  a.begin('pass', 'global')
  a.mov(skb, r1)
  a.load(u32, r1, skb, context.mark)
  // Ignore anything else that the kernel sends on this interface.
  a.when(r1, 'ne', executeMark, 'drop')
  a.mov(r1, 0)
  a.store(u32, skb, context.mark, r1)
  callLocate(a)
  a.helper(helper.ktime)
  a.store(u64, fp, stack.now, r0)
  a.store(u32, fp, stack.scratch, 0)
  emitFirstAction(a)
  emitActions(a, { withMiss: false, isTunnel: false, withFloods })
  return a.finish()
}

/** Points `action` at the first slot of the entry whose index is in `stack.scratch`. */
function emitFirstAction(a: Assembler): void {
  a.map(r1, 'entries')
  a.pointAt(r2, stack.scratch)
  a.helper(helper.mapLookup)
  a.when(r0, 'eq', 0, 'drop')
  a.mov(action, r0)
  a.op('add', action, entry.slots)
}
