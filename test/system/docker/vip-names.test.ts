/** The names of VIPs and of replicas in the containers of two hosts, and the routes to the VIPs. */

import { text } from 'node:stream/consumers'
import test from 'ava'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import { type Engine, image } from '../../lab/engine.ts'
import { eventually, waitFor } from '../../wait.ts'

let cluster: DockerCluster

test.before(async () => {
  cluster = await DockerCluster.open(2)
  for (const index of [0, 1]) await cluster.network(index, 'shop', '10.7.0.0/24')
})
test.afterEach.always(async (t) => {
  cluster.logFailure(t)
  for (const engine of cluster.engines) await engine.sh('docker ps -aq | xargs -r docker rm -f')
})
test.after.always(() => cluster?.close())

const server = [
  'sh',
  '-c',
  'hostname >/www/index.html; trap exit TERM; httpd -p 80 -h /www; sleep 600 & wait',
]

function serve(engine: Engine, name: string, network: string, ...flags: string[]) {
  const named = ['--name', name, '--hostname', name, '--network', network]
  return engine.mustDocker('run', '-d', ...named, ...flags, image, ...server)
}

/** Starts a web server behind a VIP, and returns the address of the VIP. */
async function member(engine: Engine, name: string, network: string, ...flags: string[]) {
  await serve(engine, `${name}-1`, network, '--label', `org.midonet.vip=${name}`, ...flags)
  const pool = await poolOf(engine, name)
  const members = async () =>
    (await engine.objects('poolMember')).filter((one) => one.pool === pool)
  await waitFor('a ready member', members, (all) => all.some(({ unready }) => !unready))
  return String((await engine.objects('vip')).find((vip) => vip.pool === pool)?.address)
}

async function poolOf(engine: Engine, name: string) {
  return (await engine.objects('balancerPool')).find(({ peerNames }) => `${peerNames}` === name)?.id
}

const asked = (name: string) => `nslookup -type=a ${name} 127.0.0.11 | sed -n 's/^Address: //p'`
const resolved = (name: string) =>
  `ping -c1 -W1 ${name} 2>&1 | sed -n 's/^PING.*(\\([0-9.]*\\)):.*/\\1/p'`

async function run(engine: Engine, container: string, script: string): Promise<string> {
  return (await engine.exec(container, 'sh', '-c', script)).stdout.trim()
}

const fetched = (host: string) => `timeout 3 wget -qO- http://${host}/`
const routes = "ip route | grep ^198.19 | cut -d' ' -f1-3"

test.serial(
  'the name of a VIP replaces its containers on each host, also without the agent',
  async (t) => {
    const [h0, h1] = [cluster.engine(0), cluster.engine(1)]
    const listed = ['--dns', dnsProxyAddress, '--label', 'org.midonet.egress=example.com:443']
    await h0.sleeper('near', 'shop')
    await h0.sleeper('listed', 'shop', ...listed)
    await h1.sleeper('far', 'shop')
    const address = await member(h0, 'api', 'shop', '--network-alias', 'api')
    const clients = [
      [h0, 'near'],
      [h0, 'listed'],
      [h0, 'api-1'],
      [h1, 'far'],
    ] as const
    for (const [engine, client] of clients)
      for (const name of ['api', 'API.shop'])
        await eventually(t, () => run(engine, client, asked(name)), address)
    for (const [engine, client] of clients)
      t.deepEqual(
        (await run(engine, client, 'grep -w api /etc/hosts | grep -v api-1')).split(' #')[0],
        `${address} api api.shop`,
      )
    t.is(await run(h1, 'far', fetched('api')), 'api-1')
    t.is(await run(h1, 'far', routes), '')
    t.is(await run(h1, 'far', asked('api-1')), await h0.address('api-1', 'shop'))
    await h1.stopAgent('KILL')
    t.is(await run(h1, 'far', resolved('api.shop')), address)
    await h1.startAgent()
    await eventually(t, () => run(h1, 'far', asked('api')), address)
    for (const index of [0, 1]) await eventually(t, () => cluster.codes(index), [])
  },
)

test.serial('the first lookup of a container finds a VIP, on a network of one host', async (t) => {
  const h0 = cluster.engine(0)
  await h0.mustDocker('network', 'create', '-d', 'midonet', '--subnet', '10.8.0.0/24', 'solo')
  const address = await member(h0, 'first', 'solo', '--network-alias', 'first')
  for (const script of [asked('first'), resolved('first')])
    for (let round = 0; round < 5; round++) {
      const words = ['run', '--rm', '--network', 'solo', image, 'sh', '-c', script]
      t.is((await h0.mustDocker(...words)).trim(), address)
    }
})

test.serial(
  "a member finds its VIP at once, which leaves another project's container its name",
  async (t) => {
    const [h0, h1] = [cluster.engine(0), cluster.engine(1)]
    const lookup = async (engine: Engine, name: string, ...flags: string[]) => {
      const words = ['run', '--rm', '--network', 'shop', ...flags, image, 'sh', '-c', asked(name)]
      return (await engine.mustDocker(...words)).trim()
    }
    const inProject = (project: string) =>
      [`project=${project}`, 'service=db', 'config-hash=1'].flatMap((label) => [
        '--label',
        `com.docker.compose.${label}`,
      ])
    const plain = await cluster.container(0, 'db', 'shop')
    await h1.sleeper('client', 'shop')
    await waitFor('the remote name', () => run(h1, 'client', asked('db')), plain)
    const labelled = [...inProject('blog'), '--label', 'org.midonet.vip=db']
    const address = await lookup(h1, 'db', ...labelled)
    t.regex(address, /^198\.19\./)
    await h1.sleeper('member', 'shop', ...labelled)
    for (const engine of [h0, h1]) {
      await eventually(t, () => lookup(engine, 'blog_db'), address)
      t.is(await lookup(engine, 'db', ...inProject('blog')), address)
      t.is(await lookup(engine, 'db', ...inProject('wiki')), plain)
    }
    await h0.mustDocker('rm', '-f', 'db')
    await eventually(t, () => run(h1, 'client', asked('db')), address)
  },
)

