/**
 * Tenants that use the same addresses behind one host, and the NAT of their uplinks, with a real
 * Docker Engine and the real datapath.
 */
import type { ExecutionContext } from 'ava'
import {
  engine,
  fetchFrom,
  hostAddress6,
  network,
  outsideAddress6,
  shell,
  tryFrom,
  withSetup,
  witness,
} from '../../lab/docker/shared-engine.ts'
import { hostAddress, outsideAddress } from '../../lab/engine.ts'
import { askDatagram, Sockets } from '../../lab/traffic/sockets.ts'
import { eventually } from '../../wait.ts'

const subnet = '10.1.0.0/24'

function tenantNetwork(tenant: string, ...options: string[]): Promise<string> {
  const ipam = ['--ipam-driver', 'midonet', '--ipam-opt', `org.midonet.space=${tenant}`]
  return network(
    tenant,
    ...ipam,
    '--subnet',
    subnet,
    '-o',
    `org.midonet.router=${tenant}`,
    ...options,
  )
}

const scenario = withSetup(async () => {
  for (const tenant of ['red', 'blue']) {
    await tenantNetwork(tenant)
    await engine.sleeper(`${tenant}1`, tenant, '--ip', '10.1.0.10')
  }
  await witness('red-web', 'red', '--ip', '10.1.0.20', '-p', '8080:80')
  await witness('blue-web', 'blue', '--ip', '10.1.0.20', '-p', '8081:80')
})

async function socketsOf(t: ExecutionContext, name: string, family?: 6): Promise<Sockets> {
  const sockets = new Sockets(await engine.namespaceOf(name), family)
  t.teardown(() => sockets.close())
  return sockets
}

/** Checks that a datagram of several fragments reaches the outside masqueraded, and is echoed whole. */
async function echoLongDatagram(t: ExecutionContext, from: string): Promise<void> {
  await (await socketsOf(t, 'outside')).serveDatagrams(7000)
  const client = await (await socketsOf(t, from)).datagrams()
  const sent = Buffer.alloc(8000, 'long')
  const { seenAs, bytes } = await askDatagram(client, outsideAddress, 7000, sent)
  t.is(seenAs.split(':')[0], hostAddress)
  t.true(bytes.equals(sent))
}

scenario('the same address of two tenants reaches the outside', async (t) => {
  await (await socketsOf(t, 'outside')).serve(7100)
  const talks = []
  for (const name of ['red1', 'blue1']) {
    t.true(await engine.reaches(name, outsideAddress), name)
    // Both connections are open at the same time, from the same port to the same port.
    talks.push(await (await socketsOf(t, name)).connect(outsideAddress, 7100, 6000))
  }
  for (const talk of talks) t.true(await talk.echoes(), talk.seenAs)
})

scenario('tenants with the same addresses do not reach each other', async (t) => {
  t.is(await fetchFrom('red1', '10.1.0.20'), 'red-web sees 10.1.0.10')
  t.is(await fetchFrom('blue1', '10.1.0.20'), 'blue-web sees 10.1.0.10')
})

scenario('a published service sees its client’s own address', async (t) => {
  t.is(await fetchFrom('outside', hostAddress, 8080), `red-web sees ${outsideAddress}`)
  t.is(await fetchFrom('outside', hostAddress, 8081), `blue-web sees ${outsideAddress}`)
  t.is(await fetchFrom('host', hostAddress, 8080), `red-web sees ${hostAddress}`)
})

scenario('published ports are reached from behind the same uplink, and another', async (t) => {
  for (const from of ['red1', 'red-web', 'blue1'])
    t.regex(await fetchFrom(from, hostAddress, 8080), /^red-web sees 169\.254\./, from)
  t.regex(await fetchFrom('host', '127.0.0.1', 8081), /^blue-web sees 169\.254\./)
})

scenario('the host has no route to an overlapping subnet', async (t) => {
  t.is(await tryFrom('host', '10.1.0.20'), 'timeout')
  t.is(await shell(`ip route show type unicast ${subnet}`), '')
})

scenario('the same port on two host addresses serves two containers', async (t) => {
  await witness('near', 'red', '-p', '127.0.0.1:8090:80')
  await witness('far', 'red', '-p', `${hostAddress}:8090:80`)
  t.regex(await fetchFrom('host', '127.0.0.1', 8090), /^near/)
  t.regex(await fetchFrom('outside', hostAddress, 8090), /^far/)
  await engine.mustDocker('rm', '-f', 'near', 'far')
  await eventually(t, () => tryFrom('outside', hostAddress, 8090), 'refused')
})

scenario('long datagrams and pings go out in fragments and come back', async (t) => {
  await echoLongDatagram(t, 'red1')
  const ping = ['ping', '-c', '1', '-W', '10', '-s', '4000', outsideAddress]
  t.is((await engine.exec('blue1', ...ping)).code, 0)
})

scenario('a connection survives an agent restart', async (t) => {
  await (await socketsOf(t, 'outside')).serve(7200)
  const talk = await (await socketsOf(t, 'red1')).connect(outsideAddress, 7200)
  t.true(await talk.echoes())
  await engine.stopAgent('KILL')
  const isEchoedWithoutAgent = await talk.echoes()
  await engine.startAgent()
  t.true(isEchoedWithoutAgent)
  t.true(await talk.echoes())
  t.is(await fetchFrom('outside', hostAddress, 8080), `red-web sees ${outsideAddress}`)
})

