/** The encoder of flow and packet requests, which are appended to a batch. */

import { type Action, actionDepth, actionDepthMax, innerActions } from '../../packet/action.ts'
import { createKey, type FlowKey, maskKey } from '../../packet/flow-key.ts'
import { inPort } from '../../packet/key-fields.ts'
import { DatapathError, type FlowId } from '../datapath.ts'
import { areOutputs, writeActions, writeNote, writeOutputs, writeSlowActions } from './action.ts'
import type { FlowRecords } from './flow-record.ts'
import { writeKey } from './key.ts'
import type { KernelMatch } from './match.ts'
import type { Module } from './module.ts'
import type { Output } from './output.ts'
import { layersOf } from './plain-key.ts'
import { flowAttr, flowCommand, keyAttr, packetAttr, packetCommand, vportsMax } from './protocol.ts'
import type { Shape } from './shape.ts'

/** The size limits of an action list. They allow a flood to 1,000 ports and 256 hosts. */
export const limits = {
  /** The kernel accepts 32 KiB, but a dump ends at a flow that does not fit one message of that size. */
  actionsSize: 30 * 1024,
  /** The numbers of actions that are certain to fit the output buffer, without and with a note of their text. */
  actions: 2_048,
  notedActions: 512,
} as const

/** NLM_F_REQUEST. The kernel responds only to report an error. */
const request = 1

/** The dependencies of `Requests`. */
export interface RequestDependencies {
  readonly module: Module
  readonly records: FlowRecords
  /** Returns the netlink port id that receives the userspace actions of a vport. */
  readonly portId: (vport: number) => number
  readonly out: Output
}

/** The upcall metadata that is not in the packet's bytes. */
export interface Origin {
  readonly inPort: number
  /** The fragment size of a reassembled datagram (see datagram.ts), or 0. */
  readonly fragmentSize: number
  /** The attribute of the ingress tunnel, if the packet will be recirculated. */
  readonly tunnel: Uint8Array | undefined
}

/** How a flow's actions run: directly in the kernel, in the slow path, or as the given lowered actions. */
export type ActionMode = 'itself' | 'slowly' | readonly Action[]

/** Appends requests to the output buffer. */
export class Requests {
  readonly #dependencies: RequestDependencies
  readonly #key = createKey()

  constructor(dependencies: RequestDependencies) {
    this.#dependencies = dependencies
  }

  /** Appends a request that creates or replaces a flow. @throws DatapathError */
  create(
    sequence: number,
    id: FlowId,
    key: FlowKey,
    shape: Shape,
    actions: readonly Action[],
    mode: ActionMode,
  ): void {
    const { module, records, out } = this.#dependencies
    const isSent = areOutputs(actions)
    checkCount(actions, isSent, mode === 'itself' ? limits.actions : limits.notedActions)
    // Without NLM_F_CREATE, the kernel creates the flow or replaces an existing one.
    out.begin(module.families.flow, request, sequence, flowCommand.create, module.datapath)
    try {
      records.writeUfid(id, out)
      this.#writeMatch(key, shape)
      const list = out.nest(flowAttr.actions)
      if (isSent) writeOutputs(out, actions)
      else this.#writeActions(key, shape, actions, mode)
      if (out.size - list > limits.actionsSize) throw tooMany(actions.length)
      out.close(list)
    } catch (error) {
      out.cancel()
      throw error
    }
    out.end()
  }

  remove(sequence: number, id: FlowId): void {
    const { module, records, out } = this.#dependencies
    out.begin(module.families.flow, request, sequence, flowCommand.remove, module.datapath)
    records.writeUfid(id, out)
    out.end()
  }

  /** Appends a request that runs actions on a packet whose key is `key`. @throws DatapathError */
  execute(
    sequence: number,
    packet: Uint8Array,
    { inPort, fragmentSize, tunnel }: Origin,
    actions: readonly Action[],
    key: FlowKey,
  ): void {
    checkCount(actions, areOutputs(actions), limits.actions)
    const { module, out } = this.#dependencies
    out.begin(module.families.packet, request, sequence, packetCommand.execute, module.datapath)
    out.attributeBytes(packetAttr.packet, packet)
    if (fragmentSize !== 0) out.attribute16(packetAttr.mru, fragmentSize)
    const metadata = out.nest(packetAttr.key)
    if (inPort < vportsMax) out.attribute32(keyAttr.inPort, inPort)
    if (tunnel !== undefined) out.attributeBytes(keyAttr.tunnel, tunnel)
    out.close(metadata)
    const list = out.nest(packetAttr.actions)
    const isAsked = actions.some(makesUpcall)
    writeActions(out, isAsked ? actions.filter((action) => !makesUpcall(action)) : actions, key, 0)
    if (out.size - list > limits.actionsSize) {
      out.cancel()
      throw tooMany(actions.length)
    }
    out.close(list)
    out.end()
  }

  #writeMatch(key: FlowKey, { mask, maskWords, layers }: Shape): void {
    const { out } = this.#dependencies
    if (layers !== layersOf.none && inPort(key) < vportsMax)
      out.plainKey(flowAttr.key, key, mask, layers)
    else this.#writeMasked(flowAttr.key, key, mask, false)
    if (maskWords !== undefined) out.attributes(maskWords)
    else this.#writeMasked(flowAttr.mask, key, mask, true)
  }

  #writeMasked(type: number, key: FlowKey, mask: FlowKey, asMask: boolean): void {
    const { out } = this.#dependencies
    const start = out.nest(type)
    writeKey(out, this.#masked(key, mask), asMask)
    out.close(start)
  }

  #masked(key: FlowKey, mask: FlowKey): KernelMatch {
    maskKey(key, mask, this.#key)
    return { key: this.#key, mask }
  }

  /** Actions may depend only on the fields that the flow matches. */
  #writeActions(key: FlowKey, { mask }: Shape, actions: readonly Action[], mode: ActionMode): void {
    const { portId, out } = this.#dependencies
    const known = this.#masked(key, mask).key
    const pid = portId(known[0] ?? 0)
    if (mode === 'slowly') writeSlowActions(out, actions, pid)
    else if (mode === 'itself') writeActions(out, actions, known, pid)
    else {
      writeNote(out, actions, pid)
      writeActions(out, mode, known, pid)
    }
  }
}

function tooMany(count: number): DatapathError {
  return new DatapathError('E2BIG', `${count} actions are too many for one packet`)
}

function countOf(actions: readonly Action[]): number {
  return actions.reduce(
    (sum, action) => innerActions(action).reduce((all, inner) => all + countOf(inner), sum + 1),
    0,
  )
}

function checkCount(actions: readonly Action[], isSent: boolean, most: number): void {
  const count = isSent ? actions.length : countOf(actions)
  if (count > most) throw tooMany(count)
  if (!isSent && actionDepth(actions) > actionDepthMax)
    throw new DatapathError('E2BIG', `actions may be nested at most ${actionDepthMax} levels deep`)
}

/** Returns whether an action would send the packet back to the agent, which `execute` omits. */
function makesUpcall({ kind }: Action): boolean {
  return kind === 'userspace'
}
