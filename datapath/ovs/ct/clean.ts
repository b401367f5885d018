/** Takes out of netfilter what agents have left there, once their datapath is gone. */
import { readEntry } from './entry.ts'
import { TableScan } from './scan.ts'
import { removePolicies } from './timeouts.ts'
import { openTable } from './tracking.ts'

/** The flows that name our timeouts are freed a little after their datapath. */
const patience = { tries: 40, tryMs: 50 } as const

/** Removes all entries with our label, and our timeouts. @throws DatapathError, SystemCallError */
export function removeConnections(): void {
  const table = openTable()
  if (table === undefined) return
  const scan = new TableScan()
  try {
    while (!scan.isOver)
      scan.next((bytes, at) => {
        const entry = readEntry(bytes, at)
        if (entry !== undefined) table.remove(entry)
      })
    const nobody = new Int32Array(new SharedArrayBuffer(4))
    for (let left = patience.tries; left > 0 && !removePolicies(table); left--)
      Atomics.wait(nobody, 0, 0, patience.tryMs)
  } finally {
    scan.close()
    table.close()
  }
}
