/** The agent's access to the sensor's maps. */

import { etherTypeIpv6, protoTcp } from '../../../packet/extract.ts'
import { type FlowKey, keyWords, word } from '../../../packet/flow-key.ts'
import {
  etherType,
  inPortWord,
  ipDstWord,
  ipProto,
  ipSrcWord,
  portsWord,
  tpDst,
} from '../../../packet/key-fields.ts'
import type { PointSelector, SeenTraffic, Sensor, SensorPoint } from '../../datapath.ts'
import type { Arena } from '../../linux/syscall.ts'
import type { BpfMap } from '../bpf.ts'
import { cpuSize, sightings } from '../cpu/layout.ts'
import {
  point,
  pointFlags,
  pointKey,
  pointKinds,
  requeueMs,
  seen,
  seenKey,
  sensorShapes,
  serviceFlags,
} from './layout.ts'
import { estimatePeers } from './peers.ts'

/** The open maps of a sensor. */
export type SensorMaps = Readonly<Record<keyof typeof sensorShapes, BpfMap>>

/** The conversion between vport numbers and interface indexes. An unknown one gives 0. */
export interface VportNumbers {
  readonly vportOf: (index: number) => number
  readonly indexOf: (vport: number) => number
  /** The vports whose interfaces lack the sensor. */
  readonly unsensed?: ReadonlySet<number>
}

const sameNumbers: VportNumbers = { vportOf: (index) => index, indexOf: (vport) => vport }

/** Configures and reads a sensor. An id has the bytes of a map's key. */
export class SensorReader implements Sensor {
  readonly requeueMs = requeueMs
  readonly capacity = { entries: sensorShapes.seen.count, changed: sensorShapes.changed.count }
  readonly unsensed: ReadonlySet<number> | undefined
  readonly #maps: SensorMaps
  readonly #numbers: VportNumbers
  readonly #cpus: Arena | undefined

  /** `cpus` is the memory of cpu/layout.ts. */
  constructor(maps: SensorMaps, numbers = sameNumbers, cpus?: Arena) {
    this.#cpus = cpus
    this.#maps = maps
    this.#numbers = numbers
    this.unsensed = numbers.unsensed
  }

