/** The planner on a real engine. The host's resolver is a mock, and the outside has the addresses that it returns. */
import { once } from 'node:events'
import test from 'ava'
import type { Plan, PlanRequest } from '../../../api/plan.ts'
import { fixture } from '../../fixture.ts'
import { hostNamespaceOf, MockUpstream, setResolvers } from '../../lab/dns-upstream.ts'
import { proxyDns } from '../../lab/docker/policy.ts'
import { Engine, hostAddress, image } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

const upstream = new MockUpstream({
  'api.example.com': ['44.1.0.1'],
  'smtp.example.com': ['44.1.0.2'],
})
let engine: Engine

test.after.always(async () => {
  upstream.close()
  await engine?.close()
})

const start = fixture(async () => {
  engine = await Engine.start([], {}, (engine) => setResolvers(engine, '127.0.0.53'))
  await upstream.listen('127.0.0.53', 53, hostNamespaceOf(engine))
  await engine.outside('ip', 'address', 'add', '44.1.0.0/16', 'dev', 'lo')
  const script = `require('net').createServer((socket) => socket.destroy()).listen(80, () => console.log('up'))`
  const server = engine.spawn('ip', 'netns', 'exec', 'outside', process.execPath, '-e', script)
  await once(server.stdout ?? server, 'data')
  for (const network of ['shop_default', 'edge'])
    await engine.mustDocker('network', 'create', '-d', 'midonet', network)
})

const source = {
  'project.working_dir': '/srv',
  'project.config_files': '/srv/compose.yaml,/srv/docker-compose.override.yml,/srv/observe.yaml',
}

/** Returns the options with which Compose would create a container of a service. */
function asService(path: string, network: string, policy: Readonly<Record<string, string>>) {
  const [project, service = ''] = path.split('/')
  const labels = [
    ...Object.entries({ project, service, 'config-hash': 'hash', ...source }).map(
      ([key, value]) => `com.docker.compose.${key}=${value}`,
    ),
    ...Object.entries(policy).map(([key, value]) => `org.midonet.${key}=${value}`),
  ]
  return [
    ...['--network', network, '--network-alias', service, ...proxyDns],
    ...labels.flatMap((label) => ['--label', label]),
  ]
}

/** Starts or replaces the container of `PROJECT/SERVICE`, which listens on port 80. */
async function up(
  path: string,
  network: string,
  policy: Record<string, string>,
  ...more: string[]
) {
  const name = `${path.replace('/', '-')}-1`
  await engine.docker('rm', '-f', name)
  const options = [...asService(path, network, policy), ...more]
  await engine.mustDocker(
    'run',
    '-d',
    '--name',
    name,
    ...options,
    image,
    'httpd',
    '-f',
    '-h',
    '/etc',
  )
}

async function reaches(container: string, target: string): Promise<boolean> {
  const { code } = await engine.exec(container, 'nc', '-w', '2', ...target.split(':'), '-e', 'true')
  return code === 0
}

async function plan(request: PlanRequest): Promise<Plan> {
  const socket = [
    '--unix-socket',
    '/run/midonet/agent.sock',
    '-H',
    'content-type: application/json',
  ]
  const url = 'http://agent/policy/plan'
  return JSON.parse(
    (await engine.run('curl', '-sS', ...socket, '-d', JSON.stringify(request), url)).stdout,
  )
}

async function denialsOf(project: string): Promise<readonly string[]> {
  const { denials } = await plan({ project })
  return denials.map(({ service, direction, entry }) => `${service} ${direction} ${entry}`)
}

function listsOf({ services }: Plan) {
  return Object.fromEntries(
    services.map(({ project, name, ingress, egress }) => [
      `${project}/${name}`,
      [ingress?.entries.join(' '), egress?.entries.join(' ')],
    ]),
  )
}