test.serial('a container has a route to each VIP that its default route may miss', async (t) => {
  const h0 = cluster.engine(0)
  const create = (name: string, subnet: string, ...flags: string[]) =>
    h0.mustDocker('network', 'create', '-d', 'midonet', '--subnet', subnet, ...flags, name)
  await create('a-front', '10.9.0.0/24')
  await create('back', '10.10.0.0/24')
  await create('closed', '10.11.0.0/24', '--internal')
  await create('docker', '10.12.0.0/24', '-o', 'org.midonet.gateway=docker')
  for (const network of ['back', 'closed', 'docker']) {
    const name = `on-${network}`
    await h0.sleeper(name, network)
    if (network === 'back') await h0.mustDocker('network', 'connect', 'a-front', name)
    await member(h0, `to-${network}`, network)
    await eventually(t, () => run(h0, name, fetched(`to-${network}`)), `to-${network}-1`)
    const words = ['--name', `new-${network}`, '--network', network, image, 'sh', '-c']
    await h0.mustDocker('create', ...words, fetched(`to-${network}`))
    if (network === 'back') await h0.mustDocker('network', 'connect', 'a-front', 'new-back')
    t.is((await h0.mustDocker('start', '-a', `new-${network}`)).trim(), `to-${network}-1`)
  }
  t.regex(await run(h0, 'on-back', routes), /^198\.19\.\S+ via 10\.10\.0\.1$/)
  await h0.mustDocker('network', 'disconnect', 'a-front', 'on-back')
  await eventually(t, () => run(h0, 'on-back', routes), '')
  await h0.mustDocker('network', 'connect', 'a-front', 'on-back')
  t.is(await run(h0, 'on-back', fetched('to-back')), 'to-back-1')
  await h0.mustDocker('network', 'connect', 'closed', 'on-back')
  t.is(await run(h0, 'on-back', fetched('to-closed')), 'to-closed-1')

  await h0.mustDocker('rm', '-f', 'to-closed-1')
  const id = await poolOf(h0, 'to-closed')
  const operations = [{ op: 'delete', kind: 'balancerPool', id, cascade: true }]
  await h0.post('/v1/transaction', { operations })
  await eventually(t, () => run(h0, 'on-closed', `${routes}; grep to-closed /etc/hosts`), '')
  t.deepEqual(await cluster.codes(0), [])
})

/** Looks `web` up with the C library and at Docker's address until its input ends. Prints the counts of the results. */
const lookups = `const dns = require('node:dns').promises
const direct = new dns.Resolver({ timeout: 3000, tries: 1 })
direct.setServers(['127.0.0.11'])
const counts = {}
let isOver = false
process.stdin.on('end', () => (isOver = true)).resume()
setTimeout(() => (isOver = true), 300000).unref()
const repeat = async (kind, ask) => {
  while (!isOver) {
    const key = kind + ' ' + (await ask().catch((error) => error.code))
    counts[key] = (counts[key] ?? 0) + 1
    await new Promise((resolve) => setTimeout(resolve, 5))
  }
}
Promise.all([
  repeat('libc', async () => (await dns.lookup('web', 4)).address),
  repeat('direct', async () => (await direct.resolve4('web'))[0]),
]).then(() => console.log(JSON.stringify(counts)))`

test.serial(
  'no lookup fails while the local replica of a name is stopped, killed or replaced',
  async (t) => {
    const [h0, h1] = [cluster.engine(0), cluster.engine(1)]
    const [near, far] = ['10.7.0.100', '10.7.0.101']
    const replica = (engine: Engine, address: string) =>
      serve(engine, 'replica', 'shop', '--network-alias', 'web', '--ip', address)
    await h0.sleeper('client', 'shop')
    await replica(h1, far)
    await waitFor('the remote replica', () => run(h0, 'client', asked('web')), far)
    // The machine's Node.js runs with the container's network and name files.
    const file = (name: string) => h0.mustDocker('inspect', '-f', `{{.${name}Path}}`, 'client')
    const script = 'mount --bind $1 /etc/hosts; mount --bind $2 /etc/resolv.conf; exec "$3" -e "$4"'
    const words = [
      (await file('Hosts')).trim(),
      (await file('ResolvConf')).trim(),
      process.execPath,
      lookups,
    ]
    const enter = ['-t', await h0.pidOf('client'), '-n', 'unshare', '-m']
    const client = h0.spawn('nsenter', ...enter, 'sh', '-ec', script, 'sh', ...words)
    const output = text(client.stdout ?? process.stdin)
    for (const command of ['stop', 'kill', 'restart', 'stop', 'kill']) {
      await replica(h0, near)
      await waitFor('the local replica', () => run(h0, 'client', asked('web')), near)
      await h0.mustDocker(command, 'replica')
      if (command !== 'restart') t.is(await run(h0, 'client', fetched('web')), 'replica')
      await h0.mustDocker('rm', '-f', 'replica')
    }
    client.stdin?.end()
    const counts = JSON.parse(await output)
    t.log(counts)
    const expected = ['direct', 'libc'].flatMap((kind) => [`${kind} ${near}`, `${kind} ${far}`])
    t.deepEqual(Object.keys(counts).sort(), expected)
  },
)
