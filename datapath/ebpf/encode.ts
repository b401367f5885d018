/**
 * The encoding of actions as the slots that the programs interpret. Slots are in action order. Adjacent
 * outputs share a slot, and the last output redirects the packet itself instead of a copy. A long series of
 * outputs and tunnel keys goes to the flood table.
 */
import type { Action } from '../../packet/action.ts'
import { addressOf6, wordsOf6 } from '../../packet/address6.ts'
import { advertisementFlags } from '../../packet/advertisement.ts'
import { readU16, readU32, writeU32, writeU48 } from '../../packet/bytes.ts'
import type { UnderlayAddress } from '../../packet/tunnel-source.ts'
import { DatapathError } from '../datapath.ts'
import { decodeRecirculation, encodeRecirculation, splitRecirculation } from './encode-ct.ts'
import { type FloodAction, type FloodTable, isFloodAction } from './flood-table.ts'
import { chainMax, entry, hopAddresses, outputsMax, slot, slotPayload } from './layout.ts'
import { emptySet, setAt } from './server-name/layout.ts'
import type { NameSets } from './server-name/name-sets.ts'

/** The capacity of a chain. Every entry but the last uses one slot as the link. */
export const slotsMax = (chainMax - 1) * (entry.slotCount - 1) + entry.slotCount

/**
 * Returns the MAC address of a port's peer if the peer is in another network namespace, so that packets can
 * be redirected straight to it. Returns undefined otherwise, or if the address is unknown.
 */
export type PeerOf = (port: number) => number | undefined

/** A reusable buffer for the slots of one action list. */
export class SlotList {
  readonly bytes = new Uint8Array(slotsMax * entry.slotSize)
  readonly #view = new DataView(this.bytes.buffer)
  #count = 0
  readonly #floods: FloodTable | undefined
  readonly #names: NameSets | undefined

  /** `floods` is undefined if the programs cannot run `flood` slots. Without `names`, no name is allowed. */
  constructor(floods?: FloodTable, names?: NameSets) {
    this.#floods = floods
    this.#names = names
  }

  get count(): number {
    return this.#count
  }

  /** Encodes a list. `hash` is the result of the `hash` action, for `execute`. @throws DatapathError `E2BIG` */
  encode(given: readonly Action[], peerOf: PeerOf, hash = 0): void {
    this.#floods?.collect()
    this.#count = 0
    this.bytes.fill(0)
    const [first] = given
    if (first?.kind === 'checkPacketLength') this.#checkLength(first)
    const actions = first?.kind === 'checkPacketLength' ? first.lessEqual : given
    const [before, end] = splitRecirculation(actions)
    if (end !== undefined) {
      const flat = before.flatMap(flattenClone)
      if (flat.some(({ kind }) => kind === 'userspace'))
        throw new DatapathError('E2BIG', 'actions after userspace: execute instead')
      this.#encodeAll(flat, flat.length)
      encodeRecirculation(end, hash, this.#view, (kind) => this.#add(kind) - slotPayload)
      return
    }
    const ordered = order(actions)
    const last = ordered.at(-1)
    this.#encodeAll(ordered, last?.kind === 'output' ? ordered.length - 1 : ordered.length)
    if (last?.kind === 'output') this.#last(last.port, peerOf(last.port))
    // The programs do not track in the last slot of an entry.
    if (last?.kind === 'track' || last?.kind === 'checkReply') this.#add(slot.end)
  }

  /** Encodes the actions before index `end`. Their outputs send copies. */
  #encodeAll(actions: readonly Action[], end: number): void {
    for (let at = 0; at < end; ) {
      let seriesEnd = at
      while (seriesEnd < end && isFloodAction(actions[seriesEnd])) seriesEnd++
      if (this.#floods !== undefined && seriesEnd - at > outputsMax) {
        const series: readonly FloodAction[] = actions.slice(at, seriesEnd).filter(isFloodAction)
        for (const list of this.#floods.store(series)) this.#append(slot.flood, list)
        at = seriesEnd
      } else
        do {
          const action = actions[at++]
          if (action?.kind === 'output') this.#append(slot.outputs, action.port)
          else if (action !== undefined) this.#encodeOne(action)
        } while (at < seriesEnd)
    }
  }

  #checkLength({ length, greater }: Extract<Action, { kind: 'checkPacketLength' }>): void {
    const isForAgent = greater.length === 1 && greater[0]?.kind === 'userspace'
    if (greater.length > 0 && !isForAgent)
      throw new DatapathError(
        'E2BIG',
        'oversized packets can only be sent to the agent: execute instead',
      )
    const at = this.#add(slot.checkLength)
    this.bytes[at - slotPayload + 1] = isForAgent ? 1 : 0
    this.#view.setUint32(at, length, true)
  }

