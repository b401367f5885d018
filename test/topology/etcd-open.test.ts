/** Opening a store whose endpoint is not a working etcd fails in bounded time, with a reason. */
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { openEtcdStore } from '../../topology/store/etcd/open.ts'
import { openLevelReplica } from '../../topology/store/leveldb.ts'

/** Returns the URL of a server that accepts connections, and then ignores or closes them. */
async function silent(t: ExecutionContext, isEnding: boolean): Promise<string> {
  const sockets = new Set<Socket>()
  const server = createServer((socket) => {
    sockets.add(socket.on('error', () => {}))
    if (isEnding) socket.destroy()
  })
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  t.teardown(() => {
    for (const socket of sockets) socket.destroy()
    server.close()
  })
  const address = server.address()
  return `etcd://127.0.0.1:${typeof address === 'object' ? address?.port : 0}`
}

for (const isEnding of [false, true])
  test(`opening fails if connections are ${isEnding ? 'closed' : 'ignored'}`, async (t) => {
    t.timeout(60_000)
    const url = await silent(t, isEnding)
    await t.throwsAsync(openEtcdStore(url), { code: 'UNREACHABLE', message: /127\.0\.0\.1/ })
  })

test('a store with a replica opens and closes without etcd', async (t) => {
  t.timeout(60_000)
  const dir = mkdtempSync(join(tmpdir(), 'midonet-replica-'))
  t.teardown(() => rmSync(dir, { recursive: true, force: true }))
  const replica = await openLevelReplica(dir)
  const bridge = { id: 'br', adminUp: true }
  const changes = [{ kind: 'bridge', id: 'br', value: bridge, before: undefined }] as const
  await replica.write(1, changes, '{"cluster":"a1","revision":7}')
  await replica.close()
  const url = await silent(t, false)
  const store = await openEtcdStore(url, { replicaDir: dir })
  t.truthy(store.get('bridge', 'br'))
  t.truthy(store.problem)
  // A transaction is not rejected because of another transaction that also failed.
  const put = (id: string) =>
    store.transact((draft) => draft.put('bridge', { id, name: 'one', adminUp: true }))
  const done = await Promise.allSettled([put('a'), put('b')])
  for (const result of done)
    t.is(result.status === 'rejected' ? Object(result.reason).code : result.status, 'UNREACHABLE')
  t.is((await store.transact((draft) => draft.get('bridge', 'br')?.id)).value, 'br')
  // An object that the replica lacks may have been created since the replica was written.
  const absent = store.transact((draft) => draft.delete('bridge', 'unknown'))
  await t.throwsAsync(absent, { code: 'UNREACHABLE' })
  await store.close()
})
