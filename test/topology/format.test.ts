/** Migration of stores and exports from earlier formats, and rejection of later formats. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { formatOf, type Migration, migrate } from '../../topology/store/format.ts'
import { openLevelDbStore } from '../../topology/store/leveldb.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { exportText, importText } from '../../topology/store/transfer.ts'

/** Two migrations: one removes the names of bridges, and one adds a router for each bridge. */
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

test('an object passes through all later migrations', (t) => {
  const bridge = { kind: 'bridge', value: { id: 'a', name: 'x' } }
  t.deepEqual(migrate(bridge, 3, steps), [bridge])
  t.is(migrate(bridge, 2, steps).length, 2)
  t.deepEqual(migrate(bridge, 1, steps), [
    { kind: 'bridge', value: { id: 'a' } },
    { kind: 'router', value: { id: 'a', name: 'made' } },
  ])
  t.is(formatOf(steps), 3)
})

test('a store is migrated once when it is opened, and the previous version then rejects it', async (t) => {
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
  t.deepEqual(again.list('router'), [], 'the migration does not run again')
  await again.close()
  const message = /has format 3, but this version supports up to 1; upgrade MidoNet/
  await t.throwsAsync(openLevelDbStore(dir), { code: 'FORMAT', message })
})

test('an export is migrated when it is imported', async (t) => {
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
