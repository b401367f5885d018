/** The VIP label, and the members that follow containers, on one host. */
import anyTest, { type ExecutionContext, type TestFn } from 'ava'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { Client, failed, serverCommand, serviceFlags } from '../../lab/docker/replicas.ts'
import { Engine, image } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

const test = (anyTest as TestFn).serial
let engine: Engine
let networks = 0

anyTest.before(async () => {
  engine = await Engine.start()
})
anyTest.after.always(() => engine?.close())

const vip = (name: string) => `--label=org.midonet.vip=${name}`
const publish = (ports: string) => `--label=org.midonet.vip.publish=${ports}`
const shop = serviceFlags('shop', 'web')
const serve = (name: string, network: string, ...flags: string[]) =>
  engine.mustDocker(...serverCommand(name, network, ...flags))
const refusal = async (name: string, network: string, ...flags: string[]) => {
  const { code, stderr } = await engine.docker(...serverCommand(name, network, ...flags))
  await engine.mustDocker('rm', '-f', name)
  return code === 0 ? 'started' : stderr
}
const problems = async () => (await engine.status()).problemDetails?.map(({ code }) => code).join()
const cli = async (...statements: string[]) => {
  const result = await engine.midonet('cli', ...statements.flatMap((one) => ['-e', one]))
  return `${result.stdout}${result.stderr}`
}

/** Creates a network with Docker's own IPAM, which reuses addresses at once. Everything goes with the test. */
async function network(t: ExecutionContext, ...flags: string[]): Promise<string> {
  const name = `net${++networks}`
  await engine.mustDocker('network', 'create', '-d', 'midonet', ...flags, name)
  t.teardown(async () => {
    const ids = await engine.mustDocker('ps', '-aq')
    if (ids !== '') await engine.mustDocker('rm', '-f', ...ids.split('\n'))
    await engine.mustDocker('network', 'rm', name)
  })
  return name
}

async function clientOn(t: ExecutionContext, name: string, on: string, ...flags: string[]) {
  await engine.sleeper(name, on, ...flags)
  const client = await Client.in(engine, name)
  t.teardown(() => client.close())
  return client
}

async function outsider(t: ExecutionContext): Promise<Client> {
  const client = await Client.outside(engine)
  t.teardown(() => client.close())
  return client
}

async function addressOf(t: ExecutionContext, client: Client, name: string): Promise<string> {
  await eventually(t, async () => /^198\.19\.[\d.]+$/.test(`${await client.resolve(name)}`), true)
  return `${await client.resolve(name)}`
}

test('replicas share a name, an address and a port, and nothing else answers', async (t) => {
  const net = await network(t)
  const [client, outside] = [await clientOn(t, 'client', net), await outsider(t)]
  for (const name of ['ma', 'mb']) await serve(name, net, ...shop, vip('API'), publish('9000:80'))
  const address = await addressOf(t, client, 'api')
  await eventually(t, () => client.answers(address), 'ma mb')
  t.is(await outside.published(9000), 'ma mb')
  const first = await engine.mustDocker('run', '--rm', `--network=${net}`, image, 'nc', 'api', '80')
  t.regex(first, /^m[ab] /, 'the first lookup of a new container')

  const inherited = await engine.address('ma', net)
  await engine.mustDocker('kill', 'ma')
  await serve('stranger', net)
  t.is(await engine.address('stranger', net), inherited)
  t.deepEqual([await client.answers(address), await outside.published(9000)], ['mb', 'mb'])

  await engine.mustDocker('rm', '-f', 'ma', 'mb')
  t.is(await client.ask(address), failed)
  await serve('mc', net, ...shop, vip('api'))
  await eventually(t, () => client.answers(address), 'mc')
  await serve('direct', net, '-p', '9000:80')
  t.is(await outside.published(9000), 'direct', 'the port went with its last member')
  await eventually(t, problems, '')
})

test('a removed network takes its VIPs with it', async (t) => {
  for (const kind of ['loadBalancer', 'balancerPool', 'vip', 'poolMember', 'router'])
    t.deepEqual(await engine.objects(kind), [], kind)
})

