/** `examples/compose.yaml` and the manual's policies with real Compose, against a mock of the Internet. */
import test from 'ava'
import { fixture } from '../../fixture.ts'
import { hostNamespaceOf, MockUpstream, setResolvers } from '../../lab/dns-upstream.ts'
import { type ComposeVersion, composeWith } from '../../lab/docker/compose.ts'
import { Engine, hostAddress, image } from '../../lab/engine.ts'
import { readProjectFile } from '../../lab/install/manual.ts'
import { Sockets } from '../../lab/traffic/sockets.ts'
import { TlsSites } from '../../lab/traffic/tls-sites.ts'
import { eventually } from '../../wait.ts'

const upstream = new MockUpstream({
  'api.stripe.com': ['44.1.0.1'],
  'api.github.com': ['44.1.0.2'],
  'example.com': ['44.1.0.3'],
})
const sites = new TlsSites(['api.stripe.com', 'api.github.com', 'example.com'])
let engine: Engine
let outside: Sockets | undefined

test.after.always(async () => {
  upstream.close()
  sites.close()
  outside?.close()
  await engine?.close()
})

const start = fixture(async () => {
  engine = await Engine.start([], {}, (engine) => setResolvers(engine, '127.0.0.53'))
  await upstream.listen('127.0.0.53', 53, hostNamespaceOf(engine))
  await engine.outside('ip', 'address', 'add', '44.1.0.0/16', 'dev', 'lo')
  outside = new Sockets(await engine.namespaceOf('outside'))
  await outside.serve(80)
  await sites.listen(await engine.namespaceOf('outside'), '0.0.0.0')
})

const ports: Readonly<Record<string, number>> = { PROXY: 80, APP: 8080, DB: 5432 }

function compose(file: string, ...args: string[]) {
  return composeOf('2.26', file, ...args)
}

function composeOf(version: ComposeVersion, file: string, ...args: string[]) {
  const text = file.replace(/\$\{(\w+)_(IMAGE|COMMAND):-.*\}/g, (_, service, key) =>
    key === 'IMAGE' ? image : `httpd -f -p ${ports[service]} -h /www`,
  )
  return composeWith(engine, version, text, '-p', 'shop', ...args)
}

async function connects(service: string, target: string, separator = '-'): Promise<boolean> {
  const command = ['nc', '-w', '2', ...target.split(':'), '-e', 'true']
  return (await engine.exec(['shop', service, 1].join(separator), ...command)).code === 0
}

/** Returns whether the service `app` completes a TLS handshake with a site on the address of api.github.com. */
async function shakesHands(site: string, separator = '-'): Promise<boolean> {
  const pid = await engine.pidOf(['shop', 'app', 1].join(separator))
  const client = `timeout 10 openssl s_client -connect 44.1.0.2:443 -servername ${site} </dev/null`
  return (await engine.run('nsenter', '-t', pid, '-n', 'sh', '-c', client)).code === 0
}

test.serial('the example allows exactly its listed connections', async (t) => {
  await start()
  const file = readProjectFile('examples/compose.yaml')
  t.like(await compose(file, 'up', '-d'), { code: 0 })
  const prefix = ['ip', 'netns', 'exec', 'outside']
  await eventually(
    t,
    async () => (await engine.fetchWithin(2, hostAddress, 8080, ...prefix)).stdout,
    /<\/HTML>/,
  )
  const allowed = [
    'proxy app:8080',
    'app db:5432',
    'app api.stripe.com:443',
    'app api.github.com:443',
  ]
  const denied = [
    ...['proxy db:5432', 'db app:8080', 'app proxy:80', 'app api.stripe.com:80'],
    ...['app example.com:443', 'app 44.1.0.3:443', 'db api.stripe.com:443', 'proxy 44.1.0.1:443'],
  ]
  const results = await Promise.all(
    [...allowed, ...denied].map(async (pair) => {
      const [from = '', to = ''] = pair.split(' ')
      return (await connects(from, to)) ? [pair] : []
    }),
  )
  t.deepEqual(results.flat(), allowed)
  t.deepEqual(
    [await shakesHands('api.github.com'), await shakesHands('example.com')],
    [true, false],
  )
  t.deepEqual(upstream.names.toSorted(), ['api.github.com', 'api.stripe.com'])
  t.deepEqual((await engine.status()).problems, [])
  t.like(await compose(file, 'down', '--timeout', '0'), { code: 0 })
  await eventually(t, () => engine.objects('port'), [])
  t.deepEqual([await engine.objects('chain'), await engine.objects('addressGroup')], [[], []])
})

test.serial('the commands filter, complete and correct names', async (t) => {
  await start()
  const file = readProjectFile('examples/compose.yaml')
  t.like(await compose(file, 'up', '-d'), { code: 0 })
  t.teardown(() => compose(file, 'down', '--timeout', '0'))
  t.deepEqual([await connects('app', 'db:5432'), await connects('proxy', 'db:5432')], [true, false])
  const output = async (words: string) => {
    const { stdout, stderr } = await engine.midonet(...words.split(' '))
    return stdout + stderr
  }
  await eventually(t, () => output('flows --denied'), /shop-proxy-1/)
  for (const [words, expected] of [
    [
      'flows --to db --port 5432/tcp --denied',
      /^LAST.*\n(.*shop-proxy-1 +shop-db-1.*denied.*\n)+$/,
    ],
    ['flows --from 0.0.0.0/0 --dropped', /shop-proxy-1/],
    ['flows --port http', /use a number, such as 5432/],
    ['network ls', /shop_default .* 3\n/],
    ['network inspect shop_default', /^Network shop_default/],
    ['network rm shop_default', /active endpoints/],
    ['completion words -- ps pro', /^proxy\n$/],
    ...['ps', 'flows --from', 'policy show'].map(
      (command) => [`${command} proxi`, /did you mean proxy/] as const,
    ),
  ] as const)
    t.regex(await output(words), expected, words)
})