  #last(port: number, peer: number | undefined): void {
    const at = this.#add(peer === undefined ? slot.last : slot.lastPeer)
    this.#view.setUint32(at, port, true)
    if (peer !== undefined) writeU48(this.bytes, at + 4, peer)
  }

  /** Adds an item to the last slot if that has the same kind and room, or else to a new slot. */
  #append(kind: typeof slot.outputs | typeof slot.flood, item: number): void {
    const before = (this.#count - 1) * entry.slotSize
    const room =
      this.#count > 0 && this.bytes[before] === kind && (this.bytes[before + 1] ?? 0) < outputsMax
    const start = room ? before : this.#add(kind) - slotPayload
    const count = this.bytes[start + 1] ?? 0
    this.#view.setUint32(start + slotPayload + 4 * count, item, true)
    this.bytes[start + 1] = count + 1
  }

  /** Values that are written to the packet are in network order. All others are in host order. */
  #encodeOne(action: Exclude<Action, { kind: 'output' }>): void {
    if (action.kind === 'clone')
      throw new DatapathError('EOPNOTSUPP', 'the ebpf datapath does not support clone')
    if (action.kind === 'ct' || action.kind === 'hash' || action.kind === 'recirculate')
      throw new DatapathError('E2BIG', 'ct, hash and recirculate must come last, in this order')
    if (action.kind === 'checkPacketLength')
      throw new DatapathError(
        'E2BIG',
        'checkPacketLength must be the first action: execute instead',
      )
    if (action.kind === 'setTunnel') {
      this.#setTunnel(action)
      return
    }
    if (action.kind === 'setTtl' || action.kind === 'decrementTtl') {
      this.#changeTtl(action)
      return
    }
    this.#writePayload(action, this.#add(slot[action.kind]))
  }

  #writePayload(action: Action, at: number): void {
    const { bytes } = this
    switch (action.kind) {
      case 'setEth':
        writeU48(bytes, at, action.dst)
        writeU48(bytes, at + 6, action.src)
        break
      case 'advertise':
        this.#address6(at, action.target)
        writeU48(bytes, at + 16, action.mac)
        bytes[at - slotPayload + 1] = advertisementFlags(action.isRouter)
        break
      case 'setTos':
        bytes[at] = action.tos
        break
      case 'setIpSrc':
      case 'setIpDst':
        writeU32(bytes, at, action.address)
        break
      case 'setIpv6Src':
      case 'setIpv6Dst':
        this.#address6(at, action.address)
        break
      case 'setTpSrc':
      case 'setTpDst':
        this.#view.setUint16(at, action.port)
        break
      case 'setArp':
        this.#view.setUint16(at, action.op)
        writeU48(bytes, at + 2, action.sha)
        writeU32(bytes, at + 8, action.spa)
        writeU48(bytes, at + 12, action.tha)
        writeU32(bytes, at + 18, action.tpa)
        break
      case 'pushVlan':
        this.#view.setUint32(at, action.tci & 0xefff, true)
        break
      case 'userspace':
        this.#view.setUint32(at, action.reason, true)
        break
      case 'meter':
        this.#view.setUint32(at, action.id, true)
        break
      case 'track':
      case 'checkReply':
        this.#view.setUint32(at, action.zone, true)
        this.#view.setUint32(at + 4, action.mark, true)
        if (action.kind === 'track') this.#track(action, at)
        else bytes[at - slotPayload + 1] = action.isRefused ? 1 : 0
        break
    }
  }

  #track({ owner = 0, names }: Extract<Action, { kind: 'track' }>, at: number): void {
    this.#view.setUint32(at + 8, owner, true)
    if (names === undefined) return
    this.#view.setUint32(at - slotPayload + setAt, this.#names?.store(names) ?? emptySet, true)
  }

  /** Adds a slot, or merges the TTL into the last slot if that is a `setEth`, making it a `hop`. */
  #changeTtl(action: Extract<Action, { kind: 'setTtl' | 'decrementTtl' }>): void {
    let start = (this.#count - 1) * entry.slotSize
    if (this.bytes[start] === slot.setEth) {
      this.bytes.copyWithin(start + hopAddresses, start + slotPayload, start + slotPayload + 12)
      this.bytes[start] = slot.hop
    } else start = this.#add(slot.setTtl) - slotPayload
    const isRelative = action.kind === 'decrementTtl'
    this.bytes[start + 1] = isRelative ? 0xff : 0
    this.#view.setUint32(start + slotPayload, isRelative ? -action.count & 0xff : action.ttl, true)
  }

  #setTunnel({ id, dst, src }: Extract<Action, { kind: 'setTunnel' }>): void {
    const isIpv6 = typeof dst === 'bigint' || typeof src === 'bigint'
    if (isIpv6) this.#address6(this.#add(slot.tunnelSrc6), src)
    const at = this.#add(isIpv6 ? slot.setTunnel6 : slot.setTunnel)
    this.#view.setUint32(at, id, true)
    if (isIpv6) this.#address6(at + 4, dst)
    else {
      this.#view.setUint32(at + 4, dst, true)
      this.#view.setUint32(at + 8, src, true)
    }
  }

  #address6(at: number, address: UnderlayAddress): void {
    for (const [index, word] of wordsOf6(BigInt(address)).entries())
      writeU32(this.bytes, at + 4 * index, word)
  }

  /** Appends a slot and returns the offset of its payload. */
  #add(kind: number): number {
    if (this.#count === slotsMax)
      throw new DatapathError('E2BIG', `actions need over ${slotsMax} slots: execute instead`)
    const start = this.#count * entry.slotSize
    this.#count++
    this.bytes[start] = kind
    return start + slotPayload
  }
}

