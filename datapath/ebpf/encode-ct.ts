/** The encoding of `ct`, `hash` and `recirculate` as the final slots of an action list. */
import type { Action } from '../../packet/action.ts'
import { addressOf6, wordsOfAddress } from '../../packet/address6.ts'
import type { CtAction, NatRange } from '../../packet/ct.ts'
import { ctFlags, ctOptions, ctSlot, entry, natRange, slot, slotPayload } from './layout.ts'

/** The final actions of a list. `id` is 0 if the list ends with `ct`. */
export interface Recirculation {
  readonly ct: CtAction | undefined
  readonly isHashed: boolean
  readonly id: number
}

/** Splits a list into its leading actions and its final ones. Returns undefined if it has no such ending. */
export function splitRecirculation(
  actions: readonly Action[],
): readonly [readonly Action[], Recirculation | undefined] {
  const at = actions.findIndex(({ kind }) => kind === 'recirculate')
  const last = actions[at]
  let end = at < 0 ? actions.length : at
  const isHashed = at >= 0 && actions[end - 1]?.kind === 'hash'
  if (isHashed) end--
  const before = actions[end - 1]
  const ct = before?.kind === 'ct' ? before : undefined
  if (ct === undefined && at < 0) return [actions, undefined]
  const id = last?.kind === 'recirculate' ? last.id : 0
  return [actions.slice(0, ct === undefined ? end : end - 1), { ct, isHashed, id }]
}

/** Encodes the final actions. `add` appends a slot and returns its offset in `view`. */
export function encodeRecirculation(
  { ct, isHashed, id }: Recirculation,
  hash: number,
  view: DataView,
  add: (kind: number) => number,
): void {
  const range = typeof ct?.nat === 'object' ? ct.nat : undefined
  if (range !== undefined) encodeRange(range, view, add(slot.natRange) + slotPayload)
  const at = add(slot.recirculate)
  const flags =
    (isHashed ? ctFlags.hash : 0) |
    (ct === undefined ? 0 : ctFlags.ct) |
    (ct?.commit === true ? ctFlags.commit : 0) |
    (ct?.nat === undefined ? 0 : ctFlags.nat) |
    (ct?.pool === undefined ? 0 : ctFlags.pool | ctFlags.dst) |
    (range === undefined ? 0 : ctFlags[range.side]) |
    (typeof range?.firstAddress === 'bigint' ? ctFlags.ipv6 : 0)
  view.setUint8(at + ctSlot.flags, flags)
  view.setUint16(at + ctSlot.recirculation, id, true)
  view.setUint32(at + ctSlot.hash, hash, true)
  if (ct === undefined) return
  const { zone, owner, mark, origin = 0, pool, needsSyn } = ct
  view.setUint32(at + ctSlot.mark, mark?.value ?? 0, true)
  view.setUint32(at + ctSlot.markMask, mark?.mask ?? 0, true)
  view.setUint32(at + ctSlot.zone, zone, true)
  view.setUint32(at + ctSlot.limitZone, owner ?? zone, true)
  view.setUint32(at + ctSlot.origin, origin, true)
  const options =
    (owner === undefined ? 0 : ctOptions.hasOwner) | (needsSyn ? ctOptions.needsSyn : 0)
  view.setUint8(at + ctSlot.options, options)
  if (pool === undefined) return
  view.setUint32(at + ctSlot.pool, pool.id, true)
  view.setUint8(at + ctSlot.isSticky, Number(pool.isSticky))
  view.setUint16(at + ctSlot.lastSlot, 2 ** pool.bits - 1, true)
}

function encodeRange(range: NatRange, view: DataView, at: number): void {
  const { firstAddress, lastAddress, firstPort, lastPort } = range
  for (const [index, word] of wordsOfAddress(firstAddress).entries())
    view.setUint32(at + natRange.address + 4 * index, word, true)
  const more = Number(BigInt(lastAddress) - BigInt(firstAddress))
  view.setUint32(at + natRange.moreAddresses, more, true)
  view.setUint16(at + natRange.firstPort, firstPort, true)
  view.setUint16(at + natRange.portCount, lastPort === 0 ? 0 : lastPort - firstPort + 1, true)
}

/** Decodes the final actions from the slots at the start of `bytes`. */
export function decodeRecirculation(bytes: Uint8Array): readonly Action[] {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  const at = bytes[0] === slot.natRange ? entry.slotSize : 0
  const word = (offset: number): number => view.getUint32(at + offset, true)
  const flags = view.getUint8(at + ctSlot.flags)
  const options = view.getUint8(at + ctSlot.options)
  const id = view.getUint16(at + ctSlot.recirculation, true)
  const mark = { value: word(ctSlot.mark), mask: word(ctSlot.markMask) }
  const pool = {
    id: word(ctSlot.pool),
    bits: Math.log2(view.getUint16(at + ctSlot.lastSlot, true) + 1),
    isSticky: view.getUint8(at + ctSlot.isSticky) !== 0,
  }
  const ct: CtAction = {
    kind: 'ct',
    zone: word(ctSlot.zone),
    commit: (flags & ctFlags.commit) !== 0,
    ...((flags & ctFlags.pool) !== 0 ? { pool } : mark.mask !== 0 && { mark }),
    ...(word(ctSlot.origin) !== 0 && { origin: word(ctSlot.origin) }),
    ...((options & ctOptions.hasOwner) !== 0 && { owner: word(ctSlot.limitZone) }),
    ...((options & ctOptions.needsSyn) !== 0 && { needsSyn: true }),
    ...((flags & ctFlags.nat) !== 0 && { nat: at === 0 ? 'known' : decodeRange(view, flags) }),
  }
  return [
    ...((flags & ctFlags.ct) === 0 ? [] : [ct]),
    ...((flags & ctFlags.hash) === 0 ? [] : [{ kind: 'hash' } as const]),
    ...(id === 0 ? [] : [{ kind: 'recirculate', id } as const]),
  ]
}

function decodeRange(view: DataView, flags: number): NatRange {
  const word = (offset: number): number => view.getUint32(slotPayload + offset, true)
  const more = word(natRange.moreAddresses)
  const firstPort = view.getUint16(slotPayload + natRange.firstPort, true)
  const count = view.getUint16(slotPayload + natRange.portCount, true)
  const ports = { firstPort, lastPort: count === 0 ? 0 : firstPort + count - 1 }
  const side = (flags & ctFlags.src) === 0 ? 'dst' : 'src'
  if ((flags & ctFlags.ipv6) === 0)
    return { side, firstAddress: word(0), lastAddress: word(0) + more, ...ports }
  const firstAddress = addressOf6([word(0), word(4), word(8), word(12)])
  return { side, firstAddress, lastAddress: firstAddress + BigInt(more), ...ports }
}
