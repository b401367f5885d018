/**
 * The process that crash.test.ts kills. It writes numbered transactions to the store in argv[2], starting at
 * argv[3], and prints each number when it is acknowledged. Each transaction changes several objects.
 */
import { writeSync } from 'node:fs'
import { openLevelDbStore } from '../../topology/store/leveldb.ts'
import type { Draft } from '../../topology/store/store.ts'

/** The number of objects into which each transaction writes its number. */
export const partCount = 5
/** The number of concurrent transactions, so that only some of them share a write. */
const togetherCount = 3

/** Writes the transaction with this number. */
export function writeNumber(draft: Draft, number: number): void {
  for (let part = 0; part < partCount; part += 1) {
    draft.put('host', { id: `part${part}`, name: String(number) })
  }
  draft.put('bridge', { id: `n${number}`, adminUp: true })
  // Deletions must be atomic with the writes.
  if (number > 10) draft.delete('bridge', `n${number - 10}`)
}

async function main(dir: string, first: number): Promise<void> {
  const store = await openLevelDbStore(dir)
  for (let number = first; ; number += togetherCount) {
    const numbers = Array.from({ length: togetherCount }, (_, index) => number + index)
    await Promise.all(
      numbers.map(async (number) => {
        await store.transact((draft) => writeNumber(draft, number))
        writeSync(1, `${number}\n`)
      }),
    )
  }
}

const [, , dir, first] = process.argv
if (dir !== undefined && first !== undefined) await main(dir, Number(first))
