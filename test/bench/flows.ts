/** The cost of invalidating one tag among a million flows, which must depend only on the number of affected flows. */
import { FlowTable } from '../../forwarder/flow/table.ts'
import { macTag, neighborTag, portTag, stateTag, type Tag } from '../../simulator/table/tag.ts'
import type { Row } from './row.ts'

const many = 1_000_000
const few = 10_000
const rounds = 9

/**
 * Measures microseconds per removed flow. `invalidate-1m` removes 1,000 flows from a million (ours) and from
 * 10,000 (peer). `invalidate-1m-each` removes 100,000 flows (ours) and 1,000 flows (peer) from a million.
 */
export function benchFlows(): Row[] {
  // This run warms up the JIT compiler.
  costEach(fill(few), few, 1000)
  const large = fill(many)
  const [thousand, most] = [1000, 100_000].map((count) => costEach(large, many, count))
  const small = costEach(fill(few), few, 1000)
  const row = { unit: 'us', goal: 4, better: 'lower' } as const
  return [
    { ...row, name: 'invalidate-1m', ours: thousand ?? 0, peer: small },
    { ...row, name: 'invalidate-1m-each', ours: most ?? 0, peer: thousand ?? 0 },
  ]
}

const sources = [] as const
/** The tags that groups of flows share. */
const [one, others] = [portTag('one'), portTag('others')]

/** Fills a table with flows that, like routed connections, have several shared tags and one unique tag. */
function fill(count: number): FlowTable {
  const table = new FlowTable()
  for (let n = 0; n < count; n++) add(table, n, others)
  return table
}

function add(table: FlowTable, n: number, group: Tag): void {
  const tags = [
    portTag(`in-${n % 64}`),
    neighborTag('r', n % 4096),
    macTag('b', n % 5000, 0),
    portTag(`out-${n % 61}`),
    stateTag(1, n, 0, 0),
    group,
  ]
  const basis = { tags, tagCount: tags.length, sources, endsMs: undefined }
  table.add(n, basis, 0, 30_000)
}

/** Returns the lowest time per flow of several rounds, in microseconds. The flows are spread over the table. */
function costEach(table: FlowTable, size: number, count: number): number {
  let least = Number.POSITIVE_INFINITY
  for (let round = 0; round < rounds; round++) {
    const step = Math.floor(size / count)
    for (let n = 0; n < count; n++) add(table, n * step + (round % step), one)
    let removed = 0
    const start = performance.now()
    table.invalidate(one, () => removed++)
    least = Math.min(least, ((performance.now() - start) * 1000) / removed)
    for (let n = 0; n < count; n++) add(table, n * step + (round % step), others)
  }
  return least
}
