/** Persistence, locking and corruption detection of the LevelDB store. */
import { cp, mkdtemp, readdir, readFile, rm, stat, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { ClassicLevel } from 'classic-level'
import { StoreError } from '../../topology/error.ts'
import { openLevelDbStore } from '../../topology/store/leveldb.ts'
import { writeNumber } from './crash-writer.ts'
import { putNetwork } from './fixture.ts'

async function folder(t: ExecutionContext): Promise<string> {
  const dir = await mkdtemp(join(tmpdir(), 'midonet-leveldb-'))
  t.teardown(() => rm(dir, { recursive: true }))
  return join(dir, 'store')
}

/** Creates a store with a network, closes it, and modifies its database directly. */
async function damaged(
  t: ExecutionContext,
  damage: (level: ClassicLevel<string, string>) => Promise<void>,
): Promise<string> {
  const dir = await folder(t)
  const store = await openLevelDbStore(dir)
  await store.transact(putNetwork)
  await store.close()
  const level = new ClassicLevel<string, string>(dir)
  await damage(level)
  await level.close()
  return dir
}

test('commits survive closing and reopening', async (t) => {
  const dir = await folder(t)
  const first = await openLevelDbStore(dir)
  await first.transact(putNetwork)
  await first.transact((draft) => {
    draft.delete('binding', 'web')
    draft.put('qosPolicy', { id: 'gold', dscp: 46 })
  })
  const ports = first.list('port')
  await first.close()

  const second = await openLevelDbStore(dir)
  t.teardown(() => second.close())
  t.is(second.revision, 2)
  t.deepEqual(second.list('port'), ports)
  t.is(second.get('binding', 'web'), undefined)
  t.deepEqual(second.get('qosPolicy', 'gold'), { id: 'gold', dscp: 46 })
  await t.throwsAsync(
    second.transact((draft) => draft.delete('bridge', 'br')),
    { code: 'IN_USE' },
  )
})

test('only the owner can access the directory', async (t) => {
  const dir = await folder(t)
  const store = await openLevelDbStore(dir)
  t.teardown(() => store.close())
  t.is((await stat(dir)).mode & 0o777, 0o700)
})

test('a locked store and a directory that cannot be created are reported', async (t) => {
  const dir = await folder(t)
  const store = await openLevelDbStore(dir)
  t.teardown(() => store.close())
  await t.throwsAsync(openLevelDbStore(dir), { code: 'LOCKED', message: /another process/ })
  await t.throwsAsync(openLevelDbStore('/dev/null/store'), { code: 'OPEN_FAILED' })
})

test('a store of a newer format is rejected', async (t) => {
  const dir = await damaged(t, (level) => level.put('/midonet/meta/format', '2'))
  await t.throwsAsync(openLevelDbStore(dir), { code: 'FORMAT', message: /format 2/ })
  await t.throwsAsync(openLevelDbStore(dir), { code: 'FORMAT' })
})

const damages: readonly (readonly [
  title: string,
  key: string,
  value: string | undefined,
  message: RegExp,
])[] = [
  ['is not JSON', '/midonet/v1/bridge/br', '{"id":', /bridge\/br: .*midonet restore FILE/],
  ['does not fit its schema', '/midonet/v1/bridge/br', '{"id":"br"}', /adminUp/],
  ['has the wrong id', '/midonet/v1/bridge/x', '{"id":"br","adminUp":true}', /has the id br/],
  ['is of an unknown kind', '/midonet/v1/tenant/x', '{"id":"x"}', /has an unknown object type/],
  ['is lost', '/midonet/v1/binding/web', undefined, /do not match revision 1/],
  ['was replaced', '/midonet/v1/bridge/br', '{"id":"br","adminUp":false}', /do not match revision/],
  ['is not a valid revision', '/midonet/meta/revision', 'one', /meta\/revision/],
  ['is not a valid format', '/midonet/meta/format', 'one', /meta\/format/],
  ['is unknown metadata', '/midonet/meta/lease', '7', /meta\/lease is not a known metadata key/],
]

for (const [title, key, value, message] of damages) {
  test(`a damaged store is rejected with the cause: ${key} ${title}`, async (t) => {
    const dir = await damaged(t, (level) =>
      value === undefined ? level.del(key) : level.put(key, value),
    )
    await t.throwsAsync(openLevelDbStore(dir), { code: 'CORRUPT', message })
  })
}

test('a store whose files are all damaged does not start empty', async (t) => {
  const dir = await folder(t)
  const store = await openLevelDbStore(dir)
  await store.transact(putNetwork)
  await store.close()
  for (const name of (await readdir(dir)).filter((file) => file.endsWith('.log')))
    await writeFile(join(dir, name), 'damaged on purpose')
  const message = /none of its contents can be read/
  // LevelDB has discarded the log by the second attempt.
  await t.throwsAsync(openLevelDbStore(dir), { code: 'CORRUPT', message })
  await t.throwsAsync(openLevelDbStore(dir), { code: 'CORRUPT', message })
})

/** LevelDB itself skips the records that it cannot read. */
test('a flipped bit in the log is detected, or leaves an earlier consistent state', async (t) => {
  const dir = await folder(t)
  const store = await openLevelDbStore(dir)
  for (let number = 1; number <= 100; number += 1) {
    await store.transact((draft) => writeNumber(draft, number))
  }
  await store.close()
  const log = (await readdir(dir)).find((name) => name.endsWith('.log')) ?? ''
  const bytes = await readFile(join(dir, log))

  const found = { refused: 0, earlier: 0 }
  for (let at = 5; at < bytes.length; at += bytes.length >> 5) {
    const copy = `${dir}-${at}`
    await cp(dir, copy, { recursive: true })
    await writeFile(
      join(copy, log),
      bytes.map((byte, index) => (index === at ? byte ^ 0x10 : byte)),
    )
    try {
      const opened = await openLevelDbStore(copy)
      const names = new Set(opened.list('host').map(({ name }) => name))
      t.deepEqual([...names], opened.revision === 0 ? [] : [String(opened.revision)])
      found.earlier += 1
      await opened.close()
    } catch (error) {
      t.true(error instanceof StoreError && error.code === 'CORRUPT', String(error))
      found.refused += 1
    }
  }
  t.log(found)
  t.true(found.refused > found.earlier)
})
