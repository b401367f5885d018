/** The lists of Compose services on a real engine: amendments, and the meaning of a name. */
import test, { type ExecutionContext } from 'ava'
import { type ComposeVersion, composeWith } from '../../lab/docker/compose.ts'
import { engine } from '../../lab/docker/shared-engine.ts'
import { image } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

type Lists = Readonly<Record<string, string>>

/** Returns a service that serves a page on port 80. */
function service(lists: Lists = {}, more: object = {}): object {
  return {
    image,
    command: ['sh', '-c', 'echo hello >/www/index.html; exec httpd -f -h /www'],
    stop_signal: 'SIGKILL',
    dns: 'egress' in lists ? '169.254.0.53' : undefined,
    labels: Object.fromEntries(
      Object.entries(lists).map(([key, list]) => [`org.midonet.${key}`, list]),
    ),
    ...more,
  }
}

/** Returns a runner of Compose's commands for a project, which is removed after the test. */
function project(
  t: ExecutionContext,
  name: string,
  services: object,
  { version = '5' as ComposeVersion, network = { driver: 'midonet' } as object } = {},
) {
  const file = JSON.stringify({ services, networks: { default: network } })
  const run = (...words: string[]) => composeWith(engine, version, file, '-p', name, ...words)
  t.teardown(() => run('down', '--remove-orphans'))
  return async (...words: string[]) => {
    const result = await run(...words)
    t.is(result.code, 0, result.stderr)
    return result.stdout
  }
}

const fetching = (server: string) => ['timeout', '3', 'wget', '-qO-', `http://${server}`]

async function fetches(client: string, server: string): Promise<boolean> {
  return (await engine.docker('exec', client, ...fetching(server))).stdout.includes('hello')
}

async function amend(name: string, lists: object): Promise<string> {
  const body = JSON.stringify({ project: 'shop', service: name, ...lists })
  const { stdout } = await engine.run(
    ...['curl', '-s', '--unix-socket', '/run/midonet/agent.sock', '-d', body],
    ...['-H', 'Content-Type: application/json', 'http://agent/policy/amend'],
  )
  return stdout
}

test.serial(
  'an amendment applies at once, outlives restarts and ends with its container',
  async (t) => {
    const compose = project(t, 'shop', {
      app: service({ egress: 'none' }),
      db: service({ ingress: 'app:80' }),
    })
    await compose('up', '-d', '--scale', 'app=2')
    await engine.mustDocker('stop', 'shop-app-2')
    t.false(await fetches('shop-app-1', 'db'))
    t.regex(await amend('db', { egress: ['example.com:443'] }), /shop-db-1: .*dns: 169.254.0.53/)
    t.regex(await amend('app', { egres: ['db:80'] }), /INVALID_REQUEST.*egres/)
    t.is(await amend('app', { egress: ['db:80'] }), '{"containers":["shop-app-1","shop-app-2"]}')
    t.true(await fetches('shop-app-1', 'db'))
    t.regex((await engine.midonet('policy', 'show', 'app')).stdout, /egress label lacks db:80/)
    await engine.stopAgent()
    await engine.startAgent()
    await engine.mustDocker('restart', 'shop-app-1', 'shop-app-2')
    for (const name of ['shop-app-1', 'shop-app-2']) t.true(await fetches(name, 'db'), name)
    t.regex(
      (await engine.midonet('status')).stdout,
      /service app of project shop .*\(egress db:80\)/,
    )
    t.deepEqual((await engine.status()).problems, [])
    await compose('up', '-d', '--force-recreate', '--scale', 'app=1', 'app')
    t.false(await fetches('shop-app-1', 'db'))
    t.notRegex((await engine.midonet('status')).stdout, /labels of its containers/)
  },
)

/** Creates a network that several projects share. It outlives them. */
async function sharedNetwork(name: string): Promise<object> {
  await engine.mustDocker('network', 'create', '-d', 'midonet', name)
  return { external: true, name }
}

