/**
 * Flows that the datapath has for its own ends, and shows nobody. Each matches a number for looking
 * up again that is above those of `recirculate`, and is named by it:
 *
 *   UFID   u32 'midh'   u32 that number   u32 which of its flows   u32 a value for the next agent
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

/** The name of one. */
export interface HiddenName {
  readonly recirculation: number
  readonly index: number
  readonly value: number
}

/** What becomes of packets that `ct` has found to be so. */
export interface Branch {
  /** `ctStates`: those that are looked at, and which of them are set. */
  readonly states: readonly [mask: number, value: number]
  readonly mark?: number
  /** Whether the connection is one that we have committed. */
  readonly isKnown?: boolean
  /** For the packets that the actions are written for; without it they drop any. */
  readonly onward?: Onward
}

/** Actions as the kernel does them, and all that they take for granted of a packet. */
export interface Onward {
  readonly match: KernelMatch
  readonly actions: readonly Action[]
  readonly upcallPid: number
}

/** Asks the kernel for each at once, so that it is there before a flow that leads to it. */
export class HiddenFlows {
  readonly #module: Module
  readonly #out = new Output(memorySize)
  readonly #any = createMatch()

  constructor(module: Module) {
    this.#module = module
    canonize(createKey(), createKey(), need.nothing, this.#any)
  }

  /** @throws DatapathError */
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
    this.#module.change('make a flow for connections', this.#module.families.flow, payload)
  }

  /** One that is not there is no error. @throws DatapathError */
  remove(name: HiddenName): void {
    const payload = this.#about(flowCommand.remove, name)
    this.#module.change('remove a flow', this.#module.families.flow, payload, ['ENOENT'])
  }

  /** How many packets one has met. @throws DatapathError */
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
      out.attribute128(keyAttr.ctLabels, asMask || isKnown ? labelBits.ours : 0, 0, 0, 0)
    out.close(start)
  }
}

/** The name of a flow that the kernel shows; undefined when it is no hidden one. */
export function hiddenName({ memory, ufid, ufidEnd }: ModuleFlow): HiddenName | undefined {
  if (ufidEnd - ufid !== 16 || hostU32(memory, ufid) !== ufidMagic) return undefined
  return {
    recirculation: hostU32(memory, ufid + 4),
    index: hostU32(memory, ufid + 8),
    value: hostU32(memory, ufid + 12),
  }
}
