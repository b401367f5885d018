/**
 * The module's meters. The kernel can neither list meters nor report their rates. The meters of a previous
 * agent are found by probing the possible ids: the numbers of current and deleted vports, and the ids in
 * flows.
 */
import { DatapathError, type MeterRate, type MeterState } from '../datapath.ts'
import { type Attribute, decodeAttributes, findAttribute } from '../linux/netlink.ts'
import { attributesOf, type Module, readU64 } from './module.ts'
import { bandAttr, meterAttr, meterBandDrop, meterCommand } from './protocol.ts'

/** The extent of the search for existing meters. */
export const limits = {
  /** Ids probed above the highest vport number, for vports that were deleted while no agent ran. */
  probedBeyond: 256,
} as const

/** Creates, reads and removes meters. */
export class MeterTable {
  readonly #module: Module
  /** The maximum number of meters, or 0 if the module has none. */
  readonly #max: number
  /** The rates of the existing meters. The rate of an adopted meter is undefined. */
  readonly #rates = new Map<number, MeterRate | undefined>()

  /** @throws DatapathError */
  constructor(module: Module, max: number, highestVport: number) {
    this.#module = module
    this.#max = max
    const end = Math.min(max, highestVport + limits.probedBeyond)
    for (let id = 0; id < end; id++) this.adopt(id)
  }

  /** Adopts the meter with this id if it exists. @throws DatapathError */
  adopt(id: number): void {
    if (!this.#rates.has(id) && this.read(id) !== undefined) this.#rates.set(id, undefined)
  }

  /** Creates or changes a meter. @throws DatapathError `EOPNOTSUPP` if the kernel does not support this id */
  set(id: number, { kbps, burstKb }: MeterRate): void {
    if (id >= this.#max)
      throw new DatapathError(
        'EOPNOTSUPP',
        `meter ${id}: this kernel's module has ${this.#max === 0 ? 'no' : `only ${this.#max}`} meters`,
      )
    const payload = this.#module.payload(meterCommand.set).attributeU32(meterAttr.id, id)
    payload.attribute(meterAttr.kbps, new Uint8Array())
    payload.nest(meterAttr.bands, (bands) =>
      bands.nest(0, (band) =>
        band
          .attributeU32(bandAttr.type, meterBandDrop)
          .attributeU32(bandAttr.rate, kbps)
          .attributeU32(bandAttr.burst, burstKb),
      ),
    )
    this.#module.change(`set meter ${id}`, this.#module.families.meter, payload)
    this.#rates.set(id, { kbps, burstKb })
  }

  /** Removes a meter. An unknown id is not an error. @throws DatapathError */
  remove(id: number): void {
    if (this.#max === 0) return
    const payload = this.#module.payload(meterCommand.remove).attributeU32(meterAttr.id, id)
    this.#module.change(`remove meter ${id}`, this.#module.families.meter, payload, ['ENOENT'])
    this.#rates.delete(id)
  }

  /** Returns all ids, including those of a previous agent. */
  ids(): readonly number[] {
    return [...this.#rates.keys()]
  }

  /** Returns a meter's state, or undefined for an unknown id. @throws DatapathError */
  read(id: number): MeterState | undefined {
    if (id >= this.#max) return undefined
    const payload = this.#module.payload(meterCommand.get).attributeU32(meterAttr.id, id)
    const family = this.#module.families.meter
    const [reply] = this.#module.query(`read meter ${id}`, family, payload, ['ENOENT'])
    return reply === undefined ? undefined : readMeter(attributesOf(reply), this.#rates.get(id))
  }
}

function readMeter(
  attributes: readonly Attribute[],
  rate: MeterRate | undefined,
): MeterState | undefined {
  const bands = findAttribute(attributes, meterAttr.bands)
  const [band] = bands === undefined ? [] : decodeAttributes(bands)
  if (band === undefined) return undefined
  const inBand = decodeAttributes(band.payload)
  const stats = findAttribute(attributes, meterAttr.stats)
  const dropped = findAttribute(inBand, bandAttr.stats)
  return {
    rate,
    seen: stats === undefined ? 0 : readU64(stats, 0),
    dropped: dropped === undefined ? 0 : readU64(dropped, 0),
  }
}
