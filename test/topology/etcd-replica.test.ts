/** The on-disk replica of etcd: batching, ordering and recovery. */

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { limits, openReplicaFile, ReplicaFile } from '../../topology/store/etcd/replica.ts'
import type { LevelReplica, State } from '../../topology/store/leveldb.ts'
import { Objects } from '../../topology/store/objects.ts'
import type { Change } from '../../topology/store/store.ts'
import { eventually } from '../wait.ts'

function put(id: string, name: string): Change {
  return { kind: 'bridge', id, value: { id, name, adminUp: true }, before: undefined }
}

function gone(id: string): Change {
  return { kind: 'bridge', id, value: undefined, before: { id, adminUp: true } }
}

function folder(t: ExecutionContext): string {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-replica-'))
  t.teardown(() => rmSync(dir, { recursive: true, force: true }))
  return dir
}

test('a closed replica has the last value of each object', async (t) => {
  const dir = folder(t)
  const { file } = await openReplicaFile(dir)
  for (let n = 1; n <= 20; n++) {
    file.write(n, [put('a', `n${n}`), n % 2 === 0 ? gone('b') : put('b', 'odd')], {
      cluster: 'c1',
      revision: 100 + n,
    })
    // Changes arrive within a batch, after a batch, and during a write.
    if (n % 7 === 0) await sleep(limits.batchMs + n)
  }
  await file.close()
  const { file: again, snapshot, origin } = await openReplicaFile(dir)
  t.deepEqual(origin, { cluster: 'c1', revision: 120 })
  t.is(snapshot.revision, 20)
  t.is(snapshot.objects.get('bridge', 'a')?.name, 'n20')
  t.is(snapshot.objects.get('bridge', 'b'), undefined)
  await again.close()
})

/** A disk that queues writes and completes them on demand. */
class Disk implements LevelReplica {
  readonly snapshot = { revision: 0, objects: new Objects() }
  readonly origin = undefined
  readonly writes: {
    readonly revision: number
    readonly count: number
    readonly origin: string
  }[] = []
  readonly mended: State[] = []
  isClosed = false
  failure: Error | undefined

  async write(revision: number, changes: readonly Change[], origin: string): Promise<void> {
    if (this.failure !== undefined) throw this.failure
    this.writes.push({ revision, count: changes.length, origin })
  }

  async rewrite(now: () => State): Promise<void> {
    if (this.failure !== undefined) throw this.failure
    this.mended.push(now())
  }

  async close(): Promise<void> {
    this.isClosed = true
  }
}

test('simultaneous changes are written in one batch', async (t) => {
  const disk = new Disk()
  const file = new ReplicaFile(disk)
  for (let n = 1; n <= 10; n++) file.write(n, [put('a', `n${n}`)], { cluster: 'c', revision: n })
  t.is(disk.writes.length, 0, 'the caller does not wait for the disk')
  await file.close()
  t.deepEqual(disk.writes, [{ revision: 10, count: 10, origin: '{"cluster":"c","revision":10}' }])
  t.true(disk.isClosed)
})

test('a failing disk is reported, and rewritten when it recovers', async (t) => {
  const disk = new Disk()
  disk.failure = new RangeError('no room')
  const objects = new Objects()
  const file = new ReplicaFile(disk, objects)
  const write = (revision: number, change: Change) => {
    objects.apply([change])
    file.write(revision, [change], { cluster: 'c', revision })
  }
  write(1, put('a', 'x'))
  await eventually(t, () => file.problem?.code, 'replica-write-failed')
  t.deepEqual(file.problem, { code: 'replica-write-failed', reason: 'no room' })
  write(2, put('b', 'y'))
  disk.failure = undefined
  await eventually(t, () => file.problem, undefined)
  const [all] = disk.mended
  t.is(all?.origin, '{"cluster":"c","revision":2}')
  t.deepEqual(
    all?.objects.list('bridge').map(({ id }) => id),
    ['a', 'b'],
  )
  write(3, put('c', 'z'))
  await file.close()
  t.deepEqual(disk.writes, [{ revision: 3, count: 1, origin: '{"cluster":"c","revision":3}' }])
  t.true(disk.isClosed)
})
