/** Single hosts that merge their topologies into a real etcd. */
import test from 'ava'
import { mergeTopology } from '../../../backup/merge.ts'
import { networkCalls } from '../../../driver/plugin/network-driver.ts'
import { openMemoryStore } from '../../../topology/store/memory.ts'
import { openStore } from '../../../topology/store/open.ts'
import { contents, contextOn, dockerId, endpointBody, networkBody } from '../../driver/agent.ts'
import { EtcdCluster } from '../../lab/etcd/etcd-cluster.ts'

/** Returns a topology with 200 containers that have policies, and a chain of `rules` rules. */
async function topologyOf(index: number, rules: number) {
  const [store, host, id] = [await openMemoryStore(), `h${index}`, dockerId(index)]
  const call = (name: string, body: object) =>
    networkCalls[`NetworkDriver.${name}`]?.(contextOn(store, host), body)
  await store.transact((draft) => {
    draft.put('host', { id: host, name: host })
    draft.put('chain', { id: host, name: host })
    for (let position = 0; position < rules; position++)
      draft.put('rule', {
        id: `${host}-${position}`,
        chain: host,
        position,
        action: { kind: 'drop' },
      })
  })
  await call('CreateNetwork', networkBody({ id, subnet: '10.1.0.0/24' }))
  const options = { 'org.midonet.ingress': 'any:80' }
  for (let at = 2; at < 202; at++)
    await call(
      'CreateEndpoint',
      endpointBody(id, dockerId(index * 1000 + at), `10.1.0.${at}/24`, { options }),
    )
  return { store, host }
}

test('three hosts merge at once, with chains around the size of a transaction', async (t) => {
  t.timeout(180_000)
  const etcd = await EtcdCluster.start(1)
  const clients = await Promise.all([1, 2, 3].map(() => openStore(etcd.url)))
  t.teardown(async () => {
    await Promise.all(clients.map((client) => client.close()))
    await etcd.stop()
  })
  const expected = new Set<string>()
  await Promise.all(
    clients.map(async (cluster, at) => {
      const { store, host } = await topologyOf(at + 1, (cluster.changesMax ?? 0) + at - 2)
      for (const name of contents(store)) expected.add(name)
      await mergeTopology(cluster, store, host)
    }),
  )
  const reader = await openStore(etcd.url)
  clients.push(reader)
  t.deepEqual(contents(reader).toSorted(), [...expected].sort())
  t.deepEqual(reader.get('chain', 'h3'), { id: 'h3', name: 'h3' })
})