test('a member serves while it runs and is healthy, and only its stop signal drains it', async (t) => {
  const net = await network(t)
  const client = await clientOn(t, 'client', net)
  const check = ['--health-cmd=test -e /ready', '--health-interval=100ms', '--health-retries=1']
  await serve('ma', net, vip('api'))
  await serve('mb', net, vip('api'), ...check, '--stop-signal=usr1', '--stop-timeout=4')
  const address = await addressOf(t, client, 'api')
  const answers = () => client.answers(address)
  await eventually(t, answers, 'ma')
  await engine.exec('mb', 'touch', '/ready')
  await eventually(t, answers, 'ma mb')

  await engine.mustDocker('kill', '-s', 'HUP', 'mb')
  t.is(await answers(), 'ma mb')
  await engine.mustDocker('kill', '-s', 'USR1', 'mb')
  await eventually(t, answers, 'ma')
  await eventually(t, answers, 'ma mb')

  await engine.mustDocker('pause', 'ma')
  await eventually(t, answers, 'mb')
  await engine.mustDocker('unpause', 'ma')
  await engine.exec('mb', 'rm', '/ready')
  await eventually(t, answers, 'ma')

  await engine.stopAgent()
  t.is(await answers(), 'ma')
  await engine.exec('mb', 'touch', '/ready')
  await engine.mustDocker('pause', 'ma')
  await engine.startAgent()
  await eventually(t, answers, 'mb')
  await engine.mustDocker('unpause', 'ma')
})

test('a wrong or conflicting label is refused with a remedy', async (t) => {
  const net = await network(t)
  await serve('ma', net, ...shop, vip('api'), publish('9000:80, 9000:80/udp'))
  await serve('direct', net, '-p', '9001:80')
  const cases: readonly (readonly [RegExp, ...string[]])[] = [
    [/"true" cannot be the name of a VIP.*such as web/, ...shop, vip('true')],
    [/"internet" cannot be the name/, vip('internet')],
    [/"api.example.com" cannot be the name/, vip('api.example.com')],
    [/did you mean org.midonet.vip.publish/, vip('api'), '--label=org.midonet.vip.pubish=1:1'],
    [/needs a VIP; add org.midonet.vip=NAME/, publish('9002:80')],
    [/"1342" is not HOSTPORT:PORT.*in quotes/, vip('x'), publish('1342')],
    [/"9002:70000" is not/, vip('x'), publish('9002:70000')],
    [/9002\/tcp has two targets/, vip('x'), publish('9002:80 9002:81')],
    [/9000\/tcp is published by VIP shop_api/, vip('api'), publish('9000:80')],
    [
      /leads to port 80 for the members of api on host \S+;/,
      ...shop,
      vip('api'),
      publish('9000:81'),
    ],
    [/9001\/tcp.*container direct/, vip('x'), publish('9001:80')],
    [/^started$/, ...shop, vip('api'), publish('9000:80 9003:81')],
  ]
  for (const [expected, ...flags] of cases) t.regex(await refusal('xx', net, ...flags), expected)
  const internal = await network(t, '--internal')
  t.regex(
    await refusal('xx', internal, vip('x'), publish('9002:80')),
    /default route.*not internal/,
  )
  t.is((await engine.objects('poolMember')).length, 1)
  await eventually(t, problems, '')
})

test("an image's label, a one-off container and another project never join", async (t) => {
  const net = await network(t)
  const client = await clientOn(t, 'client', net, ...serviceFlags('shop', 'client'))
  await serve('ma', net, ...shop, vip('api'), publish('9000:80'))
  await engine.mustDocker('commit', 'ma', 'forged')
  const command = serverCommand('copy', net).map((word) => (word === image ? 'forged' : word))
  await engine.mustDocker(...command)
  await serve('once', net, ...shop, vip('api'), '--label=com.docker.compose.oneoff=True')
  await serve('other', net, ...serviceFlags('blog', 'web'), vip('api'))
  const other = await addressOf(t, client, 'blog_api')
  await eventually(t, () => client.answers(other), 'other')
  t.is(await client.answers(await addressOf(t, client, 'api')), 'ma')
  t.is(await (await outsider(t)).published(9000), 'ma')
  t.regex((await problems()) ?? '', /label-from-image/)
})

