/** Transactions whose reply is lost, against an etcd in memory. */
import test from 'ava'
import { unreachable } from '../../topology/store/etcd/error.ts'
import { ScaleWorld } from './scale.ts'

test('a commit that the watch has confirmed is not sent again', async (t) => {
  const world = new ScaleWorld({ hosts: 1, ports: 0, networkPorts: 1, networkHosts: 1 })
  const { client, store } = await world.openWhole(0)
  const send = client.txn.bind(client)
  let sentCount = 0
  client.txn = async (compare, operations) => {
    if (sentCount++ === 0) await send(compare, operations)
    await world.clock.sleep(100)
    throw unreachable('the connection was closed')
  }
  await world.settle(() =>
    store.transact((draft) => draft.put('bridge', { id: 'a', adminUp: true })),
  )
  await world.clock.until(() => sentCount > 1, 20_000)
  t.is(sentCount, 1)
  await world.close()
})