test.serial('networks and security groups have ls and rm', async (t) => {
  await start()
  const output = async (...words: string[]) => {
    const { stdout, stderr } = await engine.midonet(...words)
    return stdout + stderr
  }
  await output('cli', '-e', 'chain create name web', '-e', 'chain web add rule type accept')
  await engine.mustDocker('network', 'create', '-d', 'midonet', 'spare')
  await engine.sleeper('member', 'name=spare,driver-opt=org.midonet.security-groups=web')
  t.regex(await output('group', 'ls'), /^web +2 +member$/m)
  t.regex(await output('group', 'rm', 'web'), /first stop member/)
  await engine.mustDocker('rm', '-f', 'member')
  t.regex(await output('group', 'rm', 'web'), /^deleted/)
  t.regex(await output('network', 'rm', 'spare'), /^Removed/)
  t.regex(await output('network', 'rm', 'bridge'), /no MidoNet network named bridge/)
  t.deepEqual([await engine.objects('chain'), await engine.objects('network')], [[], []])
})

test.serial('a list can be a block scalar, and a bad entry stops compose up', async (t) => {
  await start()
  const withList = (list: string) => `services:
  app:
    image: ${image}
    command: sleep 1000
    dns: 169.254.0.53
    labels:
      org.midonet.egress: |
        API.Stripe.com.:443,
        ${list}
networks:
  default: { driver: midonet }
`
  t.teardown(() => compose(withList(''), 'down', '--timeout', '0'))
  const { code, stderr } = await compose(withList('https://api.github.com/repos'), 'up', '-d')
  t.not(code, 0)
  t.regex(stderr, /invalid entry "https:\/\/api.github.com\/repos".*write api.github.com:443/)
  t.like(await compose(withList('*.github.com:443'), 'up', '-d'), { code: 0 })
  for (const target of ['api.stripe.com:443', 'api.github.com:443'])
    t.true(await connects('app', target), target)
})

for (const version of ['1.29', '2.26', '5'] as const)
  test.serial(
    `the first examples of the README and of the guide with Compose ${version}`,
    async (t) => {
      await start()
      const separator = version === '1.29' ? '_' : '-'
      for (const page of ['README.md', 'docs/how-to/network-policy.md']) {
        const [, example = ''] = /^```yaml\n(.*?)^```/ms.exec(readProjectFile(page)) ?? []
        const file = example.replace('my-app', `${image}\n    command: httpd -f -p 8080`)
        t.like(await composeOf(version, file, 'up', '-d'), { code: 0 })
        t.true(await connects('app', 'api.github.com:443', separator), page)
        t.true(await shakesHands('api.github.com', separator), page)
        t.false(await shakesHands('example.com', separator), page)
        t.false(await connects('app', 'example.com:443', separator), page)
        t.false(await connects('app', '44.1.0.3:443', separator), page)
        const address = await engine.address(['shop', 'app', 1].join(separator), 'shop_default')
        t.is((await engine.fetchWithin(1, address, 8080)).code, 124, 'the host is not listed')
        t.regex((await engine.midonet('status')).stdout, /no problems/)
        await composeOf(version, file, 'down', '--timeout', '0')
      }
    },
  )

test.serial(
  "the driver options that Debian 13's Compose drops cause a refusal or a note",
  async (t) => {
    await start()
    const statusWith = async (version: ComposeVersion, more: object, network: object = {}) => {
      const networks = { default: { driver_opts: { 'org.midonet.ingress': 'none' } } }
      const text = JSON.stringify({
        services: { new: { image, command: 'sleep 1000', networks, ...more } },
        networks: { default: { driver: 'midonet', ...network } },
      })
      const { code, stderr } = await composeOf(version, text, 'up', '-d')
      if (code === 0)
        await eventually(t, async () => (await engine.midonet('ps')).stdout, /shop-new-1/)
      const { stdout } = await engine.midonet('status')
      await composeOf(version, text, 'down', '--timeout', '0')
      return code === 0 ? stdout : `refused: ${stderr}`
    }
    const dns = { dns: '169.254.0.53' }
    t.regex(
      await statusWith('2.26', dns),
      /^refused.* shop-new-1 .* no policy.*before 2\.27\.1.*labels/s,
    )
    t.regex(await statusWith('2.26', {}), /no problems.*without a policy \(shop\)/s)
    const observed = { driver_opts: { 'org.midonet.observe': 'true' } }
    for (const text of [await statusWith('2.26', dns, observed), await statusWith('5', dns)])
      t.true(text.includes('no problems') && !text.includes('2.27.1'), text)
  },
)
