/** Stored lists in a cluster. */
import test from 'ava'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import {
  apiAddress,
  plainAddress,
  SandboxSite,
  wwwAddress,
} from '../../lab/traffic/sandbox-site.ts'
import { assertEchoes } from '../../lab/traffic/sockets.ts'
import { eventually } from '../../wait.ts'

test('a change reaches every host, also one that was down', async (t) => {
  const cluster = await DockerCluster.open(2, {
    prepare: SandboxSite.prepare,
    settings: (index) => (index === 1 ? { MIDONET_DEFAULT_EGRESS: '@base' } : {}),
  })
  const [near, far] = [
    await SandboxSite.open(cluster.engine(0)),
    await SandboxSite.open(cluster.engine(1)),
  ]
  cluster.closeAfter(t)
  t.teardown(() => {
    for (const site of [near, far]) site.close()
  })
  for (const index of [0, 1]) await cluster.network(index, 'net', '10.7.0.0/24')
  await near.policy('set', 'base', 'none')
  const hosts = async () => JSON.parse(await near.policy('ls', 'base', '--json')).users
  await eventually(t, hosts, [{ kind: 'host', name: 'h1', direction: 'egress' }])
  await t.throwsAsync(near.policy('rm', 'base'), { message: /the default of host h1/ })

  await near.policy(
    'set',
    'job',
    plainAddress,
    'api.example.com:443/tcp',
    'www.example.org:443/tcp',
  )
  const app = await far.start('app', '@job')
  await Promise.all(['api.example.com', 'www.example.org'].map(app.ask))
  const byAddress = await app.connect(plainAddress)
  const [byName, staying] = [await app.connect(apiAddress), await app.connect(wwwAddress)]
  await near.policy('remove', 'job', plainAddress)
  await eventually(t, () => byAddress.echoes(undefined, 500), false)
  await assertEchoes(t, [byName, staying])

  const added = Array.from({ length: 24 }, (_, at) => `44.2.0.${at}`)
  await Promise.all(
    added.map((entry, at) =>
      cluster.engine(at % 2).post('/policy/lists/job/add', { entries: [entry] }),
    ),
  )
  const inForce = async () => {
    const [{ egress = [] } = {}] = JSON.parse(await far.policy('show', 'app', '--json'))
    return egress.length
  }
  await eventually(t, inForce, 26)

  await far.engine.stopAgent()
  await eventually(t, async () => (await near.engine.objects('hostAlive')).length, 1)
  t.regex(await near.policy('remove', 'job', 'api.example.com:443/tcp'), /agent of host h1 is down/)
  await far.engine.startAgent()
  t.false(await byName.echoes(undefined, 500))
  t.is(await app.ask('api.example.com'), 'NXDOMAIN')
  await assertEchoes(t, [staying])

  await near.policy('set', 'clients', 'client:443')
  await cluster.container(
    1,
    'server',
    'name=net,driver-opt=org.midonet.ingress=@clients',
    '--dns',
    '169.254.0.53',
  )
  await (await far.socketsOf('server')).serve(443)
  const client = await near.start('client', '')
  const across = await client.connect(await far.engine.address('server', 'net'))
  await t.throwsAsync(near.policy('add', 'clients', 'api.example.com'), {
    message: /ingress list of container server/,
  })
  await far.policy('set', 'clients', 'none')
  await eventually(t, () => across.echoes(undefined, 500), false)
  for (const index of [0, 1]) await eventually(t, () => cluster.codes(index), [])
})
