/**
 * The agent's zones have 32 bits, the kernel's 16. Each gets a number when it is first used, and
 * keeps it while a flow names it or the table has an entry of it. A hidden flow that no packet
 * matches tells the next agent which is whose.
 */
import { ctStates } from '../../../packet/ct.ts'
import { DatapathError } from '../../datapath.ts'
import type { HiddenFlows, HiddenName } from './hidden-flows.ts'

/** The kernel's zones that are used: 0 is the host's, and others count up from 1 or down from 65535. */
export const zoneRange = { first: 0x4000, count: 0xb000 } as const
/** With a zone's number in its low bits, what the flow that tells of it matches. */
export const zoneNote = 0xfffe_0000

interface Zone {
  readonly zone: number
  readonly number: number
  /** Flows that name it. */
  holders: number
  /** Whether an entry may have been made since `beginCount`. */
  isTouched: boolean
}

/** Which number of the kernel each zone has. */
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

  /** The kernel's numbers that are taken. */
  numbers(): readonly number[] {
    return [...this.#byNumber.keys()]
  }

  /** Takes over what an agent before has noted; false when the flow is no such note. */
  adopt({ recirculation, value }: HiddenName): boolean {
    if (recirculation >>> 16 !== zoneNote >>> 16) return false
    this.#enter(value, recirculation & 0xffff)
    return true
  }

  /** The kernel's number of a zone, if it has one. */
  find(zone: number): number | undefined {
    return this.#byZone.get(zone)?.number
  }

  /** The zone that has a number of the kernel. */
  at(number: number): number | undefined {
    return this.#byNumber.get(number)?.zone
  }

  /** The number of a zone in which an entry is about to be made. @throws DatapathError */
  use(zone: number): number {
    return this.#touch(zone).number
  }

  /** The same for a flow; it stays until `release` is called. @throws DatapathError */
  hold(zone: number): { readonly number: number; readonly release: () => void } {
    const held = this.#touch(zone)
    held.holders++
    const release = (): void => {
      held.holders--
      held.isTouched = true
    }
    return { number: held.number, release }
  }

  /** The whole table is about to be read. */
  beginCount(): void {
    for (const one of this.#byZone.values()) one.isTouched = false
  }

  /** Gives back the numbers that nothing needs; `seen` have entries. @throws DatapathError */
  endCount(seen: ReadonlySet<number>): void {
    for (const { zone, number, holders, isTouched } of this.#byZone.values()) {
      if (holders > 0 || isTouched || seen.has(number)) continue
      this.#hidden.remove(nameOf(zone, number))
      this.#byZone.delete(zone)
      this.#byNumber.delete(number)
    }
  }

  #touch(zone: number): Zone {
    const one = this.#byZone.get(zone) ?? this.#add(zone)
    one.isTouched = true
    return one
  }

  #add(zone: number): Zone {
    const { first, count } = zoneRange
    if (this.size >= count)
      throw new DatapathError('ENOSPC', `${count} zones have connections: remove some ports`)
    let offset = zone % count
    while (this.#byNumber.has(first + offset)) offset = (offset + 1) % count
    // The mask of the flows that drop what is no answer: the kernel tries one less.
    this.#hidden.add(nameOf(zone, first + offset), { states: [ctStates.reply, 0] })
    return this.#enter(zone, first + offset)
  }

  #enter(zone: number, number: number): Zone {
    const one = { zone, number, holders: 0, isTouched: true }
    this.#byZone.set(zone, one)
    this.#byNumber.set(number, one)
    return one
  }
}

function nameOf(zone: number, number: number): HiddenName {
  return { recirculation: zoneNote + number, index: 0, value: zone }
}
