/** The size of a test run, and the seed of its random cases. */

/** Whether tests add their slow cases. True in all shards except `default` and `features`. */
export const isLong = process.env.MIDONET_LONG === '1'

/** Whether tests use their largest counts, all versions and the product's real periods. True in the shards `optional` and `search`. */
export const isFullSize = process.env.MIDONET_FULL_SIZE === '1'

/** The seed of every random test. It is fixed, so that one commit always runs the same cases. The search sets others. */
export const seed = Number(process.env.SEED ?? 1)

/** The duration of one soak. `SOAK_SECONDS=N` changes it. */
export const soakMs = 1000 * Number(process.env.SOAK_SECONDS ?? (isFullSize ? 600 : 60))

/** `RUNS=N` makes random tests try N times as many cases. `npm run test:unit` tries a tenth. */
export function scaled(cases: number): number {
  return Math.ceil(cases * Number(process.env.RUNS ?? 1))
}

/** Whether random cases reached a situation more than `least` times. A shortened run need not. */
export function isOften(count: number, least: number): boolean {
  return count > least || scaled(100) < 100
}
