/** The agent's access to the state of the kernel's check of server names. */
import { handshakeLimits } from '../../../packet/client-hello.ts'
import { keyOf } from '../../../packet/connection.ts'
import { connectionFlags } from '../../../packet/connection-life.ts'
import { etherTypeIpv6, protoTcp } from '../../../packet/extract.ts'
import { createKey, type FlowKey, word, writeField } from '../../../packet/flow-key.ts'
import {
  etherType,
  ipDstWord,
  ipSrcWord,
  portsWord,
  tpPorts,
  writeTpDst,
} from '../../../packet/key-fields.ts'
import { DatapathError } from '../../datapath.ts'
import type {
  AllowedName,
  CheckedConnection,
  Opening,
  SentName,
  ServerNames,
} from '../../server-names.ts'
import type { Batch } from '../bpf.ts'
import { expiryOf, nanosecondsPerMillisecond } from '../conntrack/sweep.ts'
import { connection } from '../layout.ts'
import type { Maps } from '../maps.ts'
import {
  checked,
  hello,
  helloKey,
  nameUse,
  phases,
  sentKey,
  sentValue,
  zoneLimits,
} from './layout.ts'
import type { Locks } from './locks.ts'
import type { NameSets } from './name-sets.ts'
import { digestOf } from './spelling.ts'

const partWord = helloKey.part / 4
const nothing = new Uint8Array(0)

/** Implements `ServerNames` on the maps. */
export class ServerNameMaps implements ServerNames {
  readonly #maps: Maps['byName']
  readonly #table: Maps['table']
  readonly #sets: NameSets
  readonly #locks: Locks
  readonly #now: () => number
  /** A previous agent may have emptied `nameUse` without finishing its pass. */
  #isFirstPass = true

  /** `now` is the monotonic clock in milliseconds. */
  constructor({ byName, table }: Maps, sets: NameSets, locks: Locks, now: () => number) {
    this.#maps = byName
    this.#table = table
    this.#sets = sets
    this.#locks = locks
    this.#now = now
  }

  read(zone: number, flowKey: FlowKey, names: readonly string[]): CheckedConnection {
    const { key, isLow } = locate(zone, flowKey)
    const view = this.#find(key)
    if (view === undefined) return { phase: 'unchecked' }
    const field = (at: number) => view.getUint32(at, true)
    const flags = view.getUint16(connection.flags, true)
    if (((flags & connectionFlags.lowBegan) !== 0) !== isLow) return { phase: 'accepted' }
    if (field(checked.phase) === verifiedPhaseOf(view)) {
      const digest = field(checked.digest)
      const hasSent = (name: string) => digestOf(this.#table, name) === digest
      return { phase: 'verified', entry: this.#sets.nameOf(field(checked.name), names), hasSent }
    }
    if (field(checked.phase) !== phases.opening) return { phase: 'unchecked' }
    const server = { start: field(checked.serverStart), sent: field(checked.served) }
    const opening = {
      phase: 'opening',
      isReset: (flags & connectionFlags.reset) !== 0,
      initial: (field(checked.start) - 1) >>> 0,
      server: field(checked.answered) === field(checked.start) ? server : undefined,
    } as const
    const held = this.#readHello(key)
    return held === undefined ? { phase: 'unchecked' } : { ...opening, ...held }
  }

  hold(...[zone, flowKey, before, { stream, name }]: Parameters<ServerNames['hold']>) {
    const { key } = locate(zone, flowKey)
    const result = this.#locks.during(key, () => {
      const current = this.read(zone, flowKey, [])
      if (current.phase !== 'opening' || !isSame(current, before)) return 'changed'
      try {
        if (!this.#reserve(zone, partsOf(stream) - partsOf(before.stream))) return 'full'
        this.#writeHello(key, stream, name, before.segments + 1)
      } catch (error) {
        if (error instanceof DatapathError && ['ENOSPC', 'ENOMEM'].includes(error.code))
          return 'full'
        throw error
      }
      return 'held'
    })
    return result ?? 'changed'
  }

  verify(zone: number, flowKey: FlowKey, { sent, entry }: AllowedName): void {
    this.#change(locate(zone, flowKey).key, (view) => {
      if (view.getUint32(checked.phase, true) !== phases.unchecked) return false
      view.setUint32(checked.phase, verifiedPhaseOf(view), true)
      view.setUint32(checked.digest, digestOf(this.#table, sent), true)
      view.setUint32(checked.name, this.#sets.idOf(entry), true)
      return true
    })
  }

  setEntry(zone: number, flowKey: FlowKey, entry: string): void {
    this.#change(locate(zone, flowKey).key, (view) => {
      view.setUint32(checked.name, this.#sets.idOf(entry), true)
      return view.getUint32(checked.phase, true) === verifiedPhaseOf(view)
    })
  }

  take(): ReturnType<ServerNames['take']> {
    const lost: number[] = []
    let isUsed = this.#isFirstPass
    this.#isFirstPass = false
    for (const { keys, values, count } of this.#maps.nameUse.batches(true))
      for (let index = 0; index < count; index++) {
        isUsed = true
        if (values.view.getUint32(index * nameUse.size + nameUse.hasLost, true) !== 0)
          lost.push(word(keys.words, index))
      }
    if (!isUsed) return { sent: [], lost }
    const sent: SentName[] = []
    for (const batch of this.#maps.sent.batches(true))
      for (let index = 0; index < batch.count; index++)
        sent.push(readSent(batch, index, this.#now()))
    this.#sweep()
    return { sent, lost }
  }

  /** Returns the value of a live connection. It is valid until the next lookup. */
  #find(key: Uint32Array): DataView | undefined {
    const { connections } = this.#maps
    connections.keyWords.set(key)
    const isLive = connections.lookup() && expiryOf(connections.valueView, 0) >= this.#now()
    return isLive ? connections.valueView : undefined
  }

  /** Stores the value of a connection if `edit` returns true. Without the lock, a later packet repeats the request. */
  #change(key: Uint32Array, edit: (value: DataView) => boolean): void {
    this.#locks.during(key, () => {
      const view = this.#find(key)
      if (view !== undefined && edit(view)) this.#maps.connections.update()
    })
  }

  #selectPart(key: Uint32Array, part: number): void {
    this.#maps.hellos.keyWords.set(key)
    this.#maps.hellos.keyWords[partWord] = part
  }

