/** Network policies of a Swarm stack on two nodes, with the managed plugin. */
import test from 'ava'
import { MockUpstream } from '../../lab/dns-upstream.ts'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import { pluginName } from '../../lab/docker/plugin-machine.ts'
import { SwarmMachines, swarmMs } from '../../lab/docker/swarm-machines.ts'
import { createService } from '../../lab/docker/swarm-web.ts'
import { type Engine, hostAddress, image, outsideAddress } from '../../lab/engine.ts'
import { askDatagram, Sockets } from '../../lab/traffic/sockets.ts'
import { eventually, waitFor } from '../../wait.ts'

const service = (name: string, node: string, labels: object, more: object = {}) => ({
  [name]: {
    image,
    command: ['sh', '-c', `echo ${name} >/www/index.html; exec httpd -f -p 80 -h /www`],
    dns: '169.254.0.53',
    stop_grace_period: '1s',
    deploy: { placement: { constraints: [`node.hostname==${node}`] } },
    labels,
    ...more,
  },
})
const lists = (ingress: string, egress: string) => ({
  'org.midonet.ingress': ingress,
  'org.midonet.egress': egress,
})

test.serial('services are peers by name, through their VIPs and their tasks', async (t) => {
  const swarm = await SwarmMachines.open(builtPlugin(), 2)
  const [near, far] = [swarm.machine(0), swarm.machine(1)]
  const upstream = new MockUpstream({ 'api.example.com': ['44.1.0.1'] })
  const outside = new Sockets(await near.namespaceOf('outside'))
  t.teardown(async () => {
    if (!t.passed) t.log(swarm.log())
    upstream.close()
    outside.close()
    await swarm.close()
  })
  await upstream.listen(...swarm.resolver)
  for (const address of ['44.1.0.1', '44.1.0.2'])
    await near.outside('ip', 'address', 'add', `${address}/32`, 'dev', 'lo')
  await outside.serve(443)

  await swarm.createNetwork('net', '10.110.0.0/24')
  const create = (name: string, node: string, list: object, ...more: string[]) => {
    const options = Object.entries(list).map(([key, value]) => `,driver-opt=${key}=${value}`)
    const flags = ['--network', `name=net${options.join('')}`, '--dns', '169.254.0.53', ...more]
    const script = `echo ${name} >/www/index.html; exec httpd -f -p 80 -h /www`
    const where = ['--constraint', `node.hostname==${node}`]
    return createService(near, name, ['sh', '-c', script], ...flags, ...where)
  }
  await create('db', 'm2', lists('app:80', 'none'))
  await create('cache', 'm1', lists('app:80', 'none'))
  const published = ['--publish', '8080:80']
  await create(
    'app',
    'm1',
    lists(`${outsideAddress}:80 local-containers:80`, 'db:80 cache:80 api.example.com:443'),
    ...published,
  )
  await create('other', 'm1', {})
  for (const name of ['db', 'cache', 'app', 'other']) await swarm.converged(name)

  const inTask = async (engine: Engine, name: string, ...command: string[]) =>
    engine.exec(await engine.mustDocker('ps', '-q', '-f', `name=${name}`), ...command)
  const get = async (engine: Engine, from: string, to: string) => {
    const script = `printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 2 ${to} 80 | tail -n 1`
    return (await inTask(engine, from, 'sh', '-c', script)).stdout.trim()
  }
  for (const name of ['db', 'cache'])
    for (const to of [name, `tasks.${name}`]) await eventually(t, () => get(near, 'app', to), name)
  await eventually(t, () => get(near, 'other', 'other'), 'other')
  const denied = [
    ...['db', 'tasks.db', 'cache', 'tasks.cache', 'app'].map((to) => get(near, 'other', to)),
    ...[get(near, 'app', 'other'), get(far, 'db', 'other'), get(far, 'db', 'cache')],
  ]
  t.deepEqual(await Promise.all(denied), Array(denied.length).fill(''))
  for (const engine of swarm.engines) {
    const fetch = () => engine.fetchWithin(2, hostAddress, 8080, 'ip', 'netns', 'exec', 'outside')
    await eventually(t, async () => (await fetch()).stdout.trim(), 'app')
  }

  for (const engine of swarm.engines) {
    const url = `http://${hostAddress}:8080/`
    const fetched = await engine.docker('run', '--rm', image, 'timeout', '10', 'wget', '-qO-', url)
    t.is(fetched.stdout.trim(), 'app', 'a container on a bridge')
  }
  const neighbor = await inTask(
    near,
    'other',
    'timeout',
    '10',
    'wget',
    '-qO-',
    `http://${hostAddress}:8080/`,
  )
  t.is(neighbor.stdout.trim(), 'app')

  // All tasks with published ports share Swarm's own network. Only those without a policy reach each other there.
  for (const [name, port] of Object.entries({ first: 8081, second: 8082 })) {
    await create(name, 'm1', {}, '--publish', `${port}:80`)
    await swarm.converged(name)
  }
  const onMesh = async (name: string) =>
    near.address(await near.mustDocker('ps', '-q', '-f', `name=${name}`), 'ingress')
  const pings = async (from: string, to: string) =>
    (await inTask(near, from, 'ping', '-c', '1', '-W', '2', await onMesh(to))).code === 0
  t.deepEqual(
    [await pings('first', 'second'), await pings('first', 'app'), await pings('app', 'first')],
    [true, false, false],
  )
  t.regex((await near.midonet('policy', 'show', 'app')).stdout, / on ingress: closed/)
  // The far end is down, so nothing has changed in the task.
  t.regex((await inTask(near, 'app', 'ip', 'link')).stdout, /NO-CARRIER/)
  t.deepEqual((await near.status()).problems, [])
  // An egress list denies before the balancer has chosen a task.
  t.regex((await near.midonet('flows', '--denied', 'app')).stdout, / other +tcp 80/)

  await far.outside('ip', 'address', 'add', '44.1.0.1/32', 'dev', 'lo')
  for (const engine of swarm.engines) {
    await engine.outside(
      'curl',
      '-sm',
      '2',
      '--interface',
      '44.1.0.1',
      `http://${hostAddress}:8080/`,
    )
    const { stdout } = await engine.midonet('flows', '--denied', '--from', '44.1.0.1')
    t.regex(stdout, / 44\.1\.0\.1 +app\S* +tcp 80 /)
  }

  const connect = (name: string) => inTask(near, 'app', 'nc', '-w', '2', name, '443', '-e', 'true')
  t.not((await connect('44.1.0.2')).code, 0)
  t.like(await connect('api.example.com'), { code: 0 })
  t.not((await connect('secret.example.com')).code, 0)
  t.false(upstream.names.includes('secret.example.com'))

  await swarm.clear()
  await waitFor('an empty topology', () => swarm.leftovers(), [], swarmMs)
})

