/** Uplinks in a cluster of three engines. */
import test from 'ava'
import { fixture } from '../../fixture.ts'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import { openConnection } from '../../lab/docker/plugin-traffic.ts'
import { type Engine, hostAddress, outsideAddress } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

let cluster: DockerCluster | undefined
let engines: readonly Engine[] = []

function engine(index: number): Engine {
  const found = engines[index]
  if (found === undefined) throw new RangeError(`no engine ${index}`)
  return found
}

test.after.always(() => cluster?.close())

test.afterEach.always('show the logs of the agents', (t) => cluster?.logFailure(t))

/** Creates a network on a router of the same name. */
function network(index: number, name: string, subnet: string, ...options: string[]) {
  const all = [`org.midonet.router=${name}`, `org.midonet.bridge=${name}`, ...options]
  const flags = ['-d', 'midonet', '--subnet', subnet, ...all.flatMap((option) => ['-o', option])]
  const ipam = name.startsWith('shared') ? ['--ipam-driver', 'midonet'] : []
  return engine(index).mustDocker('network', 'create', ...flags, ...ipam, name)
}

/** Returns the routers of a host's uplinks, and a note for each interface without a stored uplink. */
async function uplinksOn(index: number): Promise<readonly string[]> {
  const one = engine(index)
  const [uplinks, routers] = [await one.objects('uplink'), await one.objects('router')]
  const links: readonly string[] =
    (await one.run('ip', '-o', 'link')).stdout.match(/(?<=^\d+: )mu[0-9a-f]{11}/gm) ?? []
  const routerOf = (link: string) => uplinks.find((uplink) => uplink.interface === link)?.router
  return links
    .map((link) => String(routers.find(({ id }) => id === routerOf(link))?.name ?? link))
    .sort()
}

const started = fixture(async () => {
  cluster = await DockerCluster.open(3)
  engines = cluster.engines
})

test.serial('each host has only the uplinks of the routers that it uses', async (t) => {
  await started()
  // These two subnets never meet on a host, so both are routed.
  await network(0, 'red', '10.1.0.0/24')
  await network(1, 'blue', '10.1.0.0/24')
  for (const index of [0, 1]) await network(index, 'shared', '10.7.0.0/24')
  await engine(0).sleeper('red', 'red')
  await engine(1).sleeper('blue', 'blue')
  for (const [index, wanted] of [['red', 'shared'], ['blue', 'shared'], []].entries())
    await eventually(t, () => uplinksOn(index), wanted)
  t.true(await engine(1).reaches('blue', outsideAddress))
  const red = await engine(0).address('red', 'red')
  t.is((await engine(0).run('busybox', 'ping', '-c', '1', red)).code, 0)
  t.is((await engine(2).run('ip', 'route', 'show', 'root', '10.0.0.0/13')).stdout, '')
})

test.serial('four uplinks on two hosts work with two link subnets', async (t) => {
  await started()
  // The existing uplinks would move into the free subnets.
  for (const [index, engine] of engines.entries()) {
    await engine.run('sh', '-c', 'docker ps -aq | xargs -r docker rm -f')
    await engine.mustDocker('network', 'prune', '-f')
    await eventually(t, () => uplinksOn(index), [])
  }
  // These routes leave only 169.254.16.0/29 free.
  const beside = '24.0/21 20.0/22 18.0/23 17.0/24 16.128/25 16.64/26 16.32/27 16.16/28 16.8/29'
  const blocks = Array.from({ length: 16 }, (_, n) => `${16 * n}.0/20`)
  const taken = [...blocks.filter((block) => block !== '16.0/20'), ...beside.split(' ')]
  const script = taken
    .map((rest) => `ip route add 169.254.${rest} via ${outsideAddress}`)
    .join('; ')
  for (const index of [0, 2]) {
    t.is((await engine(index).run('sh', '-ec', script)).stderr, '')
    await network(index, 'shared2', '10.20.0.0/24')
    await engine(index).sleeper('server', 'shared2', '--publish', '9090:7200')
  }
  for (const index of [0, 2]) {
    // The subnet overlaps the server's, so the client has the link address of its uplink.
    await network(index, `client${index}`, '10.20.0.0/24')
    await engine(index).sleeper('client', `client${index}`)
  }
  const stored = async () =>
    (await engine(0).objects('uplink')).filter(({ hostAddress }) =>
      /^169.254.16.[15]\//.test(String(hostAddress)),
    ).length
  await eventually(t, stored, 4)
  for (const index of [0, 2]) {
    for (const name of ['client', 'server'])
      t.true(await engine(index).reaches(name, outsideAddress), name)
    // The client's address is also that of the other host's uplink on the server's router.
    const route = {
      client: 'client',
      address: hostAddress,
      port: 9090,
      server: 'server',
      serverPort: 7200,
    }
    await t.notThrowsAsync(openConnection(engine(index), route))
  }
})
