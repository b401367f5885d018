/** Lists whose peers run on another host. */
import test from 'ava'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import { image } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

test('container names are peers across hosts, over IPv4 and IPv6', async (t) => {
  const cluster = await DockerCluster.start(t, 2)
  const { engines } = cluster
  const near = cluster.engine(0)
  const far = cluster.engine(1)
  const ipam = [
    '--ipam-driver',
    'midonet',
    '--subnet',
    '10.7.0.0/24',
    '--ipv6',
    '--subnet',
    'fd00:7::/64',
  ]
  for (const engine of engines)
    await engine.mustDocker(
      'network',
      'create',
      '-d',
      'midonet',
      ...ipam,
      '-o',
      'org.midonet.bridge=shop',
      'shop',
    )
  const serve = (name: string, attachment: string) =>
    far.mustDocker(
      'run',
      '-d',
      '--name',
      name,
      '--network',
      attachment,
      image,
      'sh',
      '-c',
      `echo ${name} >/www/index.html; exec httpd -f -h /www`,
    )
  await serve('db1', 'name=shop,alias=db,driver-opt=org.midonet.ingress=app:80')
  await serve('open', 'shop')
  await near.sleeper(
    'app1',
    'name=shop,alias=app,driver-opt=org.midonet.egress=db:80',
    '--dns',
    dnsProxyAddress,
  )
  await near.sleeper('other', 'shop')
  const get = async (from: string, address: string) => {
    const prefix = ['nsenter', '-t', await near.pidOf(from), '-n', '--']
    const { code, stdout } = await near.fetchWithin(2, address, 80, ...prefix)
    return code === 124 ? 'timeout' : stdout.trim() || 'refused'
  }
  for (const address of ['address', 'address6'] as const) {
    const [db, open] = [await far[address]('db1', 'shop'), await far[address]('open', 'shop')]
    await eventually(t, () => get('app1', db), 'db1')
    await eventually(t, () => get('other', open), 'open')
    t.deepEqual(await Promise.all([get('app1', open), get('other', db)]), ['refused', 'timeout'])
  }
  await eventually(
    t,
    async () => (await near.exec('app1', 'wget', '-qO-', 'http://db/')).stdout,
    'db1\n',
  )

  const address = await near.address('app1', 'shop')
  await near.mustDocker('rm', '-f', 'app1')
  await near.sleeper('next', 'shop', '--ip', address)
  await eventually(t, async () => get('next', await far.address('open', 'shop')), 'open')
  t.is(
    await get('next', await far.address('db1', 'shop')),
    'timeout',
    'a reused address inherits nothing',
  )
})

test('a project hides its namesakes and keeps its one-off containers across hosts', async (t) => {
  const cluster = await DockerCluster.start(t, 2)
  const [near, far] = [cluster.engine(0), cluster.engine(1)]
  const network = ['--ipam-driver=midonet', '--subnet=10.7.0.0/24', '-o', 'org.midonet.bridge=lan']
  for (const engine of cluster.engines)
    await engine.mustDocker('network', 'create', '-d', 'midonet', ...network, 'lan')
  const labelsOf = (project: string, service: string) =>
    Object.entries({ project, service, 'config-hash': 'hash' }).map(
      ([key, value]) => `--label=com.docker.compose.${key}=${value}`,
    )
  await near.sleeper('own', 'lan', ...labelsOf('shop', 'app'))
  await near.sleeper('namesake', 'name=lan,alias=app', ...labelsOf('store', 'app'))
  await near.sleeper('named', 'lan', ...labelsOf('store', 'cron'))
  const list = '--label=org.midonet.ingress=app/icmp store/cron/icmp'
  await far.sleeper('db', 'lan', list, ...labelsOf('shop', 'db'))
  const db = await far.address('db', 'lan')
  const reached = () =>
    Promise.all(['own', 'namesake', 'named'].map((name) => near.reaches(name, db, 1)))
  await eventually(t, async () => `${await reached()}`, 'true,false,true')
  await near.mustDocker('rm', '-f', 'own')
  await far.mustDocker('restart', '-t', '0', 'db')
  const restarted = await far.address('db', 'lan')
  await eventually(t, () => near.reaches('named', restarted, 1), true)
  t.true(await near.isBlocked('namesake', restarted))
})
