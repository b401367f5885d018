/**
 * Internal flows that `flows()` does not list. Each matches a recirculation id above those of the
 * `recirculate` action, and has that id in its UFID:
 *
 *   UFID   u32 'midh'   u32 recirculation id   u32 branch   u32 a value for the next agent
 */
import type { Action } from '../../../packet/action.ts'
import { createKey } from '../../../packet/flow-key.ts'
import { findAttribute, type PayloadWriter } from '../../linux/netlink.ts'
import { writeActions } from '../action.ts'
import { hostU32, writeKey } from '../key.ts'
import { canonize, createMatch, type KernelMatch, need } from '../match.ts'
import { attributesOf, type Module, type ModuleFlow, readU64 } from '../module.ts'
import { Output } from '../output.ts'
import { flowAttr, flowCommand, keyAttr } from '../protocol.ts'
import { labelBits } from './entry.ts'

const ufidMagic = 0x6864_696d
/** Room for the longest list of actions. */
const memorySize = 1 << 17

/** The UFID of a hidden flow. */
export interface HiddenName {
  readonly recirculation: number
  readonly index: number
  readonly value: number
}

/** A hidden flow that matches one result of `ct`. */
export interface Branch {
  /** The mask and the value of the `ctStates` to match. */
  readonly states: readonly [mask: number, value: number]
  readonly mark?: number
  /** Whether the connection must have been committed by MidoNet. */
  readonly isKnown?: boolean
  /** The actions, and the packets that they are valid for. Without this, the branch drops all packets. */
  readonly onward?: Onward
}

/** Kernel actions, and the match that they require. */
export interface Onward {
  readonly match: KernelMatch
  readonly actions: readonly Action[]
  readonly upcallPid: number
}

/** Manages hidden flows synchronously, so that each exists before a flow that recirculates to it. */
export class HiddenFlows {
  readonly #module: Module
  readonly #out = new Output(memorySize)
  readonly #any = createMatch()

  constructor(module: Module) {
    this.#module = module
    canonize(createKey(), createKey(), need.nothing, this.#any)
  }

  /** Installs a hidden flow. @throws DatapathError */
  add(name: HiddenName, branch: Branch): void {
    const out = this.#out
    out.clear()
    this.#writeMatch(name, branch, false)
    this.#writeMatch(name, branch, true)
    const list = out.nest(flowAttr.actions)
    const { onward } = branch
    if (onward !== undefined) writeActions(out, onward.actions, onward.match.key, onward.upcallPid)
    out.close(list)
    const payload = this.#about(flowCommand.create, name)
    payload.bytes(out.arena.bytes.subarray(0, out.size))
    this.#module.change('create a connection tracking flow', this.#module.families.flow, payload)
  }

  /** Removes a hidden flow. A missing flow is not an error. @throws DatapathError */
  remove(name: HiddenName): void {
    const payload = this.#about(flowCommand.remove, name)
    this.#module.change('remove a flow', this.#module.families.flow, payload, ['ENOENT'])
  }

  /** Returns the packet count of a hidden flow. @throws DatapathError */
  packets(name: HiddenName): number {
    const payload = this.#about(flowCommand.get, name)
    const [reply] = this.#module.query('read a flow', this.#module.families.flow, payload, [
      'ENOENT',
    ])
    const stats = reply && findAttribute(attributesOf(reply), flowAttr.stats)
    return stats === undefined ? 0 : readU64(stats, 0)
  }

  #about(command: number, { recirculation, index, value }: HiddenName): PayloadWriter {
    const ufid = Uint32Array.of(ufidMagic, recirculation, index, value)
    return this.#module.payload(command).attribute(flowAttr.ufid, new Uint8Array(ufid.buffer))
  }

  #writeMatch({ recirculation }: HiddenName, branch: Branch, asMask: boolean): void {
    const out = this.#out
    const { states, mark, isKnown, onward } = branch
    const start = out.nest(asMask ? flowAttr.mask : flowAttr.key)
    writeKey(out, onward?.match ?? this.#any, asMask, recirculation)
    out.attribute32(keyAttr.ctState, states[asMask ? 0 : 1])
    if (mark !== undefined) out.attribute32(keyAttr.ctMark, asMask ? 0xffff_ffff : mark)
    if (isKnown !== undefined)
      out.attribute128(keyAttr.ctLabels, asMask || isKnown ? labelBits.midonet : 0, 0, 0, 0)
    out.close(start)
  }
}

/** Returns the name of a dumped flow, or undefined if it is not a hidden flow. */
export function hiddenName({ memory, ufid, ufidEnd }: ModuleFlow): HiddenName | undefined {
  if (ufidEnd - ufid !== 16 || hostU32(memory, ufid) !== ufidMagic) return undefined
  return {
    recirculation: hostU32(memory, ufid + 4),
    index: hostU32(memory, ufid + 8),
    value: hostU32(memory, ufid + 12),
  }
}