  setPoint(selector: PointSelector, settings: SensorPoint): string {
    const { points } = this.#maps
    const words =
      selector.kind === 'address'
        ? [selector.scope, ...selector.address]
        : [selector.kind === 'vport' ? this.#numbers.indexOf(selector.number) : selector.number]
    points.keyWords.fill(0, 0, pointKey.size / 4).set([pointKinds[selector.kind], ...words])
    const flags = (
      ['entersOutbound', 'isRemote', 'isTunnel', 'mergesServers', 'countsMulticast'] as const
    )
      .filter((name) => settings[name] === true)
      .reduce((all, name) => all | pointFlags[name], 0)
    points.valueView.setUint32(point.place, settings.place, true)
    points.valueView.setUint32(point.flags, flags, true)
    points.update()
    return idOf(points.keyWords, 0, pointKey.size)
  }

  removePoint(id: string): void {
    select(this.#maps.points, id).remove()
  }

  points(): readonly string[] {
    return [...this.#maps.points.keys()].map((key) => idOf(key, 0, pointKey.size))
  }

  hasRequest(place: number, isOutbound: boolean, key: FlowKey): boolean {
    const { seen: map } = this.#maps
    const src = key.subarray(ipSrcWord, ipDstWord)
    const dst = key.subarray(ipDstWord, portsWord)
    const family = etherType(key) === etherTypeIpv6 ? serviceFlags.ipv6 : 0
    const service =
      (tpDst(key) << 16) | family | (isOutbound ? serviceFlags.isOutbound : 0) | ipProto(key)
    map.keyWords.set([place, service, ...(isOutbound ? [...src, ...dst] : [...dst, ...src])])
    const isActive = () =>
      ipProto(key) === protoTcp
        ? hasPackets(map)
        : map.valueView.getBigUint64(seen.activeUntil, true) > process.hrtime.bigint()
    return (map.lookup() && isActive()) || (selectMerged(map).lookup() && isActive())
  }

  unmerge(id: string): void {
    const map = selectMerged(select(this.#maps.seen, id))
    if (!map.lookup() || (idOf(map.keyWords, 0) !== id && hasPackets(map))) return
    // The entry stays, because its key may be queued, and because replies may follow.
    for (let at = 0; at < seen.size; at += 8)
      if (at !== seen.activeUntil) map.valueView.setBigUint64(at, 0n)
    map.update()
    this.#forgetSighted(idOf(map.keyWords, 0))
  }

  takeChanged(): string | undefined {
    const { changed } = this.#maps
    return changed.pop() ? idOf(changed.valueView, 0) : undefined
  }

  read(id: string): SeenTraffic | undefined {
    const map = select(this.#maps.seen, id)
    return map.lookup() ? this.#decode(id, map.valueView, 0) : undefined
  }

  remove(id: string): void {
    select(this.#maps.seen, id).remove()
    this.#forgetSighted(id)
  }

  *list(): Iterable<SeenTraffic> {
    for (const { keys, values, count } of this.#maps.seen.batches())
      for (let at = 0; at < count; at++)
        // An entry without packets holds only a direction or a token bucket.
        if (values.view.getBigUint64(at * seen.size + seen.packets, true) > 0)
          yield this.#decode(idOf(keys.view, at * seenKey.size), values.view, at * seen.size)
  }

  #decode(id: string, view: DataView, at: number): SeenTraffic {
    const key = Buffer.from(id, 'latin1')
    const service = key.readUInt32LE(seenKey.service)
    const sighted = this.#sighted(id)
    const nowNs = process.hrtime.bigint()
    const ageOf = (field: number) => Number(nowNs - view.getBigUint64(at + field, true)) / 1e6
    const sample = Uint32Array.from({ length: keyWords }, (_, index) =>
      view.getUint32(at + seen.sample + 4 * index, true),
    )
    sample[inPortWord] = this.#numbers.vportOf(word(sample, inPortWord))
    const numberAt = (field: number) => Number(view.getBigUint64(at + field, true))
    const isOverflow = (service & serviceFlags.isOverflow) !== 0
    const isMerged = (service & serviceFlags.isMerged) !== 0
    const ageMs = ageOf(seen.firstAt)
    const sketch = new Uint8Array(
      view.buffer,
      view.byteOffset + at + seen.peers,
      seen.sample - seen.peers,
    )
    return {
      id,
      kind: isOverflow ? 'overflow' : isMerged ? 'merged' : 'single',
      place: key.readUInt32LE(isOverflow ? seenKey.inside : seenKey.place),
      isOutbound: (service & serviceFlags.isOutbound) !== 0,
      sample,
      packets: numberAt(seen.firstAt) === 0 ? 0 : numberAt(seen.packets) + sighted.packets,
      connections: (view.getUint32(at + seen.connections, true) + sighted.connections) >>> 0,
      ...(ipProto(sample) === protoTcp &&
        numberAt(seen.activeUntil) === 0 && { isUnaccepted: true }),
      peers: isMerged ? estimatePeers(sketch) : 1,
      generation: numberAt(seen.firstAt),
      ageMs,
      idleMs: Math.min(ageMs, ageOf(seen.lastAt), Number(nowNs - sighted.lastAt) / 1e6),
    }
  }

  /** Returns the packets of a key that the CPUs have not yet moved to its entry. */
  #sighted(id: string): { packets: number; connections: number; lastAt: bigint } {
    const sighted = { packets: 0, connections: 0, lastAt: 0n }
    this.#visitSightings(id, (view, at) => {
      const lastAt = view.getBigUint64(at + sightings.lastAt, true)
      sighted.packets += view.getUint32(at + sightings.packets, true)
      sighted.connections += view.getUint32(at + sightings.connections, true)
      if (lastAt > sighted.lastAt) sighted.lastAt = lastAt
    })
    return sighted
  }

  /** A later entry with the same key must not inherit these packets. */
  #forgetSighted(id: string): void {
    this.#visitSightings(id, (view, at) => {
      for (const field of [sightings.packets, sightings.connections]) view.setUint32(at + field, 0)
    })
  }

  #visitSightings(id: string, visit: (view: DataView, at: number) => void): void {
    if (this.#cpus === undefined) return
    const { view, size } = this.#cpus
    const service = Buffer.from(id, 'latin1').readUInt32LE(seenKey.service)
    for (let end = cpuSize; end <= size; end += cpuSize)
      for (let at = end - cpuSize + sightings.at; at < end; at += sightings.size) {
        if (view.getUint32(at + sightings.key + seenKey.service, true) !== service) continue
        const hasPackets = view.getUint32(at + sightings.packets, true) !== 0
        if (hasPackets && idOf(view, at + sightings.key) === id) visit(view, at)
      }
  }
}

function select(map: BpfMap, id: string): BpfMap {
  const { buffer, byteOffset } = map.keyWords
  Buffer.from(buffer, byteOffset, id.length).write(id, 'latin1')
  return map
}

/** Turns the selected key of `seen` into that of its merged entry. */
function selectMerged(map: BpfMap): BpfMap {
  const key = map.keyWords.fill(0, seenKey.peer / 4, seenKey.size / 4)
  key[seenKey.service / 4] = word(key, seenKey.service / 4) | serviceFlags.isMerged
  return map
}

function hasPackets({ valueView }: BpfMap): boolean {
  return valueView.getBigUint64(seen.packets, true) > 0
}

function idOf(
  { buffer, byteOffset }: ArrayBufferView,
  at: number,
  size: number = seenKey.size,
): string {
  return Buffer.from(buffer, byteOffset + at, size).toString('latin1')
}
