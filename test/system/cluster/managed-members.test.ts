/** Hosts that change their address, leave, are removed or replace the whole cluster. */
import test, { type ExecutionContext } from 'ava'
import { must } from '../../lab/cluster/commands.ts'
import { killServices, startMachines } from '../../lab/cluster/docker-hosts.ts'
import { clusterOf, onUnderlay, settle, tokenIn } from '../../lab/cluster/state.ts'
import type { Engine } from '../../lab/engine.ts'
import { underlayOf } from '../../lab/hosts.ts'
import { timers } from '../../lab/timers.ts'
import { eventually } from '../../wait.ts'

const folder = '/var/lib/midonet/cluster'
const periods = { lease: 5_000, certificate: 90_000, snapshot: 5_000 }

/** Starts machines that end with the test. The first two form a cluster, and each has a container on `shop`. */
async function formCluster(t: ExecutionContext, count: 2 | 3) {
  t.timeout(600_000)
  const machines = await startMachines(count, { settings: timers(periods) })
  machines.closeAfter(t)
  const one = machines.engine(0)
  const two = machines.engine(1)
  const token = tokenIn(await must(one, 'cluster', 'init', '--no-encrypt', ...onUnderlay))
  await must(two, 'cluster', 'join', token)
  for (const [index, engine] of [one, two].entries()) {
    await must(engine, 'network', 'create', 'shop')
    await engine.sleeper(`shop${index}`, 'shop')
  }
  return { machines, one, two, token }
}

test.serial('the only voter can change its address', async (t) => {
  const { one, two } = await formCluster(t, 2)
  const change = `ip address delete ${underlayOf(0)}/24 dev under0; ip address add ${underlayOf(8)}/24 dev under0`
  await one.run('sh', '-c', change)
  const voter = async () => (await clusterOf(two))?.hosts.find(({ role }) => role === 'voter')
  await eventually(
    t,
    voter,
    (host) => host?.address === underlayOf(8) && host.etcd === 'up',
    90_000,
  )
  const address = await one.address('shop0', 'shop')
  await eventually(t, () => two.reaches('shop1', address, 1), true)
  t.true((await must(two, 'cluster', 'token', '-q')).includes(`_${underlayOf(8)}_`))
})

test.serial(
  'the only voter hands over its vote, leaves with its containers and joins again',
  async (t) => {
    const { one, two } = await formCluster(t, 2)
    t.regex(await must(one, 'cluster', 'leave'), /single host/)
    t.deepEqual(await settle(two, 1, 1), ['h2'])
    t.is((await two.objects('endpoint')).length, 1)
    t.is((await one.objects('endpoint')).length, 1)
    const [network] = await one.objects('network')
    const gateway = JSON.stringify(network?.subnets).match(/"gateway":"([\d.]+)/)?.[1] ?? ''
    t.true(await one.reaches('shop0', gateway))
    const token = await must(two, 'cluster', 'token', '-q')
    await must(one, 'cluster', 'join', token)
    const address = await one.address('shop0', 'shop')
    await eventually(t, () => two.reaches('shop1', address, 1), true)
  },
)

test.serial('certificates renew themselves without a restart', async (t) => {
  const { two } = await formCluster(t, 2)
  const state = async () => ({ ...(await clusterOf(two)), upS: (await two.status()).upS })
  const before = await state()
  const expiredMs = Date.parse(before.certificateExpires ?? '')
  await eventually(t, Date.now, (ms) => ms > expiredMs + 1_000, 120_000)
  const after = await state()
  t.true(after.hasQuorum)
  t.true(after.upS > before.upS + 20)
  t.deepEqual(after.problems, [])
})

test.serial('a removed voter loses its vote and its certificate', async (t) => {
  const { machines, one, two, token } = await formCluster(t, 3)
  const three = machines.engine(2)
  await must(three, 'cluster', 'join', token)
  await settle(one, 3, 3)
  await killServices(three)
  await must(one, 'host', 'remove', '--force', 'h3')
  const [voter] = await settle(one, 1, 2)
  t.regex((await one.midonet('host', 'admit', 'h3')).stderr, /needs a new certificate/)
  await three.startAgent()
  await eventually(
    t,
    async () => (await three.status()).problems.join(),
    /removed from its cluster/,
  )
  const url = `https://${underlayOf(voter === 'h1' ? 0 : 1)}:7379`
  const files = [
    '--cacert',
    `${folder}/ca.crt`,
    '--cert',
    `${folder}/host.crt`,
    '--key',
    `${folder}/host.key`,
  ]
  const read = (engine: Engine) =>
    engine.run(
      'etcdctl',
      '--endpoints',
      url,
      ...files,
      '--command-timeout',
      '3s',
      'get',
      '/midonet/head',
    )
  t.is((await read(one)).code, 0)
  t.not((await read(three)).code, 0)
  const log = (voter === 'h1' ? one : two).run('cat', `${folder}/etcd.log`)
  t.regex((await log).stdout, /revoked/)
  await must(three, 'cluster', 'leave')
})

test.serial('a new host restores a snapshot after the only voter is lost', async (t) => {
  const { machines, one, two } = await formCluster(t, 3)
  const three = machines.engine(2)
  t.deepEqual(await settle(one, 1, 2), ['h1'])
  const address = await two.address('shop1', 'shop')
  const readSnapshot = async () =>
    (await one.run('cat', (await clusterOf(one))?.lastSnapshot?.path ?? '')).stdout
  const snapshot = await eventually(t, readSnapshot, (text) => text.includes(`${address}/`))
  await killServices(one)
  await three.run('sh', '-c', 'printf %s "$0" >/run/snapshot.json', snapshot)
  await must(three, 'cluster', 'restore', '/run/snapshot.json', ...onUnderlay)
  await must(three, 'host', 'remove', 'h1')
  t.deepEqual(await settle(three, 1, 2), ['h3'])
  await must(three, 'network', 'attach', 'shop')
  await three.sleeper('shop2', 'shop')
  await eventually(t, () => three.reaches('shop2', address, 1), true)
})
