/** The size of a test run, and the seed of its random cases. */
import { randomInt } from 'node:crypto'

/** True in the shards of `npm run test:long`. */
export const isLong = process.env.MIDONET_LONG === '1'

/** The seed of `npm test`. It is fixed, so that one commit always runs the same cases. */
const fixedSeed = 1

/** The seed of every random test. A long run draws a new one, and `SEED=N` repeats a run. */
export const seed = Number(process.env.SEED ?? (isLong ? randomInt(2 ** 31) : fixedSeed))

/** The duration of one soak in a long run. `SOAK_SECONDS=N` changes it. */
export const soakMs = 1000 * Number(process.env.SOAK_SECONDS ?? 600)

/** `RUNS=N` makes random tests try N times as many cases. `npm run test:unit` tries a tenth. */
export function scaled(cases: number): number {
  return Math.ceil(cases * Number(process.env.RUNS ?? 1))
}

/** Whether random cases reached a situation more than `least` times. A shortened run need not. */
export function isOften(count: number, least: number): boolean {
  return count > least || scaled(100) < 100
}
