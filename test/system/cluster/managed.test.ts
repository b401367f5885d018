/** The life of a cluster of five real engines. Connections that are opened along the way must survive all of it. */
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { parseToken } from '../../../cluster/token.ts'
import { must } from '../../lab/cluster/commands.ts'
import {
  type DockerCluster,
  interrupt,
  killServices,
  startMachines,
} from '../../lab/cluster/docker-hosts.ts'
import { clusterOf, onUnderlay, settle, tokenIn } from '../../lab/cluster/state.ts'
import type { Engine } from '../../lab/engine.ts'
import { underlayOf } from '../../lab/hosts.ts'
import { timers } from '../../lab/timers.ts'
import { assertEchoes, Sockets, type Talk } from '../../lab/traffic/sockets.ts'
import { eventually } from '../../wait.ts'

const periods = { voterDown: 20_000, lease: 5_000 }
const init = ['cluster', 'init', '--no-encrypt', ...onUnderlay]
const folder = '/var/lib/midonet/cluster'
const slowMs = 120_000

let machines: DockerCluster | undefined
let engines: readonly Engine[] = []
let token = ''
const sockets: Sockets[] = []
const talks: Talk[] = []
/** The addresses of the running containers on the shared network. */
const addresses: string[] = []
/** The connections whose failure a background sender has seen. */
const broken: number[] = []
let sending: Promise<void> | undefined

/** Returns a machine by its name. */
function at(name: string | undefined): Engine {
  const found = engines[Number(name?.slice(1)) - 1]
  if (found === undefined) throw new RangeError(`no machine ${name}`)
  return found
}

async function socketsOf(engine: Engine, container: string): Promise<Sockets> {
  const opened = new Sockets(await engine.namespaceOf(container))
  sockets.push(opened)
  return opened
}

/** Starts a server, and returns its address. */
async function serve(engine: Engine, name: string, network: string): Promise<string> {
  await engine.sleeper(name, network)
  await (await socketsOf(engine, name)).serve(7000)
  return engine.address(name, network)
}

/** Starts a container on the shared network, and connects it to the first one. */
async function addContainer(t: ExecutionContext, host: string | undefined): Promise<void> {
  const [engine, name] = [at(host), `shop${addresses.length}`]
  await eventually(t, async () => (await clusterOf(engine))?.hasQuorum, true, slowMs)
  const address = await serve(engine, name, 'shop')
  t.false(addresses.includes(address), `${address} was given out twice`)
  addresses.push(address)
  talks.push(await (await socketsOf(engine, name)).connect(addresses[0] ?? '', 7000))
}

async function addLocalNetwork(engine: Engine, subnet: string, router: string): Promise<void> {
  const options = ['--subnet', subnet, '-o', `org.midonet.router=${router}`]
  await engine.mustDocker('network', 'create', '-d', 'midonet', ...options, 'own')
  const server = await serve(engine, 'server', 'own')
  await engine.sleeper('client', 'own')
  talks.push(await (await socketsOf(engine, 'client')).connect(server, 7000))
}

async function refuses(
  t: ExecutionContext,
  engine: Engine,
  words: readonly string[],
  message: RegExp,
) {
  const { code, stderr } = await engine.midonet(...words)
  t.regex(stderr, message)
  t.is(code, 1)
}

const hasBridge = async (engine: Engine, name: string) =>
  (await engine.objects('bridge').catch(() => [])).some((bridge) => bridge.name === name)

test.before(async (t) => {
  t.timeout(300_000)
  machines = await startMachines(5, { settings: timers(periods) })
  engines = machines.engines
  await addLocalNetwork(at('h1'), '10.1.0.0/24', 'first')
  await addLocalNetwork(at('h2'), '10.2.0.0/24', 'second')
  sending = (async () => {
    for (await sleep(0); sending !== undefined; await sleep(250))
      for (const [index, talk] of talks.entries())
        if (!broken.includes(index) && !(await talk.echoes())) broken.push(index)
  })()
})

let hasFailed = false

test.beforeEach((t) => {
  t.timeout(600_000)
  if (hasFailed) throw new Error('each test continues from the previous one, which has failed')
})

test.afterEach.always(async (t) => {
  if (t.passed || hasFailed) return void t.deepEqual(broken, [])
  hasFailed = true
  for (const engine of engines)
    t.log(engine.log('node'), (await engine.run('tail', '-n', '5', `${folder}/etcd.log`)).stdout)
})

test.after.always(async () => {
  sending = undefined
  for (const client of sockets) client.close()
  await machines?.close()
})