test.serial(
  'a stack has its lists in labels, and its services are peers by their short names',
  async (t) => {
    const swarm = await SwarmMachines.open(builtPlugin(), 1)
    t.teardown(() => swarm.close())
    await swarm.createNetwork('shared', '10.110.0.0/24')
    const stack = {
      version: '3.8',
      services: {
        ...service('db', 'm1', lists('app:80 proxy:80 shop/scraper:80', 'none'), {
          networks: ['default', 'shared'],
        }),
        ...service('proxy', 'm1', {}, { networks: ['shared'] }),
        ...service('app', 'm1', lists('none', 'db:80')),
        ...service('scraper', 'm1', lists('none', 'tasks.db:80')),
        ...service('other', 'm1', {}, { deploy: { labels: { 'org.midonet.observe': 'true' } } }),
      },
      networks: { default: { driver: pluginName }, shared: { external: true } },
    }
    const deploy = 'printf %s "$0" | docker stack deploy --resolve-image never -c - shop'
    const { code, stderr } = await swarm.leader.run('sh', '-c', deploy, JSON.stringify(stack))
    t.is(code, 0, stderr)
    for (const name of ['db', 'app', 'scraper', 'proxy', 'other'])
      await swarm.converged(`shop_${name}`)
    const get = async (from: string, to = 'db') => {
      const id = await swarm.leader.mustDocker('ps', '-q', '-f', `name=shop_${from}`)
      const script = `printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 2 ${to} 80 | tail -n 1`
      return (await swarm.leader.exec(id, 'sh', '-c', script)).stdout.trim()
    }
    await eventually(t, () => get('app'), 'db')
    await eventually(t, () => get('proxy'), 'db')
    await eventually(t, () => get('scraper', 'tasks.db'), 'db')
    t.is(await get('other'), '')
    const { stdout } = await swarm.leader.midonet('inspect', 'shop_db')
    t.regex(stdout, /^Service shop_db on 2 networks.*Pool shop_db.*Pool shop_db/s)
    const problems = async () => (await swarm.leader.status()).problems.join('\n')
    await eventually(t, problems, /^service shop_other: .*move it from deploy.labels to labels.*$/)
  },
)

