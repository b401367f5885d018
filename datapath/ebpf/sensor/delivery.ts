/**
 * The emitter that shows the sensor a packet as the eBPF datapath delivers it. A redirection to a veth's peer passes
 * no egress hook, and the actions have no stack left for a parser. They therefore only store their outputs in the
 * context, and the main function parses the finished packet again. A busy flow needs that once in each sighting.
 */
import { inPortWord } from '../../../packet/key-fields.ts'
import { type Assembler, fp, r0, r1, r2, r7, u32 } from '../assembler.ts'
import { sightings } from '../cpu/layout.ts'
import { emitSlot } from '../cpu/program.ts'
import { emitExtract } from '../extract.ts'
import { context, helper, keyWordAt, skb, stack } from '../kernel.ts'
import { emitTunnelKey } from '../tunnel-key.ts'
import { emitNoteRequest } from './program.ts'

/** The offset of the key of `cpus` in the frame of the main function. */
const cpuKey = -4
/** The offset of the egress interface in the frame of `delivered`, which has no recirculation. */
const egressAt = stack.recircState

/** Clears the outputs, and sets r0 to 0. */
export function emitNoOutputs(a: Assembler): void {
  a.mov(r0, 0)
  for (const field of [context.output, ...context.copies]) a.store(u32, skb, field, r0)
}

/**
 * Ends the main function with the verdict in r0, and emits the functions that it calls. `hasSighting` is whether the
 * packet has passed `sensor`. Without `hasTypes`, the verifier checks each call separately, so copies are not noted.
 */
export function emitDelivery(
  a: Assembler,
  { hasSighting, hasTypes }: { readonly hasSighting: boolean; readonly hasTypes: boolean },
): void {
  const verdict = r7
  a.mov(verdict, r0)
  if (hasSighting) {
    a.load(u32, r1, skb, context.undelivered)
    a.when(r1, 'eq', 0, '.verdict')
  }
  a.load(u32, r1, skb, context.output)
  a.when(r1, 'eq', 0, '.verdict')
  if (hasSighting) emitMarkDelivered(a)
  for (const field of [context.output, ...(hasTypes ? context.copies : [])]) {
    a.load(u32, r2, skb, field)
    a.when(r2, 'eq', 0, '.verdict')
    a.mov(r1, skb)
    a.call('delivered')
  }
  a.label('.verdict')
  a.mov(r0, verdict)
  a.exit()

  a.begin('delivered', 'global')
  a.withLocalLabels(() => {
    a.mov(skb, r1)
    a.store(u32, fp, egressAt, r2)
    emitExtract(a)
    emitTunnelKey(a)
    a.load(u32, r1, fp, egressAt)
    a.store(u32, fp, keyWordAt(inPortWord), r1)
    a.pointAt(r1, stack.key)
    a.call('noteRequest')
    a.label('failed')
    a.label('drop')
    a.mov(r0, 0)
    a.exit()
  })
  emitNoteRequest(a)
}

function emitMarkDelivered(a: Assembler): void {
  a.helper(helper.cpu)
  a.store(u32, fp, cpuKey, r0)
  a.map(r1, 'cpus')
  a.pointAt(r2, cpuKey)
  a.helper(helper.mapLookup)
  a.when(r0, 'eq', 0, '.verdict')
  a.load(u32, r1, skb, context.undelivered)
  a.op32('sub', r1, 1)
  a.op32('shl', r1, 32 - sightings.bits)
  emitSlot(a, r0, sightings)
  a.store(u32, r0, sightings.undelivered, 0)
}