/** Two more tenants, behind the router `edge`. */
async function addProvider(): Promise<void> {
  for (const tenant of ['gold', 'silver'])
    await tenantNetwork(tenant, '-o', 'org.midonet.provider=edge')
  await witness('gold-web', 'gold', '--ip', '10.1.0.20', '-p', '8086:80')
  await witness('silver-web', 'silver', '--ip', '10.1.0.20', '-p', '8087:80')
}

async function addRoutedTenant(): Promise<void> {
  const routers = ['-o', 'org.midonet.router=bronze', '-o', 'org.midonet.provider=edge']
  await network('bronze', '--subnet', '10.7.0.0/24', ...routers)
  await witness('bronze-web', 'bronze', '--ip', '10.7.0.20', '-p', '8088:80')
}

scenario('tenants behind a provider’s router share its uplink', async (t) => {
  await addProvider()
  const routers = await engine.objects('router')
  const edge = routers.find(({ name }) => name === 'edge')?.id
  const uplinks = (await engine.objects('uplink')).map(({ router }) => router)
  t.is(uplinks.length, 3, 'of red, blue and edge')
  t.true(uplinks.includes(edge))
  // This comes first, because the host limits the rate of its ICMP messages to the provider.
  const hops = await engine.exec(
    'gold-web',
    ...['traceroute', '-n', '-q', '1', '-w', '10', '-m', '4', outsideAddress],
  )
  t.regex(hops.stdout, /1 +169\.254\.\S+ .*\n 2 +192\.0\.2\.2 /)

  for (const name of ['gold-web', 'silver-web'])
    t.true(await engine.reaches(name, outsideAddress), name)
  t.is(await fetchFrom('outside', hostAddress, 8086), `gold-web sees ${outsideAddress}`)
  t.is(await fetchFrom('outside', hostAddress, 8087), `silver-web sees ${outsideAddress}`)
  for (const from of ['gold-web', 'silver-web', 'red1', 'host'])
    t.regex(await fetchFrom(from, hostAddress, 8086), /^gold-web sees /, from)
  t.regex(await fetchFrom('host', '127.0.0.1', 8087), /^silver-web sees /)
  await echoLongDatagram(t, 'gold-web')
})

for (const provider of ['', 'edge'])
  scenario(
    `tenants with the same IPv6 subnet have egress ${provider && 'by a provider'}`.trim(),
    async (t) => {
      const via = provider === '' ? [] : ['-o', `org.midonet.provider=${provider}`]
      await (await socketsOf(t, 'outside', 6)).serve(7600)
      const talks = []
      for (const [at, tenant] of ['jade', 'opal'].entries()) {
        await tenantNetwork(tenant, '--ipv6', '--subnet', 'fd00:1::/64', ...via)
        await witness(`${tenant}-web`, tenant, '--ip6', 'fd00:1::20', '-p', `809${at}:80`)
        // Both connections are open at the same time, from the same address and port to the same port.
        talks.push(
          await (await socketsOf(t, `${tenant}-web`, 6)).connect(outsideAddress6, 7600, 6000),
        )
      }
      for (const talk of talks) {
        t.true(talk.seenAs.includes(hostAddress6), talk.seenAs)
        t.true(await talk.echoes(), talk.seenAs)
      }
      for (const [at, name] of ['jade-web', 'opal-web'].entries()) {
        t.true(await engine.reaches(name, outsideAddress6), name)
        t.is(await fetchFrom('outside', hostAddress6, 8090 + at), `${name} sees ${outsideAddress6}`)
      }
      await engine.mustDocker('rm', '-f', 'jade-web', 'opal-web')
      await engine.mustDocker('network', 'rm', 'jade', 'opal')
    },
  )

scenario('a tenant with a unique subnet is routed without NAT', async (t) => {
  await addProvider()
  await addRoutedTenant()
  t.is(await fetchFrom('host', '10.7.0.20'), 'bronze-web sees 10.7.0.1')
  t.is(await fetchFrom('outside', hostAddress, 8088), `bronze-web sees ${outsideAddress}`)
  t.true(await engine.reaches('bronze-web', '10.7.0.1'))
  t.true(await engine.reaches('bronze-web', outsideAddress))
  for (const from of ['gold-web', 'red1']) t.is(await tryFrom(from, '10.7.0.20'), 'timeout', from)
})

scenario('nothing is left of a provider and its tenants', async (t) => {
  await addProvider()
  await addRoutedTenant()
  await engine.mustDocker('rm', '-f', 'gold-web', 'silver-web', 'bronze-web')
  await engine.mustDocker('network', 'rm', 'gold', 'silver', 'bronze')
  const routers = async () => (await engine.objects('router')).map(({ name }) => name).toSorted()
  await eventually(t, routers, ['blue', 'red'])
  const chains = (await engine.objects('chain')).map(({ id }) => String(id))
  t.is(chains.filter((id) => id.endsWith('-published')).length, 2)
})
