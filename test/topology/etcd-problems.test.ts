/** The problems of an etcd store that can be read: objects that it ignores, and a lease that it cannot renew. */
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { ObjectDecoder } from '../../topology/store/etcd/decode.ts'
import { Lease } from '../../topology/store/etcd/lease.ts'
import { Objects } from '../../topology/store/objects.ts'

const key = '/midonet/v1/bridge/b'
const valid = JSON.stringify({ id: 'b', adminUp: true })
const invalid = JSON.stringify({ id: 'b', adminUp: 'perhaps' })

test('an unreadable object is a problem until it is corrected or deleted', (t) => {
  const decoder = new ObjectDecoder(new Objects())
  const remedies = [
    () => decoder.decode(key, valid),
    () => decoder.decode(key, undefined),
    () => decoder.differences([]),
    () => decoder.forget(key),
  ]
  for (const remedy of remedies) {
    t.deepEqual(decoder.decode(key, invalid), [])
    t.like(decoder.problem, { code: 'store-objects-ignored', count: 1 })
    t.regex(JSON.stringify(decoder.problem), /bridge b: .*adminUp/)
    remedy()
    t.is(decoder.problem, undefined)
  }
})

test('a lease that cannot be renewed is a problem until it is held again', async (t) => {
  let isFailing = false
  const client = {
    async grantLease() {
      if (isFailing) throw new Error('permission denied')
    },
    renewLease: async () => 0,
  }
  const lease = new Lease(client, 'h1', 8)
  t.teardown(() => lease.close())
  await lease.take()
  isFailing = true
  while (lease.problem === undefined) await sleep(2)
  t.deepEqual(lease.problem, { code: 'store-lease-failed', reason: 'permission denied' })
  isFailing = false
  while (lease.problem !== undefined) await sleep(2)
})
