/** A disk that fills up under the store or an etcd replica, and later has free space again. */

import { cpSync, existsSync, mkdirSync, truncateSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { formatProblem } from '../../../problems/index.ts'
import { openReplicaFile } from '../../../topology/store/etcd/replica.ts'
import { openLevelDbStore } from '../../../topology/store/leveldb.ts'
import { Objects } from '../../../topology/store/objects.ts'
import { type Change, cleanup, type Reader } from '../../../topology/store/store.ts'
import { Disk } from '../../lab/disk.ts'
import { eventually, waitFor } from '../../wait.ts'

function openDisk(t: ExecutionContext): Disk {
  const disk = new Disk()
  t.teardown(() => disk.close())
  return disk
}

/** Returns a place for the temporary copy, on another disk. */
const copyDirOf = (t: ExecutionContext) => join(openDisk(t).dir, 'copy')

const group = (n: number) => ({
  id: `g${n % 7}`,
  addresses: Array.from({ length: 500 + n }, (_, at) => `10.${n & 255}.${at >> 8}.${at & 255}`),
})

function groupChange(n: number): Change {
  const value = group(n)
  return { kind: 'addressGroup', id: value.id, value, before: undefined }
}

const dump = (reader: Reader) => JSON.stringify(reader.list('addressGroup'))

test.serial('a store reports a full disk and recovers by itself', async (t) => {
  const disk = openDisk(t)
  const dir = join(disk.dir, 'store')
  let store = await openLevelDbStore(dir)
  t.teardown(() => store.close())
  let made = 0
  const write = () => store.transact((draft) => draft.put('addressGroup', group(made++)))
  for (const left of [0, 4_096, 20_480, 69_632, 200_704]) {
    await write()
    disk.fill(left)
    let before = dump(store)
    let refusal: unknown
    for (let n = 0; refusal === undefined && n < 1_000; n++)
      await write().then(
        () => {
          before = dump(store)
        },
        (error) => {
          refusal = error
        },
      )
    t.is(Object(refusal).code, 'WRITE_FAILED')
    t.regex(String(refusal), /free up space on its disk/)
    t.is(store.problem?.code, 'store-write-failed')
    // The length of the outage: the store tries to repair itself once a second, and must fail.
    await delay(1_500)
    t.is(dump(store), before, 'the rejected write is not visible')
    disk.free()
    await eventually(t, () => store.problem, undefined)
    t.is(dump(store), before, 'the repair does not apply the rejected write')
    await write()
    const after = dump(store)
    await store.close()
    store = await openLevelDbStore(dir)
    t.is(dump(store), after, `with ${left} bytes left`)
  }
})

test.serial('a replica is complete again after its disk was temporarily full', async (t) => {
  const disk = openDisk(t)
  const dir = join(disk.dir, 'replica')
  const { file, snapshot } = await openReplicaFile(dir)
  const { objects } = snapshot
  let made = 0
  const write = () => {
    const value = group(made++)
    const before = objects.get('addressGroup', value.id)
    const change: Change = { kind: 'addressGroup', id: value.id, value, before }
    objects.apply([change])
    file.write(made, [change], { cluster: 'c1', revision: made })
  }
  const { freeBlocks } = disk
  write()
  await waitFor(
    'the first write to reach the disk',
    () => disk.freeBlocks,
    (now) => now < freeBlocks,
  )
  disk.fill(8_192)
  const problemAfterWrite = () => {
    write()
    return file.problem?.code
  }
  await eventually(t, problemAfterWrite, 'replica-write-failed')
  for (let n = 0; n < 20; n++) write()
  disk.free()
  await eventually(t, () => file.problem, undefined)
  write()
  await file.close()
  const again = await openReplicaFile(dir)
  t.deepEqual(again.origin, { cluster: 'c1', revision: made })
  t.is(dump(again.snapshot.objects), dump(objects))
  await again.file.close()
})

test.serial('a read-only disk without a readable store is reported', async (t) => {
  const disk = openDisk(t)
  const [store, replica] = [join(disk.dir, 'store'), join(disk.dir, 'replica')]
  await (await openLevelDbStore(store)).close()
  mkdirSync(replica)
  disk.readOnly()
  const message = /cannot be opened: .*read-only.*MIDONET_STATE_DIR/i
  await t.throwsAsync(openLevelDbStore(store), { code: 'OPEN_FAILED', message })
  const failure = { code: 'OPEN_FAILED', message }
  await t.throwsAsync(openLevelDbStore(join(disk.dir, 'new'), copyDirOf(t)), failure)
  await t.throwsAsync(openLevelDbStore(store, join(disk.dir, 'copy')), failure)
  // With etcd, the agent can run without a replica.
  const { file, snapshot } = await openReplicaFile(replica)
  t.regex(file.problem ? formatProblem(file.problem) : '', /read-only.*continues from memory/i)
  t.deepEqual(snapshot.objects, new Objects())
  await file.close()
})

const faults: Readonly<Record<string, (disk: Disk) => void>> = {
  full: (disk) => disk.fill(0),
  'nearly full': (disk) => disk.fill(8_192),
  'read-only': (disk) => disk.readOnly(),
}

/** Creates a store whose last commits are only in LevelDB's log, and returns its content. */
async function createStore(dir: string): Promise<string> {
  const store = await openLevelDbStore(dir)
  for (let n = 0; n < 20; n++) await store.transact((draft) => draft.put('addressGroup', group(n)))
  await store.close()
  return dump(store)
}

for (const [fault, apply] of Object.entries(faults)) {
  test.serial(`a store opens on a ${fault} disk, and accepts only cleanups`, async (t) => {
    const disk = openDisk(t)
    const [dir, copyDir] = [join(disk.dir, 'store'), copyDirOf(t)]
    const before = await createStore(dir)
    apply(disk)
    let store = await openLevelDbStore(dir, copyDir)
    t.teardown(() => store.close())
    t.is(dump(store), before)
    t.false(existsSync(copyDir))
    t.is(store.problem?.code, 'store-write-failed')
    const remove = (id: string, settings = {}) =>
      store.transact((draft) => draft.delete('addressGroup', id), settings)
    const [refused, cleaned] = [remove('g0'), remove('g1', cleanup)]
    const message = fault === 'read-only' ? /read-only file system/i : /no space left/i
    await t.throwsAsync(refused, { code: 'WRITE_FAILED', message })
    await cleaned
    const ids = (reader: Reader) => reader.list('addressGroup').map(({ id }) => id)
    t.deepEqual(ids(store), ['g0', 'g2', 'g3', 'g4', 'g5', 'g6'])

    // A crash leaves the files as they are now.
    await store.close()
    store = await openLevelDbStore(dir, copyDir)
    t.is(dump(store), before)

    await remove('g2', cleanup)
    disk.free()
    await eventually(t, () => store.problem, undefined)
    await remove('g3')
    const crashed = copyDirOf(t)
    cpSync(dir, crashed, { recursive: true })
    const next = await openLevelDbStore(crashed)
    t.deepEqual(ids(next), ['g0', 'g1', 'g4', 'g5', 'g6'])
    await next.close()
  })

  test.serial(`a replica opens on a ${fault} disk, and is written later`, async (t) => {
    const disk = openDisk(t)
    const dir = join(disk.dir, 'replica')
    const origin = { cluster: 'c1', revision: 7 }
    const first = await openReplicaFile(dir)
    const changes = [0, 1, 2, 3, 4, 5].map(groupChange)
    first.snapshot.objects.apply(changes)
    first.file.write(3, changes, origin)
    await first.file.close()
    apply(disk)
    const second = await openReplicaFile(dir, copyDirOf(t))
    t.teardown(() => second.file.close())
    t.deepEqual(second.origin, origin)
    t.is(dump(second.snapshot.objects), dump(first.snapshot.objects))
    t.is(second.file.problem?.code, 'replica-write-failed')
    disk.free()
    await eventually(t, () => second.file.problem, undefined)
  })
}

test.serial('a damaged store on a read-only disk does not count as empty', async (t) => {
  const disk = openDisk(t)
  const dir = join(disk.dir, 'store')
  await createStore(dir)
  truncateSync(join(dir, '000003.log'))
  disk.readOnly()
  const message = new RegExp(`the store ${dir} is damaged`)
  await t.throwsAsync(openLevelDbStore(dir, copyDirOf(t)), { code: 'CORRUPT', message })
})

test.serial('a replica that has missed a change is not read from an unwritable disk', async (t) => {
  const disk = openDisk(t)
  const [dir, copyDir] = [join(disk.dir, 'replica'), copyDirOf(t)]
  let made = 0
  /** Opens the replica, stores a change, and returns how many the replica has had. */
  const run = async (change: Change = groupChange(made++)) => {
    const { file, snapshot } = await openReplicaFile(dir, copyDir)
    const { length } = snapshot.objects.list('addressGroup')
    snapshot.objects.apply([change])
    file.write(made, [change], { cluster: 'c1', revision: made })
    await file.close()
    return length
  }
  await run()
  disk.readOnly()
  const value = { id: 'h1', since: '2026-01-01T00:00:00.000Z' }
  t.is(await run({ kind: 'hostAlive', id: 'h1', value, before: undefined }), 1)
  t.is(await run(), 1)
  t.is(await run(), 0)
  disk.free()
  await run()
  disk.readOnly()
  t.is(await run(), 2)
})
