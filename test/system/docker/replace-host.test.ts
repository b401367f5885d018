/** The removal, return and replacement of a host, with the commands of docs/how-to/replace-a-host.md. */

import { execFileSync } from 'node:child_process'
import test from 'ava'
import { remedyIn } from '../../lab/cluster/commands.ts'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import { timers } from '../../lab/timers.ts'
import { eventually, waitFor } from '../../wait.ts'

test.serial('a dead host is replaced at its address, and removed', async (t) => {
  const cluster = await DockerCluster.start(t, 2, timers({ lease: 3_000 }))
  const h0 = cluster.engine(0)
  for (const index of [0, 1]) await cluster.network(index, 'shop', '10.7.0.0/24')
  await cluster.container(0, 'web', 'shop')
  const address = await cluster.container(1, 'db', 'shop')
  const names = async () => (await h0.exec('web', 'cat', '/etc/hosts')).stdout
  await eventually(t, names, /\bdb\b/)
  const refusal = async (name: string) => (await h0.midonet('host', 'remove', name)).stderr
  t.regex(await refusal('h1'), /h1 is running; stop it first, or use --force/)
  t.regex(await refusal('h0'), /h0 is this host/)
  t.regex(await refusal('h7'), /no host is named h7/)

  const { id } = (await cluster.engine(1).status()).host
  await cluster.engine(1).close()
  const underlay = () => execFileSync('ip', ['-n', 'hs-net', 'link']).toString()
  await waitFor('the end of its link', underlay, (text) => !text.includes('hs-2'))
  const h1 = await cluster.boot(1)
  const problems = async () => (await h1.status()).problems.join('\n')
  await eventually(t, problems, new RegExp(`h1 is down.*: midonet host remove ${id}$`))
  const list = async () => (await h0.midonet('host', 'list')).stdout
  await eventually(t, list, /h1 +alive +0 +default 192\.168\.77\./)
  t.regex(await list(), new RegExp(`${id} +h1 +down +\\d+ +-`))
  t.regex(await refusal('h1'), new RegExp(`several hosts; use an id: .*${id} \\(down\\)`))

  const { stdout } = await h1.midonet('host', 'remove', id, '--json')
  t.deepEqual(JSON.parse(stdout), { id, name: 'h1', endpoints: 1, networks: 1 })
  await eventually(t, names, (text) => !/\bdb\b/.test(text))
  await cluster.network(1, 'shop', '10.7.0.0/24')
  // A released address rests for a while, unless it is requested.
  t.is(await cluster.container(1, 'db', 'shop', '--ip', address), address)
  await waitFor('the new host', () => h0.reaches('web', address, 1), true)
  for (const index of [0, 1]) await eventually(t, () => cluster.codes(index), [])
  t.is((await h0.objects('host')).length, 2)
})

test.serial('a removed host that returns stops its ports until it is admitted', async (t) => {
  const cluster = await DockerCluster.start(t, 2, timers({ lease: 3_000 }))
  const [h0, h1] = [cluster.engine(0), cluster.engine(1)]
  for (const index of [0, 1]) await cluster.network(index, 'shop', '10.7.0.0/24')
  const web = await cluster.container(0, 'web', 'shop')
  const [db] = [await cluster.container(1, 'db', 'shop'), await cluster.container(1, 'job', 'shop')]
  t.true(await h1.reaches('job', db))
  await h1.stopAgent()
  await eventually(t, async () => (await h0.objects('hostAlive')).length, 1)
  const { stdout } = await h0.midonet('host', 'remove', 'h1')
  t.regex(stdout, /^removed host h1 \(.*\) with 2 endpoints and 1 network$/m)

  await h1.startAgent()
  await eventually(t, () => cluster.codes(1), ['host-removed'])
  await waitFor('the ports to stop', () => h1.reaches('job', db, 1), false)
  t.true(await h1.isBlocked('job', web))
  await t.throwsAsync(cluster.network(1, 'new', '10.9.0.0/24'), { message: /h1 was removed/ })
  t.deepEqual([(await h0.objects('host')).length, (await h0.objects('endpoint')).length], [1, 1])

  const admit = remedyIn((await h1.status()).problems.join(), /midonet (host admit \S+)/)
  t.is((await h0.midonet(...admit.split(' '))).code, 0)
  await eventually(t, async () => (await h0.objects('zoneMember')).length, 2)
  await h1.mustDocker('rm', '-f', 'db', 'job')
  await h1.mustDocker('network', 'rm', 'shop')
  await cluster.network(1, 'shop', '10.7.0.0/24')
  await cluster.container(1, 'again', 'shop')
  await waitFor('the other host', () => h1.reaches('again', web, 1), true)
  for (const index of [0, 1]) await eventually(t, () => cluster.codes(index), [])

  t.is((await h0.midonet('host', 'remove', 'h1', '--force')).code, 0)
  await eventually(t, () => cluster.codes(1), ['host-removed'])
  t.true(await h1.isBlocked('again', web))
  t.deepEqual([(await h0.objects('host')).length, (await h0.objects('hostAlive')).length], [1, 1])
})