/** Removes trailing actions that have no effect, and moves `userspace` to the end, because it is terminal. */
function order(given: readonly Action[]): readonly Action[] {
  const actions = given.flatMap(flattenClone)
  const used = actions.slice(0, 1 + actions.findLastIndex(hasEffect))
  const toAgent = used.findIndex(({ kind }) => kind === 'userspace')
  if (toAgent < 0 || toAgent === used.length - 1) return used
  if (used.slice(toAgent).some((action) => !isSink(action)))
    throw new DatapathError('E2BIG', 'actions after userspace change the packet: execute instead')
  const others = used.filter(({ kind }) => kind !== 'userspace')
  return [...others, ...used.slice(toAgent, toAgent + 1)]
}

/** A clone that only outputs needs no copy. */
function flattenClone(action: Action): readonly Action[] {
  if (action.kind !== 'clone' || !action.actions.every(isSink)) return [action]
  return action.actions
}

function hasEffect(action: Action): boolean {
  return isSink(action) || action.kind === 'track'
}

function isSink({ kind }: Action): boolean {
  return kind === 'output' || kind === 'userspace'
}

/** Returns the port and the peer's MAC address of a `lastPeer` slot. */
export function decodePeer(bytes: Uint8Array): readonly [number, number] | undefined {
  if (bytes[0] !== slot.lastPeer) return undefined
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  return [view.getUint32(slotPayload, true), readU48(bytes, slotPayload + 4)]
}

/** Returns the interfaces of the `outputs` slot at an offset, or the lists of a `flood` slot. */
export function itemsOfSlot(view: DataView, at: number): readonly number[] {
  const length = Math.min(view.getUint8(at + 1), outputsMax)
  return Array.from({ length }, (_, index) => view.getUint32(at + slotPayload + 4 * index, true))
}

/** Decodes slots. Returns undefined if a slot has an unknown kind. */
export function decodeSlots(
  bytes: Uint8Array,
  floods?: FloodTable,
  names?: NameSets,
): readonly Action[] | undefined {
  const actions: Action[] = []
  let tunnelSrc: bigint | undefined
  for (let start = 0; start < bytes.length; start += entry.slotSize) {
    const kind = bytes[start] ?? slot.end
    if (kind === slot.end) break
    if (kind === slot.checkLength && start === 0) {
      const lessEqual = decodeSlots(bytes.subarray(entry.slotSize), floods, names)
      return lessEqual && [decodeCheckLength(bytes, lessEqual)]
    }
    if (kind === slot.natRange || kind === slot.recirculate)
      return [...actions, ...decodeRecirculation(bytes.subarray(start))]
    const slotBytes = bytes.subarray(start, start + entry.slotSize)
    if (kind === slot.tunnelSrc6) {
      tunnelSrc = readAddress6(slotBytes, slotPayload)
      continue
    }
    if (kind === slot.flood && floods !== undefined) {
      const lists = itemsOfSlot(new DataView(slotBytes.buffer), slotBytes.byteOffset)
      for (const list of lists) actions.push(...floods.read(list))
      continue
    }
    const decoded =
      kind === slot.setTunnel6
        ? decodeTunnel6(slotBytes, tunnelSrc)
        : decodeSlot(kind, slotBytes, names)
    if (decoded === undefined) return undefined
    actions.push(...decoded)
  }
  return actions
}

