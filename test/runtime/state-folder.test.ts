/** The writes of a directory of state files. */
import { mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { StateFolder } from '../../runtime/state-folder.ts'
import { eventually } from '../wait.ts'
import { scopeOf } from './scope.ts'

test('a slow write of many files lets other work run in between', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'midonet-folder-'))
  t.teardown(() => rmSync(folder, { recursive: true }))
  const events: string[] = []
  const files = new StateFolder<string>(scopeOf(t), {
    name: 'slow-files',
    what: 'the files',
    folder,
    parse: String,
    keyOf: (key) => key,
    restore: () => t.fail(),
    current(key) {
      events.push(key)
      setImmediate(() => events.push('other'))
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 15)
      return key
    },
  })
  for (const key of ['a', 'b', 'c']) files.saveWithin(key, 0)
  await eventually(t, () => events, ['a', 'other', 'b', 'other', 'c', 'other'])
  files.saveNow(['d', 'e'])
  t.is(readdirSync(folder).length, 5)
})
