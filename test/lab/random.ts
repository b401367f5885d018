/** Seeded random numbers, which make a failing run reproducible. */
export interface Random {
  /** Returns an integer from 0 to `bound - 1`. */
  below(bound: number): number
  pick<T>(from: readonly T[]): T | undefined
}

/** Mulberry32 (Tommy Ettinger, public domain). */
export function randomOf(seed: number): Random {
  let state = seed >>> 0
  const next = (): number => {
    state = (state + 0x6d2b79f5) >>> 0
    let mixed = Math.imul(state ^ (state >>> 15), state | 1)
    mixed ^= mixed + Math.imul(mixed ^ (mixed >>> 7), mixed | 61)
    return (mixed ^ (mixed >>> 14)) >>> 0
  }
  const below = (bound: number) => next() % bound
  return { below, pick: (from) => from[below(from.length)] }
}
