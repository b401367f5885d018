/** Removal of MidoNet's netfilter state when no flow uses it. */
import { readEntry } from './entry.ts'
import { TableScan } from './scan.ts'
import { removePolicies } from './timeouts.ts'
import { openTable } from './tracking.ts'

/** The flows that refer to the timeout policies are freed shortly after their datapath. */
const retry = { tries: 40, tryMs: 50 } as const

/** Removes all entries with MidoNet's label. @throws DatapathError, SystemCallError */
export function removeEntries(): void {
  const table = openTable()
  if (table === undefined) return
  const scan = new TableScan()
  try {
    while (!scan.isComplete)
      scan.next((bytes, at) => {
        const entry = readEntry(bytes, at)
        if (entry !== undefined) table.remove(entry)
      })
  } finally {
    scan.close()
    table.close()
  }
}

/** Removes the entries and the timeout policies of a deleted datapath. @throws DatapathError, SystemCallError */
export function removeConnections(): void {
  removeEntries()
  const table = openTable()
  if (table === undefined) return
  try {
    const sleepCell = new Int32Array(new SharedArrayBuffer(4))
    for (let left = retry.tries; left > 0 && !removePolicies(table); left--)
      Atomics.wait(sleepCell, 0, 0, retry.tryMs)
  } finally {
    table.close()
  }
}