function decodeSlot(
  kind: number,
  bytes: Uint8Array,
  names?: NameSets,
): readonly Action[] | undefined {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  const at = slotPayload
  const word = (index: number): number => view.getUint32(at + 4 * index, true)
  switch (kind) {
    case slot.outputs:
      return itemsOfSlot(view, 0).map((port) => ({ kind: 'output', port }))
    case slot.last:
    case slot.lastPeer:
      return [{ kind: 'output', port: word(0) }]
    case slot.setEth:
      return [decodeEthernet(bytes, at)]
    case slot.hop:
      return [decodeEthernet(bytes, hopAddresses), decodeTtl(view)]
    case slot.setTtl:
      return [decodeTtl(view)]
    case slot.advertise: {
      const isRouter = bytes[1] === advertisementFlags(true)
      return [
        {
          kind: 'advertise',
          target: readAddress6(bytes, at),
          mac: readU48(bytes, at + 16),
          isRouter,
        },
      ]
    }
    case slot.setTos:
      return [{ kind: 'setTos', tos: view.getUint8(at) }]
    case slot.setIpSrc:
      return [{ kind: 'setIpSrc', address: readU32(bytes, at) }]
    case slot.setIpDst:
      return [{ kind: 'setIpDst', address: readU32(bytes, at) }]
    case slot.setIpv6Src:
      return [{ kind: 'setIpv6Src', address: readAddress6(bytes, at) }]
    case slot.setIpv6Dst:
      return [{ kind: 'setIpv6Dst', address: readAddress6(bytes, at) }]
    case slot.setTpSrc:
      return [{ kind: 'setTpSrc', port: view.getUint16(at) }]
    case slot.setTpDst:
      return [{ kind: 'setTpDst', port: view.getUint16(at) }]
    case slot.setArp:
      return [decodeArp(bytes, view.getUint16(at))]
    case slot.pushVlan:
      return [{ kind: 'pushVlan', tci: word(0) }]
    case slot.popVlan:
      return [{ kind: 'popVlan' }]
    case slot.setTunnel:
      return [{ kind: 'setTunnel', id: word(0), dst: word(1), src: word(2) }]
    case slot.meter:
      return [{ kind: 'meter', id: word(0) }]
    case slot.userspace:
      return [{ kind: 'userspace', reason: word(0) }]
    case slot.track:
      return [decodeTrack(view, names)]
    case slot.checkReply:
      return [{ kind: 'checkReply', zone: word(0), mark: word(1), isRefused: bytes[1] === 1 }]
    default:
      return undefined
  }
}

function decodeTrack(view: DataView, sets: NameSets | undefined): Action {
  const word = (index: number): number => view.getUint32(slotPayload + 4 * index, true)
  const set = view.getUint32(setAt, true)
  return {
    kind: 'track',
    zone: word(0),
    mark: word(1),
    ...(word(2) !== 0 && { owner: word(2) }),
    ...(set !== 0 && { names: sets?.read(set) ?? [] }),
  }
}

function decodeTtl(view: DataView): Action {
  const ttl = view.getUint8(slotPayload)
  return view.getUint8(1) === 0
    ? { kind: 'setTtl', ttl }
    : { kind: 'decrementTtl', count: -ttl & 0xff }
}

function decodeEthernet(bytes: Uint8Array, at: number): Action {
  return { kind: 'setEth', dst: readU48(bytes, at), src: readU48(bytes, at + 6) }
}

function decodeTunnel6(bytes: Uint8Array, src: bigint | undefined): readonly Action[] | undefined {
  if (src === undefined) return undefined
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  const id = view.getUint32(slotPayload, true)
  return [{ kind: 'setTunnel', id, dst: readAddress6(bytes, slotPayload + 4), src }]
}

function decodeCheckLength(bytes: Uint8Array, lessEqual: readonly Action[]): Action {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  const greater: readonly Action[] = bytes[1] === 0 ? [] : [{ kind: 'userspace', reason: 1 }]
  const length = view.getUint32(slotPayload, true)
  return { kind: 'checkPacketLength', length, greater, lessEqual }
}

function decodeArp(bytes: Uint8Array, op: number): Action {
  const at = slotPayload
  return {
    kind: 'setArp',
    op,
    sha: readU48(bytes, at + 2),
    spa: readU32(bytes, at + 8),
    tha: readU48(bytes, at + 12),
    tpa: readU32(bytes, at + 18),
  }
}

function readAddress6(bytes: Uint8Array, at: number): bigint {
  const [a, b, c, d] = [0, 4, 8, 12].map((offset) => readU32(bytes, at + offset))
  return addressOf6([a ?? 0, b ?? 0, c ?? 0, d ?? 0])
}

function readU48(bytes: Uint8Array, at: number): number {
  return readU16(bytes, at) * 0x1_0000_0000 + readU32(bytes, at + 2)
}
