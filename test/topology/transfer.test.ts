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

const header = '{"midonet":"topology","format":1}'
const chain = '{"kind":"chain","value":{"id":"c","name":"o2"}}'

test('an export that is cut at any line end is reported as incomplete', async (t) => {
  const from = await openMemoryStore()
  await from.transact(putNetwork)
  const lines = exportText(from).trimEnd().split('\n')
  for (let kept = 2; kept < lines.length; kept++)
    await t.throwsAsync(
      importText(await openMemoryStore(), `${lines.slice(0, kept).join('\n')}\n`),
      {
        message: RegExp(
          `^the file is incomplete: it has ${kept - 1} of ${lines.length - 1} objects`,
        ),
      },
    )
  t.is(lines[0], header, 'earlier versions require exactly this header')
})

test('reordered keys, blank lines and indentation do not matter', async (t) => {
  for (const text of [
    '{"format":1,"midonet":"topology"}\n{"value":{"name":"o2","id":"c"},"kind":"chain"}\n',
    `${header}\n   \n${chain}\n\t\n`,
    `\n  ${header} \r  ${chain}`,
  ]) {
    const store = await openMemoryStore()
    await importText(store, text)
    t.deepEqual(store.list('chain'), [{ id: 'c', name: 'o2' }], text)
  }
})

test('an import error names the line, the object and the value', async (t) => {
  const rule =
    '{"kind":"rule","value":{"id":"r","chain":"absent","position":1,"action":{"kind":"drop"}}}'
  for (const [line, message] of [
    [
      '{"kind":"qosPolicy","value":{"id":"q","name":"Sië"}}',
      /^line 3: qosPolicy q: name: must be 1 to 63 ASCII letters.*; found "Sië"$/,
    ],
    [
      rule,
      /^line 3: rule r: chain: chain absent does not exist; the file is incomplete or was modified$/,
    ],
    [header, /^line 3 has no "kind"/],
    [chain.slice(0, 20), /^line 3 is not a valid JSON object; the file is incomplete$/],
  ] as const)
    await t.throwsAsync(importText(await openMemoryStore(), `${header}\n${chain}\n${line}\n`), {
      message,
    })
})
