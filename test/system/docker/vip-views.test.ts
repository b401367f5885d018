/** VIPs and their members in `status`, `inspect`, `events`, `trace`, `flows` and the suggestions. */
import anyTest, { type ExecutionContext, type TestFn } from 'ava'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { Client, failed, serverCommand, serviceFlags } from '../../lab/docker/replicas.ts'
import { Engine, hostAddress } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

const test = (anyTest as TestFn).serial
let engine: Engine

anyTest.before(async () => {
  engine = await Engine.start()
})
anyTest.after.always(() => engine?.close())

const label = (key: string, value: string) => `--label=org.midonet.${key}=${value}`
const dns = `--dns=${dnsProxyAddress}`
const api = [...serviceFlags('shop', 'web'), label('vip', 'api')]
const serve = (name: string, ...flags: string[]) =>
  engine.mustDocker(...serverCommand(name, 'net', ...flags))
const midonet = async (words: string) => {
  const { stdout, stderr } = await engine.midonet(...words.split(' '))
  return `${stdout}${stderr}`
}
const shows = (t: ExecutionContext, words: string, pattern: RegExp) =>
  eventually(t, () => midonet(words), pattern)
const ask = async (client: string, name = 'api') =>
  (await engine.exec(client, 'nc', '-w', '1', name, '80')).stdout

/** Creates the network of the project shop. Everything goes with the test. */
async function createNetwork(t: ExecutionContext): Promise<void> {
  const labels = ['project=shop', 'network=net'].map((one) => `--label=com.docker.compose.${one}`)
  await engine.mustDocker(
    'network',
    'create',
    '-d',
    'midonet',
    '--subnet=10.3.0.0/24',
    ...labels,
    'net',
  )
  t.teardown(async () => {
    await engine.mustDocker('rm', '-f', ...(await engine.mustDocker('ps', '-aq')).split('\n'))
    await engine.mustDocker('network', 'rm', 'net')
  })
}

test('the views count and name the members of a label', async (t) => {
  await createNetwork(t)
  const check = ['--health-cmd=test ! -e /sick', '--health-interval=100ms', '--health-retries=1']
  await engine.sleeper('client', 'net')
  for (const name of ['ma', 'mb']) await serve(name, ...api, ...check)
  await shows(t, 'status', /net +198\.19\.[\d.]+:\*\/tcp +shop_api +2 of 2/)
  await engine.exec('ma', 'touch', '/sick')
  await shows(t, 'status', /1 of 2.*Not healthy in pool shop_api: ma \(unhealthy\)/s)
  t.like(await engine.status(), { problems: [] })
  t.regex(await engine.metrics(), /^midonet_pool_members\{pool="shop_api",state="inactive"\} 1$/m)
  const inspected = await midonet('inspect api')
  t.regex(inspected, /Pool shop_api \(VIP label\).* ma .* unhealthy.* mb .* active/s)
  const trace = await midonet('trace client api:80')
  t.regex(trace, /^client can reach api:80.*no new connections: ma \(unhealthy\).*shop_api.* mb\b/s)

  await engine.exec('mb', 'touch', '/sick')
  await shows(t, 'status', /pool shop_api has no healthy member.*m[ab] \(unhealthy\)/s)
  const denied = await midonet('trace client shop/api:80')
  t.regex(denied, /cannot reach shop\/api:80: no healthy member in pool shop_api/)
  await engine.mustDocker('rm', '-f', 'ma', 'mb')
  await eventually(t, async () => (await engine.status()).problems.join(), '')
  const events = await midonet('events')
  t.regex(events, /container connect ma/)
  t.notRegex([inspected, trace, denied, events].join('\n'), /label:|poolMember|balancerPool/)
})

test('a trace resolves the name of a VIP as its client does', async (t) => {
  await createNetwork(t)
  await serve('ma', ...api)
  await serve('other', ...serviceFlags('blog', 'api'), '--network-alias=api')
  await engine.sleeper('own', 'net', ...serviceFlags('shop', 'app'))
  await engine.sleeper('foreign', 'net', ...serviceFlags('blog', 'app'))
  await eventually(t, () => ask('own'), /^ma /)
  t.regex(await ask('foreign'), /^other /)
  t.regex(await midonet('trace own api:80'), /^own can reach.*request: .*198\.19\./s)
  t.regex(await midonet('trace own api.net:80'), /^own can reach.*request: .*198\.19\./s)
  t.notRegex(await midonet('trace foreign api:80'), /198\.19\.|cannot/)
  t.regex(await midonet('trace foreign shop_api:80'), /^foreign can reach.*198\.19\./s)
})

test('a member that is only a free address is not healthy, and the trace names it', async (t) => {
  await createNetwork(t)
  await engine.sleeper('client', 'net')
  await serve('ma', '--ip=10.3.0.11')
  const pool = 'load-balancer front pool web'
  const statements = [
    `load-balancer create name front router ${(await engine.objects('router'))[0]?.id}`,
    'load-balancer front create pool name web',
    ...[11, 12].map((last) => `${pool} create member address 10.3.0.${last} protocol-port 80`),
    `${pool} create vip address 203.0.113.7 protocol-port 80`,
  ]
  await engine.midonet('cli', ...statements.flatMap((one) => ['-e', one]))
  t.regex(await midonet('status'), /1 of 2.*10\.3\.0\.12:80 \(no container has the address\)/s)
  t.regex(
    await midonet('trace client 203.0.113.7:80'),
    /fail for 1 of the 2 pool members: no container has the member's address 10\.3\.0\.12/,
  )
  await engine.midonet('cli', '-e', 'load-balancer front delete')
})

test('observed and denied connections to a VIP give entries with its name', async (t) => {
  await createNetwork(t)
  const [observe, publish] = [label('observe', 'true'), label('vip.publish', '9000:80')]
  const clients = { own: serviceFlags('shop', 'app'), foreign: serviceFlags('blog', 'feed') }
  await serve('ma', ...api, dns, observe, publish)
  for (const [name, flags] of Object.entries(clients)) {
    await engine.sleeper(name, 'net', ...flags, dns, observe)
    await eventually(t, () => ask(name), /^ma /)
  }
  await shows(t, 'flows', /own +shop_api +tcp 80/)
  const suggested = await shows(t, 'policy suggest net', /egress\W+shop\/api:80\b/)
  t.regex(suggested, /egress\W+api:80\b/)
  t.regex(suggested, /ingress\W+any:80\b/)

  await engine.mustDocker('rm', '-f', 'ma', 'own', 'foreign')
  await serve('mb', ...api, label('ingress', 'none'), publish)
  for (const [name, flags] of Object.entries(clients)) {
    await engine.sleeper(name, 'net', ...flags, dns, label('egress', 'none'))
    t.is(await ask(name), '')
  }
  const outside = await Client.outside(engine)
  t.teardown(() => outside.close())
  t.is(await outside.ask(hostAddress, 9000), failed)
  await shows(t, 'flows --denied', /192\.0\.2\.2 +mb +tcp 80/)
  const offers = async (project: string) =>
    JSON.stringify(await engine.post('/policy/plan', { project }))
  await eventually(t, () => offers('blog'), /"direction":"egress","entry":"shop\/api:80"/)
  const ofShop = await eventually(t, () => offers('shop'), /"direction":"egress","entry":"api:80"/)
  for (const entry of ['app:80', 'blog/feed:80', '192.0.2.2:80'])
    t.true(ofShop.includes(`"service":"web","direction":"ingress","entry":"${entry}"`), ofShop)
})
