/** An agent whose etcd has the objects of a later version, or the announcement of an earlier one. */
import test from 'ava'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import { eventually } from '../../wait.ts'

test.serial('a rule that cannot be read closes its ports, also without etcd', async (t) => {
  const cluster = await DockerCluster.start(t, 1)
  const engine = cluster.engine(0)
  const rule = { id: 'deny', chain: 'open', position: 1, action: { kind: 'drop' }, newField: true }
  const key = '/midonet/v1/rule/deny'
  await cluster.network(0, 'shop', '10.7.0.0/24')
  await engine.put(
    ['chain', { id: 'open', name: 'open' }],
    ['rule', { id: 'all', chain: 'open', position: 2, action: { kind: 'accept' } }],
  )
  await cluster.container(0, 'client', 'shop')
  const other = await cluster.container(0, 'other', 'shop')
  const label = '--label=org.midonet.security-groups=open'
  const member = await cluster.container(0, 'member', 'shop', label)
  const reached = async () => ({
    member: await engine.reaches('client', member, 1),
    other: await engine.reaches('client', other, 1),
  })
  await eventually(t, reached, { member: true, other: true })

  cluster.etcd.ctl('put', key, JSON.stringify(rule))
  await eventually(t, reached, { member: false, other: true })
  t.deepEqual(await cluster.codes(0), ['store-objects-ignored'])

  await engine.stopAgent()
  await cluster.etcd.kill(0)
  await engine.startAgent()
  t.deepEqual(await reached(), { member: false, other: true })

  cluster.etcd.run(0)
  await cluster.etcd.healthy()
  cluster.etcd.ctl('del', key)
  await eventually(t, reached, { member: true, other: true })
  await eventually(t, () => cluster.codes(0), [])
})

test.serial('an agent does not start beside one that is older than the last release', async (t) => {
  const cluster = await DockerCluster.start(t, 1)
  const engine = cluster.engine(0)
  await cluster.network(0, 'shop', '10.7.0.0/24')
  await cluster.container(0, 'client', 'shop')
  const server = await cluster.container(0, 'server', 'shop')
  await engine.stopAgent()
  const since = '2026-01-01T00:00:00.000Z'
  const objects = {
    host: { name: 'h-old' },
    hostAlive: { since },
    hostFormat: { since, format: 8 },
  }
  for (const [kind, fields] of Object.entries(objects))
    cluster.etcd.ctl('put', `/midonet/v1/${kind}/old`, JSON.stringify({ id: 'old', ...fields }))
  // An agent that starts restores its table.
  await engine.sh('nft flush ruleset')
  const tables = () => engine.sh('nft list tables')

  await t.throwsAsync(engine.startAgent())
  t.regex(engine.log('node'), /the agent on h-old is older than 0\.3\.0 .*upgrade all hosts/)
  t.notRegex(await tables(), /midonet/)
  t.true(await engine.reaches('client', server))

  cluster.etcd.ctl('del', '/midonet/v1/hostAlive/old')
  await engine.startAgent()
  await eventually(t, tables, /midonet/)
})
