/** The agent's access to the sensor's maps. */

import { keyWords } from '../../../packet/flow-key.ts'
import { inPortWord } from '../../../packet/key-fields.ts'
import type { SeenTraffic, Sensor } from '../../datapath.ts'
import type { Arena } from '../../linux/syscall.ts'
import type { BpfMap } from '../bpf.ts'
import { cpuSize, sightings, slotOf } from '../cpu/layout.ts'
import { hashedWords, requeueTime, seen, seenKey, sensorShapes, serviceFlags } from './layout.ts'

/** The open maps of a sensor. */
export interface SensorMaps {
  readonly seen: BpfMap
  readonly changed: BpfMap
}

/** Reads a sensor. */
export class SensorReader implements Sensor {
  readonly requeueMs = requeueTime.ms
  readonly capacity = { entries: sensorShapes.seen.count, changed: sensorShapes.changed.count }
  readonly #maps: SensorMaps
  readonly #vportOf: (index: number) => number
  readonly #cpus: Arena | undefined

  /** `vportOf` returns the vport number of an interface index, or 0. `cpus` is the memory of cpu/layout.ts. */
  constructor(maps: SensorMaps, vportOf = (index: number) => index, cpus?: Arena) {
    this.#cpus = cpus
    this.#maps = maps
    this.#vportOf = vportOf
  }

  takeChanged(): string | undefined {
    const { changed } = this.#maps
    return changed.pop() ? idOf(changed.valueView, 0) : undefined
  }

  read(id: string): SeenTraffic | undefined {
    const map = this.#select(id)
    return map.lookup() ? this.#decode(id, map.valueView, 0) : undefined
  }

  remove(id: string): void {
    this.#select(id).remove()
  }

  #select(id: string): BpfMap {
    const { seen: map } = this.#maps
    const { buffer, byteOffset } = map.keyWords
    Buffer.from(buffer, byteOffset, seenKey.size).write(id, 'latin1')
    return map
  }

  *list(): Iterable<SeenTraffic> {
    for (const { keys, values, count } of this.#maps.seen.batches())
      for (let at = 0; at < count; at++) {
        const entry = this.#decode(idOf(keys.view, at * seenKey.size), values.view, at * seen.size)
        // A vport within its quota has an empty overflow entry.
        if (entry.packets > 0) yield entry
      }
  }

  #decode(id: string, view: DataView, at: number): SeenTraffic {
    const sighted = this.#sighted(id)
    const nowNs = process.hrtime.bigint()
    const ageOf = (field: number) => Number(nowNs - view.getBigUint64(at + field, true)) / 1e6
    const first = Uint32Array.from({ length: keyWords }, (_, word) =>
      view.getUint32(at + seen.sample + 4 * word, true),
    )
    first[inPortWord] = this.#vportOf(first[inPortWord] ?? 0)
    const numberAt = (field: number) => Number(view.getBigUint64(at + field, true))
    const isOverflow = ((id.charCodeAt(seenKey.service + 1) << 8) & serviceFlags.isOverflow) !== 0
    const ageMs = ageOf(seen.firstAt)
    return {
      id,
      first,
      packets: numberAt(seen.packets) + sighted.packets,
      connections: isOverflow ? 0 : view.getUint32(at + seen.connections, true),
      generation: numberAt(seen.firstAt),
      isOverflow,
      ageMs,
      idleMs: Math.min(ageMs, ageOf(seen.lastAt), Number(nowNs - sighted.lastAt) / 1e6),
    }
  }

  /** Returns the packets of a key that the CPUs have not yet moved to its entry. */
  #sighted(id: string): { readonly packets: number; readonly lastAt: bigint } {
    const sighted = { packets: 0, lastAt: 0n }
    if (this.#cpus === undefined) return sighted
    const { view, size } = this.#cpus
    const key = Buffer.from(id, 'latin1')
    const words = hashedWords.map((at) => key.readUInt32LE(at))
    for (let at = slotOf(sightings, words); at + sightings.size <= size; at += cpuSize) {
      const packets = view.getUint32(at + sightings.packets, true)
      if (packets === 0 || idOf(view, at + sightings.key) !== id) continue
      const lastAt = view.getBigUint64(at + sightings.lastAt, true)
      sighted.packets += packets
      if (lastAt > sighted.lastAt) sighted.lastAt = lastAt
    }
    return sighted
  }
}

function idOf({ buffer, byteOffset }: DataView, at: number): string {
  return Buffer.from(buffer, byteOffset + at, seenKey.size).toString('latin1')
}