test.serial(
  'a removed job is named by its service, and its denial ends with the new lists',
  async (t) => {
    await start()
    await up('shop/db', 'shop_default', { ingress: 'app:80' })
    const backup = async (egress: string) => {
      const options = asService('shop/backup', 'shop_default', { egress })
      const script = 'nslookup -type=a smtp.example.com; nc -w 2 db 80 -e true'
      return (await engine.docker('run', '--rm', ...options, image, 'sh', '-c', script)).code
    }
    t.not(await backup('none'), 0)
    const denied = ['backup egress db:80', 'backup egress smtp.example.com']
    await eventually(t, () => denialsOf('shop'), denied)

    t.deepEqual((await engine.status()).notes, [
      'shop has 2 new denials; run: midonet allow -p shop',
    ])

    // Only the history outlives the agent.
    await engine.stopAgent()
    await engine.startAgent()
    const services = [
      { name: 'db', ingress: ['app:80'], published: [] },
      { name: 'backup', egress: [], published: [] },
    ]
    const { denials } = await plan({ project: 'shop', services })
    t.like(denials, [
      { entry: 'db:80' },
      { entry: 'smtp.example.com', lacksPort: true, unit: 'lookups' },
    ])
    const allow = denials.map((one) =>
      one.lacksPort ? { ...one, entry: `${one.entry}:587` } : one,
    )
    t.deepEqual(listsOf(await plan({ project: 'shop', services, allow })), {
      'shop/db': ['app:80 backup:80', undefined],
      'shop/backup': [undefined, 'db:80 smtp.example.com:587'],
    })

    const amend = (service: string, lists: object) =>
      engine.post('/policy/amend', { project: 'shop', service, ...lists })
    await amend('db', { ingress: ['app:80', 'backup:80'] })
    await amend('backup', { egress: ['db:80'] })
    t.deepEqual(await denialsOf('shop'), denied.slice(1))
    await up('shop/db', 'shop_default', { ingress: 'app:80 backup:80' })
    t.is(await backup('db:80 *.example.com:587'), 0)
    t.deepEqual(await denialsOf('shop'), [])
    t.is((await engine.status()).notes, undefined)
  },
)

test.serial(
  'an observed service gets its published ports, and the proxy that its own list denies',
  async (t) => {
    await start()
    await up('front/proxy', 'edge', { egress: 'none' })
    const ports = ['-p', '2222:22', '-p', '127.0.0.1:9090:90']
    await up('forge/web', 'edge', { observe: 'true' }, ...ports)
    t.false(await reaches('front-proxy-1', 'web:80'))
    t.true(await reaches('forge-web-1', 'api.example.com:80'))
    const observed = await plan({ project: 'forge', observed: true })
    t.deepEqual(listsOf(observed), {
      'forge/web': ['any:22 host:90 front/proxy:80', 'api.example.com:80'],
    })
    t.deepEqual(
      observed.services[0]?.notes.map(({ message }) => message),
      [
        'Port 22 had no client. It stays open, because you publish it.',
        'The egress list of proxy denies it. Run: midonet allow -p front proxy forge/web:80',
      ],
    )
    const { stdout: status } = await engine.midonet('status')
    t.regex(
      status,
      /no problems\nNOTE front has 1 new denial; .*\nNOTE forge is observed since \d\d:\d\d UTC; run: midonet enforce -p forge\n/,
    )
    const { stdout: suggestion } = await engine.midonet('policy', 'suggest', 'forge')
    t.regex(
      suggestion,
      /enforce -p forge\n# Or merge this text into \/srv\/docker-compose.override.yml,.*ingress: any:22 host:90 /s,
    )
    const allow = [{ service: 'proxy', direction: 'egress', entry: 'forge/web:80' }] as const
    await up('forge/web', 'edge', { ingress: 'none' })
    const allowed = listsOf(await plan({ project: 'front', allow }))
    t.deepEqual(allowed, {
      'front/proxy': [undefined, 'forge/web:80'],
      'forge/web': ['front/proxy:80', undefined],
    })
    await up('forge/web', 'edge', { ingress: 'front/proxy:80' })
    await up('front/proxy', 'edge', { egress: 'forge/web:80' })
    t.true(await reaches('front-proxy-1', 'web:80'))
    t.deepEqual([await denialsOf('front'), await denialsOf('forge')], [[], []])
  },
)

test.serial('the clients of a published port get the entries that admit them', async (t) => {
  await start()
  await engine.mustDocker('network', 'create', '-d', 'midonet', 'site_default')
  const web = (ingress: string) => up('site/web', 'site_default', { ingress }, '-p', '8080:80')
  const cron = (egress: string) => up('site/cron', 'site_default', { egress })
  const curl = ['curl', '-sm', '2', `http://${hostAddress}:8080/hostname`] as const
  const attempts = async () => [
    (await engine.outside(...curl, '--interface', '44.1.9.9')).code === 0,
    (await engine.run(...curl)).code === 0,
    await reaches('site-cron-1', `${hostAddress}:8080`),
  ]
  await web('none')
  await cron('none')
  t.deepEqual(await attempts(), [false, false, false])
  await eventually(t, () => denialsOf('site'), [
    'cron egress host:8080',
    'web ingress 44.1.9.9:80',
    'web ingress host:80',
    'web ingress local-containers:80',
  ])
  await web('44.1.9.9:80 host:80 local-containers:80')
  await cron('host:8080')
  t.deepEqual(await attempts(), [true, true, true])
  t.deepEqual(await denialsOf('site'), [])
})
