/** A disk that fills up under the store or an etcd replica, and later has free space again. */

import { spawnSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, rmSync, statfsSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { formatProblem } from '../../../problems/index.ts'
import { openReplicaFile } from '../../../topology/store/etcd/replica.ts'
import { openLevelDbStore } from '../../../topology/store/leveldb.ts'
import { Objects } from '../../../topology/store/objects.ts'
import type { Change, Reader } from '../../../topology/store/store.ts'
import { eventually, waitFor } from '../../wait.ts'

/** A dedicated 6 MB file system. */
class Disk {
  readonly dir = mkdtempSync(join(tmpdir(), 'midonet-disk-'))

  constructor(t: ExecutionContext) {
    this.#mount('-t', 'tmpfs', '-o', 'size=6m', 'tmpfs', this.dir)
    t.teardown(() => {
      spawnSync('umount', ['-l', this.dir])
      rmSync(this.dir, { recursive: true, force: true })
    })
  }

  /** Fills the disk except for `left` bytes, in whole pages. */
  fill(left: number): void {
    const { bavail, bsize } = statfsSync(this.dir)
    writeFileSync(join(this.dir, 'ballast'), Buffer.alloc(Math.max(0, bavail * bsize - left)))
  }

  get freeBlocks(): number {
    return statfsSync(this.dir).bavail
  }

  free(): void {
    rmSync(join(this.dir, 'ballast'), { force: true })
  }

  readOnly(): void {
    this.#mount('-o', 'remount,ro', this.dir)
  }

  #mount(...words: readonly string[]): void {
    const { status, stderr } = spawnSync('mount', words, { encoding: 'utf8' })
    if (status !== 0) throw new RangeError(stderr)
  }
}

const group = (n: number) => ({
  id: `g${n % 7}`,
  addresses: Array.from({ length: 500 + n }, (_, at) => `10.${n & 255}.${at >> 8}.${at & 255}`),
})

const dump = (reader: Reader) => JSON.stringify(reader.list('addressGroup'))

test.serial('a store reports a full disk and recovers by itself', async (t) => {
  const disk = new Disk(t)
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
  const disk = new Disk(t)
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

test.serial('a disk that is read-only at startup is reported', async (t) => {
  const disk = new Disk(t)
  const [store, replica] = [join(disk.dir, 'store'), join(disk.dir, 'replica')]
  await (await openLevelDbStore(store)).close()
  mkdirSync(replica)
  disk.readOnly()
  const message = /cannot be opened: .*read-only.*MIDONET_STATE_DIR/i
  await t.throwsAsync(openLevelDbStore(store), { code: 'OPEN_FAILED', message })
  await t.throwsAsync(openLevelDbStore(join(disk.dir, 'new')), { code: 'OPEN_FAILED', message })
  // With etcd, the agent can run without a replica.
  const { file, snapshot } = await openReplicaFile(replica)
  t.regex(file.problem ? formatProblem(file.problem) : '', /read-only.*continues from memory/i)
  t.deepEqual(snapshot.objects, new Objects())
  await file.close()
})