test("a VIP's name works in the lists of its clients and of its members' servers", async (t) => {
  const net = await network(t)
  const lists = (ingress: string, egress: string) => [
    `--label=org.midonet.ingress=${ingress}`,
    `--label=org.midonet.egress=${egress}`,
    `--dns=${dnsProxyAddress}`,
  ]
  const front = [...serviceFlags('shop', 'front'), ...lists('none', 'api:80')]
  const client = await clientOn(t, 'client', net, ...front)
  const denied = await clientOn(t, 'denied', net)
  await serve('db', net, ...serviceFlags('shop', 'db'), ...lists('api:80', 'none'))
  for (const name of ['ma', 'mb'])
    await serve(name, net, ...shop, vip('api'), ...lists('front:80', 'db:80'))
  await serve('namesake', net, ...serviceFlags('blog', 'web'), vip('api'))
  const address = await addressOf(t, client, 'api')
  await eventually(t, () => client.answers(address), 'ma mb')
  t.regex((await engine.exec('client', 'nc', 'api', '80')).stdout, /^m[ab] /)
  t.regex((await engine.exec('ma', 'nc', 'db', '80')).stdout, /^db /)
  const db = await engine.address('db', net)
  const namesake = await Client.in(engine, 'namesake')
  t.teardown(() => namesake.close())
  const foreign = await addressOf(t, denied, 'blog_api')
  t.deepEqual(await Promise.all([denied.ask(address), namesake.ask(db), client.ask(foreign)]), [
    failed,
    failed,
    failed,
  ])
  await eventually(t, problems, '')
})

test('a VIP works on an internal network, and publishes through the default route', async (t) => {
  const [back, front, third] = [await network(t, '--internal'), await network(t), await network(t)]
  const inner = await clientOn(t, 'inner', back)
  const create = serverCommand('ma', back, vip('api'), publish('9000:80')).slice(2)
  await engine.mustDocker('create', ...create)
  for (const name of [front, third]) await engine.mustDocker('network', 'connect', name, 'ma')
  await engine.mustDocker('start', 'ma')
  const address = await addressOf(t, inner, 'api')
  await eventually(t, () => inner.answers(address, 1), 'ma')
  t.is(await inner.ask('192.0.2.2'), failed)
  const outside = await outsider(t)
  await eventually(t, () => outside.published(9000, 1), 'ma')
  await engine.mustDocker('network', 'disconnect', front, 'ma')
  await eventually(t, () => outside.published(9000, 1), 'ma')
  await eventually(t, problems, '')
})

test('a manual member follows its container, or the replicas of its service', async (t) => {
  const net = await network(t, '-o', 'org.midonet.router=r')
  const client = await clientOn(t, 'client', net)
  await serve('solo', net)
  await serve('w1', net, ...shop)
  await serve('labelled', net, vip('api'))
  await cli(
    'load-balancer create name lb router r',
    'load-balancer lb create pool name p',
    'load-balancer lb pool p create member container solo protocol-port 80',
    'load-balancer lb pool p create member container web protocol-port 80',
    'load-balancer lb pool p create vip name v address 203.0.113.7 protocol-port 80',
  )
  const answers = () => client.answers('203.0.113.7')
  await eventually(t, answers, 'solo w1')
  await serve('w2', net, ...shop)
  await serve('foreign', net, ...serviceFlags('blog', 'web'))
  await eventually(t, answers, 'solo w1 w2')
  const listed = await engine.midonet('cli', '--json', '-e', 'load-balancer lb pool p list member')
  t.regex(listed.stdout, /"container":"shop\/web"[^}]*"replicas":"[\d.]+"/)

  await engine.mustDocker('kill', 'solo', 'w1')
  for (const name of ['s1', 's2']) await serve(name, net)
  t.is(await answers(), 'w2')
  await engine.mustDocker('start', 'solo', 'w1')
  await eventually(t, answers, 'solo w1 w2')

  t.is(await client.answers(await addressOf(t, client, 'api')), 'labelled')
  await engine.mustDocker('rm', '-f', 'labelled')
  const members = await engine.objects('poolMember')
  const { id } = members.find(({ container }) => container === 'web') ?? {}
  await cli(`load-balancer lb pool p member ${id} set state down`)
  await eventually(t, answers, 'solo')
  await cli(`load-balancer lb pool p member ${id} delete`)
  t.is((await engine.objects('poolMember')).length, 1)
  const create = (name: string) =>
    cli(`load-balancer lb pool p create member container ${name} protocol-port 80`)
  t.regex(await create('web'), /several projects have web; write \w+\/web or \w+\/web/)
  t.regex(await create('solo'), /solo:80 is already in pool/)
  t.regex(await create('nothing'), /container or service nothing not found/)
  await cli('load-balancer lb delete')
})
