/**
 * Flow statistics. The module has no shared memory for them, so they are requested, many flows in one system
 * call. A caller that reads flow by flow gets single requests at first. Beyond a threshold it is served from
 * a full dump, taken at most once a second.
 */
import type { FlowId, FlowStats } from '../datapath.ts'
import type { Sender } from './channel.ts'
import { type FlowRecords, readUfid } from './flow-record.ts'
import { readU64 } from './module.ts'
import type { Output } from './output.ts'
import { flowAttr, flowCommand, messageHeader, ufidOnly } from './protocol.ts'

/** The thresholds for reading statistics. */
export const limits = {
  /** The number of single requests allowed per second. */
  singles: 32,
  /** The maximum age of statistics from a full dump. */
  ageMs: 1000,
  /** Requests per call. The responses, about a kilobyte each, must fit the socket buffer. */
  together: 512,
} as const

const request = 1
const dump = 0x301
const typeError = 2
const typeDone = 3
const sequence = 0x7fff_0001

/** The dependencies of `StatsReader`. */
export interface StatsDependencies {
  readonly records: FlowRecords
  readonly sender: Sender
  /** The request buffer. It must be empty when statistics are read. */
  readonly out: Output
  readonly family: number
  readonly datapath: number
}

/** Reads the statistics of flows. */
export class StatsReader {
  readonly #dependencies: StatsDependencies
  #reading = 0
  /** The number of the last full dump. */
  #readingOfAll = Number.POSITIVE_INFINITY
  #readAtMs = Number.NEGATIVE_INFINITY
  #singles: number = limits.singles
  #refilledAtMs = 0

  constructor(dependencies: StatsDependencies) {
    this.#dependencies = dependencies
  }

  /** Returns a flow's statistics. If the kernel no longer has the flow, drops its record and returns undefined. */
  read(id: FlowId): FlowStats | undefined {
    const { records } = this.#dependencies
    const nowMs = monotonicMs()
    if (nowMs - this.#refilledAtMs >= limits.ageMs) {
      this.#singles = limits.singles
      this.#refilledAtMs = nowMs
    }
    if (this.#singles > 0) {
      this.#singles--
      return this.#readOne(id) ? records.stats(id, nowMs) : undefined
    }
    if (nowMs - this.#readAtMs >= limits.ageMs) this.#readAll(nowMs)
    // The flow is newer than the last dump, or another program has removed it.
    if (!records.wasRead(id, this.#readingOfAll) && !this.#readOne(id)) return undefined
    return records.stats(id, nowMs)
  }

  /** Returns the statistics of many flows, in order. */
  readMany(ids: readonly FlowId[]): (FlowStats | undefined)[] {
    const { records, sender, out } = this.#dependencies
    const reading = ++this.#reading
    sender.drain(() => {})
    for (let from = 0; from < ids.length; from += limits.together) {
      const to = Math.min(ids.length, from + limits.together)
      for (let index = from; index < to; index++) {
        const id = ids[index]
        if (id === undefined || !records.has(id)) continue
        this.#ask(id)
        out.end()
      }
      if (out.size === 0) continue
      sender.send(out.arena.address, out.size)
      out.clear()
      sender.collect(this.#heed)
    }
    const nowMs = monotonicMs()
    return ids.map((id) => {
      if (!records.has(id)) return undefined
      // The response may have been dropped from a full socket. A single request is reliable.
      const isThere = records.wasRead(id, reading) || this.#readOne(id)
      return isThere ? records.stats(id, nowMs) : undefined
    })
  }

  readonly #heed = (start: number, end: number): void => {
    const { bytes } = this.#dependencies.sender.responses
    if ((bytes[start + 4] ?? 0) !== typeError || bytes[start + 5] !== 0)
      this.#note(bytes, start + messageHeader, end)
  }

  #ask(id: FlowId): void {
    const { records, out, family, datapath } = this.#dependencies
    out.begin(family, request, sequence, flowCommand.get, datapath)
    records.writeUfid(id, out)
    out.attribute32(flowAttr.ufidFlags, ufidOnly)
  }

  /** Reads one flow. Returns false if another program has removed it. */
  #readOne(id: FlowId): boolean {
    this.#ask(id)
    const isThere = this.#exchange() === 'ok'
    if (!isThere) this.#dependencies.records.markRejected(id)
    return isThere
  }

  #readAll(nowMs: number): void {
    const { out, family, datapath } = this.#dependencies
    this.#readingOfAll = ++this.#reading
    this.#readAtMs = nowMs
    out.begin(family, dump, sequence, flowCommand.get, datapath)
    out.attribute32(flowAttr.ufidFlags, ufidOnly)
    this.#exchange()
  }

  /** Sends the pending request and processes the entire response. */
  #exchange(): 'ok' | 'error' {
    const { out, sender } = this.#dependencies
    out.end()
    sender.drain(() => {})
    sender.send(out.arena.address, out.size)
    out.clear()
    for (;;) {
      const bytes = sender.receive()
      const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
      for (let at = 0; at + 16 <= bytes.length; ) {
        const size = view.getUint32(at, true)
        const type = view.getUint16(at + 4, true)
        if (type === typeDone) return 'ok'
        if (type === typeError) return 'error'
        this.#note(bytes, at + messageHeader, at + size)
        if ((view.getUint16(at + 6, true) & 2) === 0) return 'ok'
        at += (size + 3) & ~3
      }
    }
  }

  #note(bytes: Uint8Array, start: number, end: number): void {
    const { records } = this.#dependencies
    let packets = 0
    let count = 0
    let usedMs = 0
    let id: FlowId | undefined
    for (let at = start; at + 4 <= end; ) {
      const size = (bytes[at] ?? 0) | ((bytes[at + 1] ?? 0) << 8)
      if (size < 4) break
      const type = ((bytes[at + 2] ?? 0) | ((bytes[at + 3] ?? 0) << 8)) & 0x3fff
      if (type === flowAttr.ufid) {
        const ufid = readUfid(bytes, at + 4, size - 4)
        id = ufid === undefined ? undefined : records.named(ufid)
      } else if (type === flowAttr.stats) {
        packets = readU64(bytes, at + 4)
        count = readU64(bytes, at + 12)
      } else if (type === flowAttr.used) usedMs = readU64(bytes, at + 4)
      at += (size + 3) & ~3
    }
    if (id !== undefined) records.storeStats(id, this.#reading, packets, count, usedMs)
  }
}

/** Returns the clock in which the kernel reports a flow's last use. */
export function monotonicMs(): number {
  return Number(process.hrtime.bigint()) / 1e6
}
