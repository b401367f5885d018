/** Table-driven tests of transactions that validation rejects. */
import test from 'ava'
import { TopologyError } from '../../topology/error.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Draft } from '../../topology/store/store.ts'
import { putNetwork } from './fixture.ts'

/** A test title, a transaction and its expected error. */
export type Refusal = readonly [
  title: string,
  work: (draft: Draft) => void,
  code: TopologyError['code'],
  message: RegExp,
]

/** Defines a test for each row, in which the transaction is rejected on the fixture and changes nothing. */
export function testRefusals(rows: readonly Refusal[]): void {
  for (const [title, work, code, message] of rows) {
    test(title, async (t) => {
      const store = await openMemoryStore()
      await store.transact(putNetwork)
      const error = await t.throwsAsync(store.transact(work), { instanceOf: TopologyError })
      t.is(error?.code, code)
      t.regex(error?.message ?? '', message)
      t.is(store.revision, 1)
    })
  }
}