test.serial('init checks the host first, and each mistake has a remedy', async (t) => {
  const one = at('h1')
  if (
    !(await one.run('ip', 'link', 'add', 'probe', 'type', 'wireguard')).stderr.includes('Unknown')
  )
    await one.run('ip', 'link', 'delete', 'probe')
  else await refuses(t, one, ['cluster', 'init'], /no WireGuard.*--no-encrypt/)
  await refuses(
    t,
    one,
    [...init, '--address', '10.99.0.1'],
    /not an address of this host.*192\.168\.77\.1/,
  )
  await refuses(t, one, ['cluster', 'token'], /not in a cluster; run midonet cluster init/)
  await refuses(t, one, ['cluster', 'join', 'mn1_192.168.77.2_abc'], /token is incomplete/)
  const own = new Sockets(`/proc/${one.pid}/ns/net`)
  await own.serve(7380)
  await refuses(t, one, init, /needs TCP port 7380/)
  own.close()
  t.not((await one.run('ls', folder)).code, 0)
})

test.serial('init can be killed at each step and repeated', async (t) => {
  const one = at('h1')
  for (const step of [/^checked/, /^created the certificates/, /^created the store/])
    await interrupt(one, init, step)
  await interrupt(one, init, /^restarting/, 0.5)
  token = tokenIn(await must(one, ...init))
  t.regex(await must(one, ...init), /1 host and 1 voter[\s\S]*midonet cluster join mn1_/)
  t.is((await one.objects('endpoint')).length, 2)
  t.is((await one.run('find', folder, '-maxdepth', '1', '-perm', '/077')).stdout, '')
})

test.serial('a token can expire and be revoked, and identifies its cluster', async (t) => {
  const [one, other] = [at('h1'), at('h3')]
  const brief = await must(one, 'cluster', 'token', '--ttl', '1s', '-q')
  const revoked = await must(one, 'cluster', 'token', '-q')
  const { id } = parseToken(revoked)
  t.true((await must(one, 'cluster', 'token', 'list')).includes(id))
  await must(one, 'cluster', 'token', 'revoke', id)
  await refuses(t, other, ['cluster', 'join', revoked], /was revoked; get a new one/)
  const isListed = async () =>
    (await must(one, 'cluster', 'token', 'list')).includes(parseToken(brief).id)
  await eventually(t, isListed, false)
  await refuses(t, other, ['cluster', 'join', brief], /has expired/)
  await refuses(
    t,
    other,
    ['cluster', 'join', token.replace(/.{32}$/, '0'.repeat(32))],
    /is unknown/,
  )
  const foreign = token.replace(/_[0-9a-f]{32}_/, `_${'0'.repeat(32)}_`)
  await refuses(t, other, ['cluster', 'join', foreign], /belongs to another cluster/)
})

test.serial('a conflict is listed before anything changes', async (t) => {
  const [one, other] = [at('h1'), at('h3')]
  await other.mustDocker(
    'network',
    'create',
    '-d',
    'midonet',
    '-o',
    'org.midonet.router=first',
    'clash',
  )
  await refuses(t, other, ['cluster', 'join', token], /nothing was changed:\n.*router.*first/)
  t.is((await one.objects('host')).length, 1)
  t.regex((await other.status()).store.url, /^leveldb:/)
  await other.mustDocker('network', 'rm', 'clash')
})

test.serial('join can be killed at each step and repeated, and brings its networks', async (t) => {
  const [two, join] = [at('h2'), ['cluster', 'join', token]]
  for (const step of [/^checked/, /^received/, /^found no conflict/])
    await interrupt(two, join, step)
  await interrupt(two, join, /^restarting/, 0.5)
  t.regex(await must(two, ...join), /2 hosts and 1 voter/)
  t.regex(await must(two, ...join), /2 hosts and 1 voter/)
  t.is((await at('h1').objects('endpoint')).length, 4)
  await Promise.all(['h1', 'h2'].map((name) => must(at(name), 'network', 'create', 'shop')))
  for (const name of ['h1', 'h2']) await addContainer(t, name)
})

test.serial('three hosts join at once, and the cluster gets three voters', async (t) => {
  const names = ['h3', 'h4', 'h5']
  await Promise.all(names.map((name) => must(at(name), 'cluster', 'join', token)))
  for (const name of names) {
    await must(at(name), 'network', 'attach', 'shop')
    await addContainer(t, name)
  }
  const voters = await settle(at('h5'), 3, 5)
  t.regex(await must(at('h5'), 'cluster', 'status'), /5 hosts and 3 voters[\s\S]*keeps its quorum/)
  for (const [index, engine] of engines.entries()) {
    const hasKey = (await engine.run('test', '-e', `${folder}/ca.key`)).code === 0
    t.is(hasKey, voters.includes(`h${index + 1}`))
    const secret = token.slice(-32)
    t.false(engine.log('node').includes(secret))
    t.is((await engine.run('grep', '-rl', secret, '/var/lib/midonet')).stdout, '')
  }
  const url = `https://${underlayOf(Number(voters[0]?.slice(1)) - 1)}:7379`
  const read = [
    '--endpoints',
    url,
    '--cacert',
    `${folder}/ca.crt`,
    '--command-timeout',
    '2s',
    'get',
    '/midonet/head',
  ]
  t.not((await at('h5').run('etcdctl', ...read)).code, 0)
  const own = ['--cert', `${folder}/host.crt`, '--key', `${folder}/host.key`]
  t.regex((await at('h5').run('etcdctl', ...own, ...read)).stdout, /midonet\/head/)
})