for (const version of ['1.29', '2.26', '5'] as const)
  test.serial(`a name means the service of the own project with Compose ${version}`, async (t) => {
    const name = `shared${version.replace('.', '')}`
    const settings = { version, network: await sharedNetwork(name) }
    const named = (container: string, lists?: Lists) =>
      service(lists, { container_name: container })
    const shop = project(
      t,
      // The agent remembers the services of each project.
      `shop-${name}`,
      {
        app: named('own'),
        db: named('server', { ingress: 'app:80 job:80 proxy:80 store/cron:80' }),
        job: service({}, { profiles: ['rare'] }),
        cron: named('own-cron'),
      },
      settings,
    )
    const store = project(
      t,
      'store',
      { app: named('namesake'), proxy: named('proxy1'), cron: named('cron1'), job: named('job1') },
      settings,
    )
    await store('up', '-d')
    await shop('up', '-d')
    const clients = ['own', 'namesake', 'proxy1', 'cron1', 'own-cron']
    const reached = () => Promise.all(clients.map((client) => fetches(client, 'server')))
    t.deepEqual(await reached(), [true, false, true, true, false])
    t.true(await fetches('job1', 'server'), 'the project has not had this service yet')
    for (const client of ['app', 'job'])
      t.regex(await shop('run', '--rm', '-T', client, ...fetching('server')), /hello/)
    await shop('rm', '-sf', 'app')
    await engine.stopAgent()
    await engine.startAgent()
    await shop('up', '-d', '--force-recreate', 'db')
    t.deepEqual(
      await Promise.all(['namesake', 'job1', 'proxy1'].map((client) => fetches(client, 'server'))),
      [false, false, true],
    )
    t.regex(
      (await engine.midonet('policy', 'show', 'server')).stdout,
      /app:80 +no running container of project shop/,
    )
    t.deepEqual((await engine.status()).problems, [])
  })

test.serial(
  'a hook is its service, but a container with the labels of its image is not',
  async (t) => {
    const hook = { pre_start: [{ command: fetching('db') }], depends_on: ['db'] }
    const compose = project(t, 'shop', {
      app: service({}, hook),
      db: service({ ingress: 'app:80' }),
    })
    await compose('up', '-d')
    await engine.mustDocker('commit', 'shop-app-1', 'copy')
    await engine.mustDocker(
      'commit',
      '-c',
      'LABEL com.docker.compose.hook=pre_start',
      'shop-app-1',
      'hooked',
    )
    for (const forged of ['copy', 'hooked']) {
      const { stdout, stderr } = await engine.docker(
        'run',
        '--rm',
        '--network',
        'shop_default',
        forged,
        'sh',
        '-c',
        `echo started; ${fetching('db').join(' ')}`,
      )
      t.is(stdout.trim(), 'started', stderr)
    }
  },
)

test.serial('the other names that Docker resolves match too', async (t) => {
  const compose = project(t, 'shop', {
    db: service(),
    cache: service(),
    linked: service({ egress: 'database:80' }, { links: ['db:database'] }),
    unlinked: service({ egress: 'database:80' }),
    dotted: service({ egress: 'db.shop_default:80' }),
  })
  await compose('up', '-d')
  t.true(await fetches('shop-linked-1', 'database'))
  t.true(await fetches('shop-dotted-1', 'db.shop_default'))
  t.false(await fetches('shop-unlinked-1', 'db'))
  for (const client of ['shop-linked-1', 'shop-dotted-1']) t.false(await fetches(client, 'cache'))
})

for (const renamed of ['server', 'client'] as const)
  test.serial(`a renamed ${renamed} finishes its connections, and gets no new ones`, async (t) => {
    const network = `${renamed}-net`
    await sharedNetwork(network)
    t.teardown(() => engine.docker('rm', '-f', 'server', 'client', 'former'))
    await engine.sleeper('server', network, '--label', 'org.midonet.ingress=client:80-81')
    await engine.sleeper(
      'client',
      network,
      '--dns',
      '169.254.0.53',
      '--label',
      'org.midonet.egress=server:80-81',
    )
    const address = await engine.address('server', network)
    await engine.mustDocker(
      'exec',
      '-d',
      'server',
      'sh',
      '-c',
      'echo hello >/www/index.html; httpd -h /www; nc -l -p 81 -e cat',
    )
    await eventually(t, () => fetches('client', address), true)
    const count = 'i=0; while sleep 0.1; do i=$((i+1)); echo $i; done'
    await engine.mustDocker(
      'exec',
      '-d',
      'client',
      'sh',
      '-c',
      `(${count}) | nc ${address} 81 >/www/echoed`,
    )
    const echoed = async (name: string) =>
      Number((await engine.docker('exec', name, 'tail', '-n1', '/www/echoed')).stdout)
    await eventually(t, async () => (await echoed('client')) > 0, true)
    await engine.mustDocker('rename', renamed, 'former')
    const client = renamed === 'client' ? 'former' : 'client'
    await eventually(t, () => fetches(client, address), false)
    const before = await echoed(client)
    await eventually(t, async () => (await echoed(client)) > before + 10, true)
    await engine.mustDocker('rm', '-f', 'former')
    const members = async () =>
      (await engine.objects('addressGroup'))
        .filter(({ id }) => `${id}`.endsWith('-renamed'))
        .flatMap(({ addresses }) => addresses)
    await eventually(t, async () => `${await members()}`, '')
  })
