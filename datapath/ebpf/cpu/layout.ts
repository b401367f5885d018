/**
 * The memory that each CPU has for itself, so that a packet of a known flow needs no hash table and writes to no cache
 * line of another CPU. The map `cpus` is an array by CPU number, which the agent maps into memory.
 *
 *   hints      hash of some fields -> the mask that matched last
 *   results    hash of a flow key -> that key, and its flow
 *   counters   entry index -> packets that the flow's entry does not count yet
 *   sightings  hash of addresses and ports -> its entry of the sensor, and packets that it does not count yet
 *
 * A CPU moves the packets of a counter or a sighting to their entry when it needs the slot. The agent adds up both.
 */
import { readFileSync } from 'node:fs'
import { keyWords } from '../../../packet/flow-key.ts'
import type { MapShape } from '../bpf.ts'

/** A table with `2 ** bits` slots of `size` bytes, from the offset `at` on. */
export interface Slots {
  readonly at: number
  readonly bits: number
  readonly size: number
}

const endOf = ({ at, bits, size }: Slots): number => at + (size << bits)

/** The kernel's tick count at the last packet, and the time of the first packet in that tick. */
export const clock = { jiffies: 0, now: 8 } as const

/** The entries that `table.charged` does not count yet, and the CPU's next position in each ring. */
export const tracking = { charged: 16, closed: 24, provisional: 28, brief: 32 } as const

/** Each hint is the id of a mask. */
export const hints = { at: 64, bits: 10, size: 1 } as const

/** `generation` is that of `table` before the lookup. */
export const results = {
  ...{ at: endOf(hints), bits: 7, size: 96 },
  ...{ key: 0, entry: 4 * keyWords, generation: 4 * keyWords + 4 },
} as const

/** The statistics are at the same offsets as in an entry. */
export const counters = { at: endOf(results), bits: 7, size: 32, entry: 24 } as const

/** A packet from the time `until` on must visit the sensor's entry again. */
export const sightings = {
  at: endOf(counters),
  bits: 6,
  size: 128,
  /** The fields of the packet that sensor/sighting.ts compares. */
  words: 0,
  service: 40,
  ports: 44,
  packets: 48,
  /** The slot's index plus 1, until the sensor has noted the delivery of a datagram. Otherwise 0. */
  undelivered: 52,
  until: 56,
  lastAt: 64,
  /** The key of the entry that `packets` and `connections` belong to. A reply that takes the slot leaves them. */
  key: 72,
  connections: 112,
  isUncounted: 116,
} as const

/** The size of one CPU's memory. */
export const cpuSize = endOf(sightings)

/** The factor of each word in the hash that selects a slot. They are odd, and their bits are evenly mixed. */
const factors = [
  0x9e37_79b1, 0x85eb_ca6b, 0xc2b2_ae35, 0x27d4_eb2f, 0x1656_67b1, 0xcc9e_2d51, 0x1b87_3593,
  0x7feb_352d,
] as const

/** Returns the factor for the word at a position among those that a hash covers. */
export function factorAt(position: number): number {
  return (factors[position % factors.length] ?? 1) | 0
}

/** Returns the shape of the map. It has room for CPUs that are added later. */
export function cpusShape(): MapShape {
  const possible = readFileSync('/sys/devices/system/cpu/possible', 'utf8')
  const count = Math.max(...possible.split(/[-,]/).map(Number)) + 1
  return { name: 'cpus', type: 'array', keySize: 4, valueSize: cpuSize, count }
}
