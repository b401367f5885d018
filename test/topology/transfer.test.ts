/** Export and import of a topology. */
import test from 'ava'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { exportText, importText } from '../../topology/store/transfer.ts'
import { putNetwork } from './fixture.ts'

test('an import restores everything except ephemeral objects', async (t) => {
  const from = await openMemoryStore()
  await from.transact(putNetwork)
  const text = exportText(from)
  await from.transact((draft) =>
    draft.put('hostAlive', { id: 'h1', since: '2020-01-01T00:00:00Z' }),
  )
  t.is(exportText(from), text)
  const to = await openMemoryStore()
  t.is(await importText(to, text), text.split('\n').length - 2)
  t.is(exportText(to), text)
})

test('a non-empty target, a truncated file and an invalid topology are rejected entirely', async (t) => {
  const from = await openMemoryStore()
  await from.transact(putNetwork)
  const text = exportText(from)
  await t.throwsAsync(importText(from, text), { code: 'NOT_EMPTY' })
  const to = await openMemoryStore()
  await t.throwsAsync(importText(to, text.slice(0, -20)), { code: 'FORMAT' })
  await t.throwsAsync(importText(to, 'x'), { code: 'FORMAT' })
  const without = text.replace(/^\{"kind":"bridge".*\n/m, '')
  await t.throwsAsync(importText(to, without), { code: 'MISSING_REFERENCE' })
  t.is(to.revision, 0)
})

test('an export with CRLF line endings is imported', async (t) => {
  const from = await openMemoryStore()
  await from.transact((draft) => draft.put('bridge', { id: 'a', name: 'x', adminUp: true }))
  const to = await openMemoryStore()
  await importText(to, exportText(from).replaceAll('\n', '\r\n'))
  t.is(exportText(to), exportText(from))
})
