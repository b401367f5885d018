/**
 * The layout of the maps for load balancing. Neither map takes memory for unused entries.
 *
 *   pools       hash: pool, kind, number -> a member, or a page of slots with the numbers of members
 *   affinities  hash: pool, client address -> number of the member, time of the last new connection
 */
import type { MapShape } from '../bpf.ts'

/** Field offsets in a key of `pools`. */
export const poolKey = { kind: 4, number: 8, size: 12 } as const
/** The kinds of entries. A member has the layout `natRange`. */
export const poolKinds = { member: 0, page: 1 } as const
/** The number of slots in a page. */
export const pageSlots = 32

/** Field offsets in a key of `affinities`. */
export const affinityKey = { client: 4, size: 20 } as const
/** Field offsets in a value of `affinities`. For the unit of `usedAt`, see `secondBits`. */
export const affinity = { member: 0, usedAt: 4, size: 8 } as const

/** The shapes of both maps. */
export const poolShapes = {
  pools: {
    name: 'pools',
    type: 'hash',
    keySize: poolKey.size,
    valueSize: 4 * pageSlots,
    count: 32_768,
  },
  affinities: {
    name: 'affinities',
    type: 'hash',
    keySize: affinityKey.size,
    valueSize: affinity.size,
    count: 65_536,
  },
} as const satisfies Record<string, MapShape>