  /** Returns undefined if a part is missing, so that nothing can be compared with it. */
  #readHello(key: Uint32Array): Pick<Opening, 'stream' | 'segments' | 'isComplete'> | undefined {
    const { hellos } = this.#maps
    const { valueView: view, valueBytes } = hellos
    this.#selectPart(key, 0)
    if (!hellos.lookup()) return { stream: nothing, segments: 0, isComplete: false }
    const stream = new Uint8Array(view.getUint32(hello.length, true))
    const segments = view.getUint32(hello.segments, true)
    const isComplete = view.getUint32(hello.name, true) !== 0
    for (let part = 0; part < partsOf(stream); part++) {
      const at = part * hello.capacity
      this.#selectPart(key, part)
      if (part > 0 && !hellos.lookup()) return undefined
      const size = Math.min(hello.capacity, stream.length - at)
      stream.set(valueBytes.subarray(hello.bytes, hello.bytes + size), at)
    }
    return { stream, segments, isComplete }
  }

  /** The first part comes last, because its length refers to the others. */
  #writeHello(
    key: Uint32Array,
    stream: Uint8Array,
    name: AllowedName | undefined,
    segments: number,
  ): void {
    const { hellos } = this.#maps
    const { valueView: view, valueBytes } = hellos
    view.setUint32(hello.length, stream.length, true)
    view.setUint32(hello.name, name === undefined ? 0 : this.#sets.idOf(name.entry), true)
    view.setUint32(hello.digest, digestOf(this.#table, name?.sent ?? ''), true)
    view.setUint32(hello.segments, segments, true)
    view.setBigUint64(
      hello.heldAt,
      BigInt(Math.round(this.#now() * nanosecondsPerMillisecond)),
      true,
    )
    for (let part = partsOf(stream) - 1; part >= 0; part--) {
      const at = part * hello.capacity
      this.#selectPart(key, part)
      valueBytes.set(stream.subarray(at, at + hello.capacity), hello.bytes)
      hellos.update()
    }
  }

  /** Adds to a zone's count of hellos, unless that would exceed `limit`. The next sweep corrects a race. */
  #reserve(zone: number, count: number, limit: number = zoneLimits.hellos): boolean {
    const map = this.#maps.nameUse
    map.keyWords[0] = zone
    if (!map.lookup()) map.valueBytes.fill(0, 0, nameUse.size)
    const total = map.valueView.getInt32(nameUse.hellos, true) + count
    if (count > 0 && total > limit) return false
    map.valueView.setInt32(nameUse.hellos, total, true)
    return map.update()
  }

  /** Removes the hellos of the connections that have ended, and counts the others. */
  #sweep(): void {
    const keys: Uint32Array[] = []
    const words = helloKey.size / 4
    for (const batch of this.#maps.hellos.batches())
      for (let index = 0; index < batch.count; index++)
        keys.push(batch.keys.words.slice(index * words, (index + 1) * words))
    const counts = new Map<number, number>()
    for (const key of keys) {
      const isRemoved = this.#isAbandoned(key) && this.#locks.during(key, () => this.#remove(key))
      if (isRemoved !== true) counts.set(word(key, 0), (counts.get(word(key, 0)) ?? 0) + 1)
    }
    for (const [zone, count] of counts) this.#reserve(zone, count, Number.POSITIVE_INFINITY)
  }

  #remove(key: Uint32Array): boolean {
    if (!this.#isAbandoned(key)) return false
    this.#selectPart(key, word(key, partWord))
    this.#maps.hellos.remove()
    return true
  }

  #isAbandoned(key: Uint32Array): boolean {
    const { hellos } = this.#maps
    this.#selectPart(key, 0)
    if (!hellos.lookup()) return true
    const heldMs = msOf(hellos.valueView, hello.heldAt)
    if (this.#now() - heldMs < handshakeLimits.lingerMs) return false
    return this.#find(key)?.getUint32(checked.phase, true) !== phases.opening
  }
}

/** Returns the key of `connections` for a packet, and whether its sender comes first in it. */
function locate(zone: number, flowKey: FlowKey): { key: Uint32Array; isLow: boolean } {
  const src = flowKey.subarray(ipSrcWord, ipDstWord)
  const dst = flowKey.subarray(ipDstWord, portsWord)
  const isIpv6 = etherType(flowKey) === etherTypeIpv6
  const { key, isLow } = keyOf(protoTcp, isIpv6, { src, dst, ports: tpPorts(flowKey) }, undefined)
  return { key: Uint32Array.of(zone, ...key), isLow }
}

function verifiedPhaseOf(value: DataView): number {
  return (value.getUint32(checked.serverStart, true) | phases.verified) >>> 0
}

function isSame(opening: Opening, other: Opening): boolean {
  const hasSameStart =
    opening.initial === other.initial && opening.server?.start === other.server?.start
  return hasSameStart && Buffer.compare(opening.stream, other.stream) === 0
}

function partsOf(stream: Uint8Array): number {
  return Math.ceil(stream.length / hello.capacity)
}

function msOf(view: DataView, at: number): number {
  return Number(view.getBigUint64(at, true)) / nanosecondsPerMillisecond
}

function readSent({ keys, values }: Batch, index: number, nowMs: number): SentName {
  const keyAt = index * sentKey.size
  const at = index * sentValue.size
  const key = createKey()
  const addresses = (keyAt + sentKey.addresses) / 4
  key.set(keys.words.subarray(addresses, addresses + portsWord - ipSrcWord), ipSrcWord)
  writeField(key, 'ethType', keys.view.getUint16(keyAt + sentKey.etherType, true))
  writeField(key, 'ipProto', protoTcp)
  writeTpDst(key, keys.view.getUint16(keyAt + sentKey.port, true))
  const text = keys.bytes.subarray(keyAt + sentKey.text, keyAt + sentKey.size)
  return {
    zone: keys.view.getUint32(keyAt + sentKey.zone, true),
    key,
    name: Buffer.from(text.subarray(0, text.indexOf(0)))
      .reverse()
      .toString(),
    connections: values.view.getUint32(at + sentValue.connections, true),
    ageMs: nowMs - msOf(values.view, at + sentValue.firstAt),
    idleMs: nowMs - msOf(values.view, at + sentValue.lastAt),
  }
}
