/** The problem of an etcd store that cannot renew its lease. */
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { Lease } from '../../topology/store/etcd/lease.ts'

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
