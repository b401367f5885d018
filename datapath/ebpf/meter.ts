/**
 * Meters: the emitter of the `meter` action and the agent's view of the map.
 *
 * A meter uses the generic cell rate algorithm (GCRA). `emptyAt` is the time at which the bucket will be
 * empty. A packet passes if that time is at most `depth` in the future, and then postpones it by the packet's
 * cost. The addition is atomic, so every packet that passes is counted. Two CPUs that check at the same
 * moment may each pass a packet where there was room for one.
 */
import { protoTcp } from '../../packet/extract.ts'
import type { MeterRate, MeterState } from '../datapath.ts'
import { type Assembler, fp, r0, r1, r2, r3, r4, r5, u8, u32, u64 } from './assembler.ts'
import type { BpfMap } from './bpf.ts'
import { action, context, gsoByFragments, helper, sctpHeaderLength, skb, stack } from './kernel.ts'
import { meter, meterShift, slotPayload } from './layout.ts'

/** The stack offset of the number of bytes to charge. */
const sizeAt = stack.block + 12

/**
 * Emits the `meter` action. Uses r5 for the meter and r1 for the time. Clobbers r0 to r5.
 *
 *   meter = meters[action.id]; if (!meter) goto advance
 *   meter.emptyAt = max(meter.emptyAt, now)
 *   if (meter.emptyAt > now + meter.depth) goto drop
 *   meter.emptyAt += the size of the packet's frames * meter.byteCost
 */
export function emitMeter(a: Assembler): void {
  a.label('meter')
  emitFrameBytes(a)
  a.load(u32, r1, action, slotPayload)
  a.store(u32, fp, stack.scratch, r1)
  a.map(r1, 'meters')
  a.mov(r2, fp)
  a.op('add', r2, stack.scratch)
  a.helper(helper.mapLookup)
  a.when(r0, 'eq', 0, 'advance')
  a.store(u64, fp, stack.block, r0)
  a.helper(helper.ktime)
  a.mov(r1, r0)
  a.load(u64, r5, fp, stack.block)
  a.load(u64, r2, r5, meter.emptyAt)
  // An idle meter accumulates at most its depth in credit.
  a.when(r2, 'ge', r1, 'meterRuns')
  a.store(u64, r5, meter.emptyAt, r1)
  a.mov(r2, r1)
  a.label('meterRuns')
  a.load(u64, r3, r5, meter.depth)
  a.op('add', r3, r1)
  a.when(r2, 'gt', r3, 'drop')
  a.load(u32, r1, fp, sizeAt)
  a.load(u64, r2, r5, meter.byteCost)
  a.op('mul', r1, r2)
  a.op('shr', r1, meterShift)
  a.atomicAdd(r5, meter.emptyAt, r1)
  a.jump('advance')
}

/** Sets `sizeAt`. A GSO packet contains its headers once, but each of its segments gets a copy. */
function emitFrameBytes(a: Assembler): void {
  const { l4, proto } = stack.headers
  a.load(u32, r1, skb, context.len)
  a.store(u32, fp, sizeAt, r1)
  a.load(u32, r1, skb, context.gsoSize)
  a.when(r1, 'eq', 0, 'meterSized')
  a.mov(r2, sctpHeaderLength)
  a.when(r1, 'eq', gsoByFragments, 'meterHeaders')
  a.mov(r2, 8)
  a.load(u32, r1, fp, proto)
  a.when(r1, 'ne', protoTcp, 'meterHeaders')
  a.mov(r1, skb)
  a.load(u32, r2, fp, l4)
  a.op('add', r2, 12)
  a.pointAt(r3, stack.scratch)
  a.mov(r4, 1)
  a.helper(helper.loadBytes)
  a.when(r0, 'ne', 0, 'meterSized')
  a.load(u8, r2, fp, stack.scratch)
  a.op('shr', r2, 4)
  a.op('shl', r2, 2)
  a.label('meterHeaders')
  a.load(u32, r1, fp, l4)
  a.op('add', r2, r1)
  a.load(u32, r3, fp, sizeAt)
  a.when(r3, 'le', r2, 'meterSized')
  // The number of segments after the first is (payload - 1) / gso_size, unless their sizes differ.
  a.mov(r1, r3)
  a.op('sub', r1, r2)
  a.op('sub', r1, 1)
  a.load(u32, r4, skb, context.gsoSize)
  a.op('div', r1, r4)
  a.when(r4, 'ne', gsoByFragments, 'meterSegments')
  a.load(u32, r1, skb, context.gsoSegments)
  a.when(r1, 'eq', 0, 'meterSized')
  a.op('sub', r1, 1)
  a.label('meterSegments')
  a.op('mul', r1, r2)
  a.op('add', r1, r3)
  a.store(u32, fp, sizeAt, r1)
  a.label('meterSized')
}

/** Creates, reads and removes the meters in the `meters` map. */
export class MeterTable {
  readonly #map: BpfMap

  constructor(map: BpfMap) {
    this.#map = map
  }

  /** Creates a meter or changes its rate. @throws DatapathError `ENOSPC` */
  set(id: number, { kbps, burstKb }: MeterRate): void {
    this.#map.keyWords[0] = id
    const { valueView: view } = this.#map
    const cost = BigInt(Math.round((8e6 / kbps) * 2 ** meterShift))
    const depth = BigInt(Math.round((burstKb / kbps) * 1e9))
    const isSame =
      this.#map.lookup() &&
      view.getBigUint64(meter.byteCost, true) === cost &&
      view.getBigUint64(meter.depth, true) === depth
    if (isSame) return
    // The bucket level is a time at the old rate, so the bucket restarts empty.
    view.setBigUint64(meter.emptyAt, 0n, true)
    view.setBigUint64(meter.byteCost, cost, true)
    view.setBigUint64(meter.depth, depth, true)
    this.#map.update()
  }

  remove(id: number): void {
    this.#map.keyWords[0] = id
    this.#map.remove()
  }

  /** Returns the configured rate, apart from rounding, or undefined for an unknown id. */
  read(id: number): MeterState | undefined {
    this.#map.keyWords[0] = id
    if (!this.#map.lookup()) return undefined
    const { valueView: view } = this.#map
    const cost = Number(view.getBigUint64(meter.byteCost, true)) / 2 ** meterShift
    const kbps = Math.round(8e6 / cost)
    const burstKb = Math.round((Number(view.getBigUint64(meter.depth, true)) * kbps) / 1e9)
    return { rate: { kbps, burstKb } }
  }

  ids(): readonly number[] {
    return [...this.#map.keys()].map(([id = 0]) => id)
  }
}
