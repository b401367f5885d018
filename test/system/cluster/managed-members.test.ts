/** Hosts that change their address, leave, are removed or replace the whole cluster. */
import test from 'ava'
import type { Engine } from '../../lab/engine.ts'
import { underlayOf } from '../../lab/hosts.ts'
import {
  clusterOf,
  killServices,
  must,
  onUnderlay,
  settle,
  startMachines,
  stopMachines,
  tokenIn,
} from '../../lab/managed-cluster.ts'
import { timers } from '../../lab/timers.ts'
import { eventually } from '../../wait.ts'

const folder = '/var/lib/midonet/cluster'
const periods = { lease: 5_000, certificate: 90_000, snapshot: 5_000 }
let engines: readonly Engine[] = []
let [one, two, three] = [] as unknown as [Engine, Engine, Engine]
let token = ''

test.before(async (t) => {
  t.timeout(300_000)
  engines = await startMachines(3, timers(periods))
  ;[one, two, three] = engines as [Engine, Engine, Engine]
  token = tokenIn(await must(one, 'cluster', 'init', '--no-encrypt', ...onUnderlay))
  await must(two, 'cluster', 'join', token)
  for (const [index, engine] of [one, two].entries()) {
    await must(engine, 'network', 'create', 'shop')
    await engine.sleeper(`shop${index}`, 'shop')
  }
})

let hasFailed = false

test.beforeEach((t) => {
  t.timeout(600_000)
  if (hasFailed) throw new Error('each test continues from the previous one, which has failed')
})

test.afterEach.always((t) => {
  if (!t.passed && !hasFailed) for (const engine of engines) t.log(engine.log('node'))
  hasFailed ||= !t.passed
})

test.after.always(() => stopMachines(engines))

test.serial('the only voter can change its address', async (t) => {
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
  token = await must(two, 'cluster', 'token', '-q')
})

test.serial(
  'the only voter hands over its vote, leaves with its containers and joins again',
  async (t) => {
    t.regex(await must(one, 'cluster', 'leave'), /single host/)
    t.deepEqual(await settle(two, 1, 1), ['h2'])
    t.is((await two.objects('endpoint')).length, 1)
    t.is((await one.objects('endpoint')).length, 1)
    const [network] = await one.objects('network')
    const gateway = JSON.stringify(network?.subnets).match(/"gateway":"([\d.]+)/)?.[1] ?? ''
    t.true(await one.reaches('shop0', gateway))
    token = await must(two, 'cluster', 'token', '-q')
    await must(one, 'cluster', 'join', token)
    const address = await one.address('shop0', 'shop')
    await eventually(t, () => two.reaches('shop1', address, 1), true)
  },
)

test.serial('certificates renew themselves without a restart', async (t) => {
  const state = async () => ({ ...(await clusterOf(one)), upS: (await one.status()).upS })
  const before = await state()
  const expiredMs = Date.parse(before.certificateExpires ?? '')
  await eventually(t, Date.now, (ms) => ms > expiredMs + 1_000, 120_000)
  const after = await state()
  t.true(after.hasQuorum)
  t.true(after.upS > before.upS + 20)
  t.deepEqual(after.problems, [])
})

test.serial('a removed voter loses its vote and its certificate', async (t) => {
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
  const url = `https://${underlayOf(voter === 'h1' ? 8 : 1)}:7379`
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
  const [name] = await settle(one, 1, 2)
  const [lost, kept] = name === 'h1' ? [one, two] : [two, one]
  const snapshot = (await lost.run('cat', (await clusterOf(lost))?.lastSnapshot?.path ?? '')).stdout
  await killServices(lost)
  await three.run('sh', '-c', 'printf %s "$0" >/run/snapshot.json', snapshot)
  await three.run('rm', '-r', '/var/lib/midonet/host-id', '/var/lib/midonet/store')
  await three.stopAgent()
  await three.startAgent()
  await must(three, 'cluster', 'restore', '/run/snapshot.json', ...onUnderlay)
  await must(three, 'host', 'remove', name ?? '')
  t.deepEqual(await settle(three, 1, 2), ['h3'])
  await must(three, 'network', 'attach', 'shop')
  await three.sleeper('shop2', 'shop')
  const address = await kept.address(kept === one ? 'shop0' : 'shop1', 'shop')
  await eventually(t, () => three.reaches('shop2', address, 1), true)
})
