/**
 * The mapping of 32-bit agent zones to 16-bit kernel zones. A zone gets a kernel zone on first use, and keeps
 * it while a flow refers to it or it has entries. A zone note, a hidden flow that no packet matches, records
 * each mapping for the next agent.
 */
import { ctStates } from '../../../packet/ct.ts'
import { DatapathError } from '../../datapath.ts'
import type { HiddenFlows, HiddenName } from './hidden-flows.ts'

/** The kernel zones that MidoNet uses. Zone 0 is the host's. Other software counts up from 1 or down from 65535. */
export const zoneRange = { first: 0x4000, count: 0xb000 } as const
/** The recirculation id of a zone note, without the kernel zone in its low bits. */
export const zoneNote = 0xfffe_0000

interface Zone {
  readonly zone: number
  readonly number: number
  /** The number of flows that refer to the zone. */
  holders: number
  /** Whether an entry may have been made since `beginCount`. */
  isTouched: boolean
}

/** Allocates kernel zones. */
export class Zones {
  readonly #hidden: HiddenFlows
  readonly #byZone = new Map<number, Zone>()
  readonly #byNumber = new Map<number, Zone>()

  constructor(hidden: HiddenFlows) {
    this.#hidden = hidden
  }

  get size(): number {
    return this.#byZone.size
  }

  /** Returns the kernel zones in use. */
  numbers(): readonly number[] {
    return [...this.#byNumber.keys()]
  }

  /** Adopts a zone note of a previous agent. Returns false if the flow is not a zone note. */
  adopt({ recirculation, value }: HiddenName): boolean {
    if (recirculation >>> 16 !== zoneNote >>> 16) return false
    this.#enter(value, recirculation & 0xffff)
    return true
  }

  /** Returns the kernel zone of an agent zone, if it has one. */
  find(zone: number): number | undefined {
    return this.#byZone.get(zone)?.number
  }

  /** Returns the agent zone of a kernel zone. */
  at(number: number): number | undefined {
    return this.#byNumber.get(number)?.zone
  }

  /** Returns the kernel zone for an entry that is about to be created. @throws DatapathError */
  use(zone: number): number {
    return this.#touch(zone).number
  }

  /** Returns the kernel zone for a flow. It is reserved until `release` is called. @throws DatapathError */
  hold(zone: number): { readonly number: number; readonly release: () => void } {
    const held = this.#touch(zone)
    held.holders++
    const release = (): void => {
      held.holders--
      held.isTouched = true
    }
    return { number: held.number, release }
  }

  /** Marks the start of a census. */
  beginCount(): void {
    for (const zone of this.#byZone.values()) zone.isTouched = false
  }

  /** Frees the unused kernel zones. `seen` are those that have entries. @throws DatapathError */
  endCount(seen: ReadonlySet<number>): void {
    for (const { zone, number, holders, isTouched } of this.#byZone.values()) {
      if (holders > 0 || isTouched || seen.has(number)) continue
      this.#hidden.remove(nameOf(zone, number))
      this.#byZone.delete(zone)
      this.#byNumber.delete(number)
    }
  }

  #touch(zone: number): Zone {
    const mapped = this.#byZone.get(zone) ?? this.#add(zone)
    mapped.isTouched = true
    return mapped
  }

  #add(zone: number): Zone {
    const { first, count } = zoneRange
    if (this.size >= count)
      throw new DatapathError('ENOSPC', `${count} zones have connections: remove some ports`)
    let offset = zone % count
    while (this.#byNumber.has(first + offset)) offset = (offset + 1) % count
    // Reuse the mask of the flows that drop non-replies, so that the kernel has one mask less to try.
    this.#hidden.add(nameOf(zone, first + offset), { states: [ctStates.reply, 0] })
    return this.#enter(zone, first + offset)
  }

  #enter(zone: number, number: number): Zone {
    const mapped = { zone, number, holders: 0, isTouched: true }
    this.#byZone.set(zone, mapped)
    this.#byNumber.set(number, mapped)
    return mapped
  }
}

function nameOf(zone: number, number: number): HiddenName {
  return { recirculation: zoneNote + number, index: 0, value: zone }
}