test.serial('a spare host replaces a dead voter, which returns as a client', async (t) => {
  const [lost, kept] = await settle(at('h1'), 3, 5)
  await killServices(at(lost))
  const problems = async () => (await at(kept).status()).problems.join()
  await eventually(t, problems, new RegExp(`the voter ${lost} is down`), slowMs)
  t.false((await settle(at(kept), 3, 4)).includes(lost ?? ''))
  await at(lost).startAgent()
  await addContainer(t, lost)
  const leftovers = () => at(lost).run('sh', '-c', `ls -d ${folder}/ca.key ${folder}/etcd-*`)
  await eventually(t, async () => (await leftovers()).stdout, '')
})

test.serial('a voter recovers the cluster after the others are lost', async (t) => {
  const [kept, ...lost] = await settle(at('h1'), 3, 5)
  t.regex((await at(kept).midonet('cluster', 'recover')).stderr, /nothing to recover/)
  await Promise.all(lost.map((name) => killServices(at(name))))
  const status = async () => (await at(kept).midonet('cluster', 'status')).stdout
  await eventually(t, status, /no quorum[\s\S]*midonet cluster recover/)
  await must(at(kept), 'cluster', 'recover')
  await settle(at(kept), 3, 3)
  // Together the old voters have a quorum of their own.
  await Promise.all(lost.map((name) => at(name).startAgent()))
  await settle(at(kept), 3, 5)
  for (const name of lost) await addContainer(t, name)
})

test.serial('a restore returns the configuration and keeps the newer containers', async (t) => {
  const [voter] = await settle(at('h1'), 3, 5)
  const file = '/var/lib/midonet/backup.json'
  await must(at(voter), 'cli', '-e', 'bridge create name older')
  await must(at(voter), 'cluster', 'backup', file)
  await must(at(voter), 'cli', '-e', 'bridge older delete', '-e', 'bridge create name newer')
  for (const name of ['h2', 'h4']) await addContainer(t, name)
  await refuses(t, at(voter), ['cluster', 'restore', file], /add --force/)
  await at(voter).run('sh', '-c', `head -c 2000 ${file} >${file}.cut`)
  await refuses(t, at(voter), ['cluster', 'restore', '--force', `${file}.cut`], /incomplete/)
  await must(at(voter), 'cluster', 'restore', '--force', file)
  await addContainer(t, voter)
  await settle(at(voter), 3, 5)
  for (const engine of engines) await eventually(t, () => hasBridge(engine, 'older'), true)
  t.false(await hasBridge(at('h5'), 'newer'))
  for (const name of ['h1', 'h3']) await addContainer(t, name)
  t.is((await at('h1').objects('endpoint')).length, addresses.length + 4)
})

test.serial('the cluster starts again after every certificate has expired', async (t) => {
  const voters = await settle(at('h1'), 3, 5)
  const read = async (engine: Engine, name: string) =>
    (await engine.run('cat', `${folder}/${name}`)).stdout
  const authority = {
    certificate: await read(at(voters[0]), 'ca.crt'),
    key: await read(at(voters[0]), 'ca.key'),
  }
  const { issue } = await import('../../../cluster/x509.js')
  const ids = await Promise.all(engines.map(async (engine) => (await engine.status()).host.id))
  await Promise.all(engines.map(killServices))
  for (const [index, engine] of engines.entries()) {
    const subject = {
      host: ids[index] ?? '',
      addresses: [underlayOf(index)],
      publicKey: await read(engine, 'host.key'),
    }
    await engine.run(
      'sh',
      '-c',
      `printf %s "$0" >${folder}/host.crt`,
      await issue(authority, subject, 0),
    )
  }
  await Promise.all(engines.map((engine) => engine.startAgent()))
  t.deepEqual(await settle(at('h1'), 3, 5), voters)
  for (const engine of engines) {
    const expires = async () => Date.parse((await clusterOf(engine))?.certificateExpires ?? '')
    await eventually(t, expires, (ms) => ms > Date.now() + 300 * 86_400_000)
  }
  await addContainer(t, 'h5')
  for (const engine of engines)
    await eventually(t, async () => (await engine.status()).problems, [], slowMs)
})

test.serial('no connection was lost', async (t) => {
  const sender = sending
  sending = undefined
  await sender
  t.deepEqual(broken, [])
  await assertEchoes(t, talks)
})
