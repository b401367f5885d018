/** Load balancers between this version and 0.2.0, which has other zones and cannot read `host.balances`. */
import test from 'ava'
import { releasedProgram } from '../../downloads/catalog.ts'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import { useBareEngine } from '../../lab/docker/plugin-machine.ts'
import { hostAddress } from '../../lab/engine.ts'
import { balancerObjects } from '../../lab/stage/balancer.ts'
import { assertEchoes, Sockets, type Talk } from '../../lab/traffic/sockets.ts'
import { eventually } from '../../wait.ts'

const vip = '10.1.0.100'

test.serial('balanced and direct connections survive the upgrade of a single host', async (t) => {
  const engine = await useBareEngine(t)
  await engine.startAgent('022', {}, releasedProgram('5b55d543'))
  for (const n of [1, 2])
    await engine.mustDocker(
      ...['network', 'create', '-d', 'midonet', '-o', 'org.midonet.router=r'],
      ...['--subnet', `10.${n}.0.0/24`, `n${n}`],
    )
  const socketsOf = async (name: string, network?: string) => {
    if (network !== undefined) await engine.sleeper(name, network)
    const sockets = new Sockets(await engine.namespaceOf(name))
    t.teardown(() => sockets.close())
    return sockets
  }
  const members: string[] = []
  for (const name of ['web1', 'web2']) {
    await (await socketsOf(name, 'n1')).serve(80)
    members.push(await engine.address(name, 'n1'))
  }
  const router = String((await engine.objects('network'))[0]?.router)
  await engine.put(
    ...balancerObjects({
      router,
      vips: [vip],
      members,
      port: 80,
      published: { hostPort: 8080, port: 80 },
    }),
  )
  const neighbors = [await socketsOf('near1', 'n1'), await socketsOf('near2', 'n1')]
  const [routed, outside] = [await socketsOf('routed', 'n2'), await socketsOf('outside')]
  const talks: Talk[] = []
  // With equal source ports, hairpin SNAT must change some, so a lost entry cannot be created again.
  const open = async (first: number) => {
    for (let port = first; port < first + 8; port++) {
      for (const client of [...neighbors, routed])
        talks.unshift(await client.connect(vip, 80, port))
      talks.push(
        await routed.connect(members[0] ?? '', 80),
        await outside.connect(hostAddress, 8080),
      )
    }
  }
  await open(20_000)
  await engine.stopAgent()
  await engine.startAgent()
  await open(21_000)
  await assertEchoes(t, talks)
})

test.serial(
  'a host can return to 0.2.0 after all hosts have announced their datapaths',
  async (t) => {
    const cluster = await DockerCluster.start(t, 2)
    const [kept, returning] = [cluster.engine(0), cluster.engine(1)]
    const announced = async () => (await kept.objects('host')).map(({ balances }) => balances)
    for (const index of [0, 1]) await cluster.network(index, 'shop', '10.1.0.0/24')
    const members = [await cluster.container(0, 'member', 'shop')]
    await cluster.container(1, 'client', 'shop')
    const [server, client] = [
      new Sockets(await kept.namespaceOf('member')),
      new Sockets(await returning.namespaceOf('client')),
    ]
    for (const sockets of [server, client]) t.teardown(() => sockets.close())
    await server.serve(80)
    const router = String((await kept.objects('network'))[0]?.router)
    await kept.put(...balancerObjects({ router, vips: [vip], members }))
    await eventually(t, announced, [true, true])
    await returning.stopAgent()
    await returning.startAgent('022', cluster.settingsOf(1), releasedProgram('5b55d543'))
    await eventually(t, announced, [undefined, undefined])
    t.is((await kept.status()).vips?.[0]?.flowState?.code, 'version')
    await assertEchoes(t, [await client.connect(vip, 80)])
    await eventually(t, () => cluster.codes(1), [])
  },
)
