/** Tests of the flow state file: incremental and complete writes, and truncated or foreign files. */
import { existsSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { limits, readStateFile, StateFile } from '../../core/worker/state-file.ts'

const folder = mkdtempSync(join(tmpdir(), 'midonet-state-'))
test.after.always(() => rmSync(folder, { recursive: true }))

const pages = Array.from({ length: 40 }, (_, at) => Uint8Array.from({ length: at }, () => at))

function knowing(known: readonly Uint8Array[]) {
  return { hasState: known.length > 0, statePages: () => known.values() }
}

function read(path: string): number[][] | undefined {
  const found = readStateFile(path)
  return found && [...found.pages].map((page) => [...page])
}

const all = pages.map((page) => [...page])

test('the file written at shutdown is root-only, and is read back with its age', (t) => {
  const path = join(folder, 'end')
  t.is(readStateFile(path), undefined)
  new StateFile(path, knowing(pages)).close()
  t.deepEqual(read(path), all)
  t.is(statSync(path).mode & 0o777, 0o600)
  const agoMs = readStateFile(path)?.agoMs ?? -1
  t.true(agoMs >= 0 && agoMs < 60_000)
})

test('the file is written in steps, replaced atomically, and rewritten periodically', (t) => {
  const path = join(folder, 'beside')
  const file = new StateFile(path, knowing(pages))
  let nowMs = 1000
  for (; !existsSync(path); nowMs = file.nextMs) {
    t.true(nowMs < 1000 + limits.intervalMs)
    file.tick(nowMs)
  }
  t.deepEqual(read(path), all)
  rmSync(path)
  file.tick(nowMs - 1)
  t.false(existsSync(`${path}.new`))
  for (; !existsSync(path); nowMs = file.nextMs) file.tick(nowMs)
  t.deepEqual(read(path), all)
})

test('a shutdown during a periodic write rewrites the whole file', (t) => {
  const path = join(folder, 'middle')
  const file = new StateFile(path, knowing(pages))
  file.tick(limits.intervalMs)
  t.false(existsSync(path))
  file.close()
  t.deepEqual(read(path), all)
  t.false(existsSync(`${path}.new`))
})

test('an empty state is written only once', (t) => {
  const path = join(folder, 'empty')
  const file = new StateFile(path, knowing([]))
  file.tick(limits.intervalMs)
  t.deepEqual(read(path), [])
  rmSync(path)
  file.tick(file.nextMs)
  t.false(existsSync(path))
})

test('a truncated file yields its complete pages, and a foreign file yields nothing', (t) => {
  const path = join(folder, 'cut')
  new StateFile(path, knowing(pages.slice(1, 3))).close()
  const whole = readFileSync(path)
  for (let length = 0; length < whole.length; length++) {
    writeFileSync(path, whole.subarray(0, length))
    const found = read(path)
    t.true(found === undefined || found.length <= 2, `${length} bytes`)
  }
  writeFileSync(path, 'something else that is long enough to be a head')
  t.is(readStateFile(path), undefined)
  // A timestamp in the future comes from before a reboot.
  whole.writeDoubleLE(Number.MAX_VALUE, whole.indexOf('\n') + 1)
  writeFileSync(path, whole)
  t.is(readStateFile(path), undefined)
})

test('a missing directory does not cause an exception', (t) => {
  const path = join(folder, 'missing', 'file')
  const file = new StateFile(path, knowing(pages))
  t.notThrows(() => file.tick(limits.intervalMs))
  t.notThrows(() => file.close())
})
