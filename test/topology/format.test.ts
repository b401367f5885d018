/** Stores and texts of an earlier format become today's; those of a later one are refused. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { formatOf, type Migration, migrate } from '../../topology/store/format.ts'
import { openLevelDbStore } from '../../topology/store/leveldb.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { exportText, importText } from '../../topology/store/transfer.ts'

/** A format whose bridges have no names, and one in which each has a router. */
const steps: readonly Migration[] = [
  ({ kind, value }) => [{ kind, value: withoutName(value) }],
  ({ kind, value }) => [
    { kind, value },
    ...(kind === 'bridge' ? [{ kind: 'router', value: { ...Object(value), name: 'made' } }] : []),
  ],
]

function withoutName(value: unknown): unknown {
  const { name: _, ...rest } = Object(value)
  return rest
}

test('an object goes through all migrations that came after it', (t) => {
  const bridge = { kind: 'bridge', value: { id: 'a', name: 'x' } }
  t.deepEqual(migrate(bridge, 3, steps), [bridge])
  t.is(migrate(bridge, 2, steps).length, 2)
  t.deepEqual(migrate(bridge, 1, steps), [
    { kind: 'bridge', value: { id: 'a' } },
    { kind: 'router', value: { id: 'a', name: 'made' } },
  ])
  t.is(formatOf(steps), 3)
})

test('a store is migrated when it is opened, once, and refused by the version before', async (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-format-'))
  t.teardown(() => rmSync(dir, { recursive: true, force: true }))
  const before = await openLevelDbStore(dir)
  await before.transact((draft) => draft.put('bridge', { id: 'a', name: 'x', adminUp: true }))
  await before.close()
  for (let times = 0; times < 2; times++) {
    const store = await openLevelDbStore(dir, steps)
    t.deepEqual(store.list('bridge'), [{ id: 'a', adminUp: true }])
    t.deepEqual(store.list('router'), [{ id: 'a', name: 'made', adminUp: true }])
    t.is(store.revision, 1)
    await store.close()
  }
  const store = await openLevelDbStore(dir, steps)
  await store.transact((draft) => draft.delete('router', 'a'))
  await store.close()
  const again = await openLevelDbStore(dir, steps)
  t.deepEqual(again.list('router'), [], 'what is deleted later does not come back')
  await again.close()
  const message = /has format 3, but this version supports up to 1; upgrade MidoNet/
  await t.throwsAsync(openLevelDbStore(dir), { code: 'FORMAT', message })
})

test('so is an exported text', async (t) => {
  const from = await openMemoryStore()
  await from.transact((draft) => draft.put('bridge', { id: 'a', name: 'x', adminUp: true }))
  const text = exportText(from)
  const to = await openMemoryStore()
  t.is(await importText(to, text, steps), 2)
  t.deepEqual(to.list('router'), [{ id: 'a', name: 'made', adminUp: true }])
  const later = text.replace('"format":1', '"format":2')
  const message = /the topology has format 2/
  await t.throwsAsync(importText(await openMemoryStore(), later), { code: 'FORMAT', message })
})