test.serial("a task with a list keeps its UDP port, and loses Swarm's own networks", async (t) => {
  const swarm = await SwarmMachines.open(builtPlugin(), 1)
  const node = swarm.machine(0)
  const outside = new Sockets(await node.namespaceOf('outside'))
  const sockets = [outside]
  t.teardown(async () => {
    if (!t.passed) t.log(swarm.log())
    for (const one of sockets) one.close()
    await swarm.close()
  })
  await outside.serve(443)
  await swarm.createNetwork('net', '10.110.0.0/24')
  await node.mustDocker(
    'network',
    'create',
    '-d',
    pluginName,
    '--internal',
    '--subnet=10.111.0.0/24',
    'inner',
  )
  await node.mustDocker('network', 'create', '-d', 'overlay', 'other')
  const create = (name: string, on: string, ...more: string[]) =>
    createService(node, name, ['sleep', '1000'], `--network=${on}`, ...more)
  const listed = '--container-label=org.midonet.ingress=any:53/udp'
  await create('echo', 'net', listed, '--publish=5353:53/udp')
  await create('forgotten', 'other', listed)
  await create('chosen', 'other', listed, '--container-label=org.midonet.unfiltered=other')
  await create('hidden', 'inner', listed, '--publish=8080:80', '--restart-condition=none')
  await create('misplaced', 'net', '--label=org.midonet.ingress=none', '--restart-condition=none')
  for (const name of ['echo', 'forgotten', 'chosen']) await swarm.converged(name)

  const taskOf = (name: string) => node.mustDocker('ps', '-q', '-f', `name=${name}`)
  const inside = new Sockets(await node.namespaceOf(await taskOf('echo')))
  sockets.push(inside)
  await inside.serveDatagrams(53)
  // A manager's agent adds the task to its pool up to a second after its start.
  const trace = async () => (await node.midonet('trace', 'outside', ':5353/udp')).stdout
  await eventually(t, trace, /^outside can reach/)
  const { seenAs } = await askDatagram(await outside.datagrams(), hostAddress, 5353)
  t.true(seenAs.startsWith(outsideAddress))

  const codes = async () => (await node.status()).problemDetails?.map(({ code }) => code)
  await eventually(t, codes, ['service-label-ignored', 'interface-closed'])
  const reaches = async (name: string) =>
    (await node.exec(await taskOf(name), 'nc', '-w', '2', outsideAddress, '443', '-e', 'true'))
      .code === 0
  t.deepEqual([await reaches('forgotten'), await reaches('chosen')], [false, true])
  const errorOf = (name: string) =>
    node.mustDocker('service', 'ps', '--no-trunc', '--format={{.Error}}', name)
  await eventually(t, () => errorOf('hidden'), /mode: host.*org.midonet.unfiltered: ingress/)
  await eventually(t, () => errorOf('misplaced'), /move it from deploy.labels/)
})
