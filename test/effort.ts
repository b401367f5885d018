/** `RUNS=N` has random tests try N times as many cases. The fast loop tries a tenth. */
export function scaled(cases: number): number {
  return Math.ceil(cases * Number(process.env.RUNS ?? 1))
}

/** Whether random cases have met something more than `least` times; a shortened run need not. */
export function isOften(count: number, least: number): boolean {
  return count > least || scaled(100) < 100
}
