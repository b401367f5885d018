/** Ingress and egress lists with containers, subnets, `host` and `internet` as peers. */

import {
  addRemoteAddresses,
  countArrivals,
  httpScript,
  proxyDns,
  remote,
  withPolicy,
} from '../../lab/docker/policy.ts'
import {
  engine,
  fetchFrom,
  network,
  outsideAddress6,
  runScript,
  shell,
  startScript,
  tryFrom,
  withSetup,
  witness,
} from '../../lab/docker/shared-engine.ts'
import { hostAddress, image, outsideAddress } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

const scenario = withSetup(async () => {
  await addRemoteAddresses()
  const router = ['-o', 'org.midonet.router=shop']
  await network('red', '--subnet', '10.1.0.0/24', '--ipv6', '--subnet', 'fd00:1::/64', ...router)
  await network('blue', '--subnet', '10.2.0.0/24', ...router)
  const db = withPolicy('red', { ingress: 'app:80 job@blue:80', egress: 'none' })
  await witness('db1', `${db},alias=db`, ...proxyDns)
  await witness('other', 'red')
})

const on = (options: Record<string, string>) => withPolicy('red', options)
const start = (name: string, options: Record<string, string>, ...more: string[]) =>
  engine.sleeper(name, on(options), ...proxyDns, ...more)
const refusals = async () => (await engine.status()).forwarding?.forwarder?.refusals ?? 0
const generated = async () =>
  (await Promise.all(['chain', 'rule', 'addressGroup'].map((kind) => engine.objects(kind))))
    .flat()
    .map(({ id }) => String(id))
    .filter((id) => id.startsWith('policy:'))

scenario('basics: only the listed connections pass, over IPv4 and IPv6', async (t) => {
  const before = await generated()
  await start('app', { egress: 'db:80' })
  t.notRegex((await engine.midonet('inspect', 'app')).stdout, /TLS server name|translates/)
  for (const address of ['address', 'address6'] as const) {
    const [db, app, other] = await Promise.all([
      engine[address]('db1', 'red'),
      engine[address]('app', 'red'),
      engine[address]('other', 'red'),
    ])
    t.regex(await fetchFrom('app', db), /^db1 sees /)
    const denied = [
      tryFrom('app', db, 81),
      tryFrom('app', other),
      tryFrom('other', db),
      tryFrom('db1', other),
    ]
    t.deepEqual(await Promise.all(denied), ['refused', 'refused', 'timeout', 'refused'])
    t.true(await engine.reaches('other', app), 'a missing list leaves its direction open')
  }
  await engine.mustDocker('rm', '-f', 'app')
  await eventually(t, generated, before)
})

scenario(
  'basics: the first connection of a new container passes without a retransmission',
  async (t) => {
    // The alias is the only name that the ingress list of db has for this container.
    const script = `wget -qO- http://db/; grep ^Tcp: /proc/net/snmp | tail -n 1 | cut -d' ' -f13`
    for (const attachment of [`${on({ egress: 'db:80' })},alias=app`, 'name=red,alias=app']) {
      const flags = ['--rm', '--network', attachment, ...proxyDns]
      t.regex(
        await engine.mustDocker('run', ...flags, image, 'sh', '-c', script),
        /^db1 sees \S+\n0$/,
      )
    }
  },
)

scenario('basics: a container with an invalid policy does not start', async (t) => {
  const failure = async (attachment: string, ...flags: string[]) => {
    const { code, stderr } = await engine.docker(
      'run',
      '--rm',
      '--network',
      attachment,
      ...flags,
      image,
      'true',
    )
    t.not(code, 0)
    return stderr
  }
  const before = [await engine.leftovers(), await generated()]
  t.regex(
    await failure(on({ egress: 'db:80 https://api.stripe.com/v1' }), ...proxyDns),
    /org\.midonet\.egress: invalid entry "https:\/\/api\.stripe\.com\/v1": .*write api\.stripe\.com:443/,
  )
  t.regex(await failure(on({ egress: 'none' })), /add "dns: 169\.254\.0\.53" to the service/)
  t.regex(
    await failure(on({ egres: 'none' })),
    /unknown option org\.midonet\.egres; did you mean org\.midonet\.egress\?/,
  )
  t.regex(await failure(on({ ingress: 'none', 'security-groups': 'web' })), /remove one of them/)
  await eventually(t, async () => [await engine.leftovers(), await generated()], before)
})

scenario(
  'a container that starts before the first policy on its network is allowed at once',
  async (t) => {
    await network('green', '--subnet', '10.3.0.0/24')
    await witness('cache1', 'name=green,alias=cache')
    const script = `wget -qO- http://cache/; grep ^Tcp: /proc/net/snmp | tail -n 1 | cut -d' ' -f13`
    const flags = ['--rm', '--network', withPolicy('green', { egress: 'cache:80' }), ...proxyDns]
    t.regex(
      await engine.mustDocker('run', ...flags, image, 'sh', '-c', script),
      /^cache1 sees \S+\n0$/,
    )
  },
)

scenario('a name on another network of the router matches only there', async (t) => {
  const db = await engine.address('db1', 'red')
  await engine.sleeper('job1', 'name=blue,alias=job')
  await engine.sleeper('job2', 'name=red,alias=job')
  await engine.sleeper('app2', 'name=blue,alias=app')
  t.regex(await fetchFrom('job1', db), /^db1 sees 10\.2\.0\./)
  t.deepEqual(await Promise.all([tryFrom('job2', db), tryFrom('app2', db)]), ['timeout', 'timeout'])
})

scenario('a reused address and a renamed container inherit nothing', async (t) => {
  const db = await engine.address('db1', 'red')
  await engine.sleeper('app', 'red', '--ip', '10.1.0.50')
  t.is(await fetchFrom('app', db), 'db1 sees 10.1.0.50')
  await engine.mustDocker('rm', '-f', 'app')
  await engine.sleeper('next', 'red', '--ip', '10.1.0.50')
  t.is(await tryFrom('next', db), 'timeout')
  await engine.mustDocker('rename', 'next', 'app')
  await eventually(t, () => tryFrom('app', db), 'db1 sees 10.1.0.50')
  await engine.mustDocker('rename', 'app', 'former')
  await eventually(t, () => tryFrom('former', db), 'timeout')
})

scenario(
  'internet excludes the host, its links, private ranges and other containers',
  async (t) => {
    await network('public', '--subnet', '203.0.113.0/24', '-o', 'org.midonet.router=shop')
    await witness('neighbor', 'public')
    await startScript(t, 'outside', httpScript('outside', 80, 81))
    await startScript(t, 'host', httpScript('host', 80))
    await start('app', { egress: 'internet:80' })
    await engine.sleeper('open', 'red')
    for (const address of [remote.public, remote.public6])
      t.is(await tryFrom('app', address), 'outside', address)
    const excluded = [remote.private, outsideAddress, outsideAddress6, hostAddress, '10.1.0.1']
    excluded.push(await engine.address('neighbor', 'public'), await engine.address('other', 'red'))
    for (const address of excluded) t.not(await tryFrom('open', address), 'timeout', address)
    const before = await refusals()
    const results = [
      ...excluded.map((target) => tryFrom('app', target)),
      tryFrom('app', remote.public, 81),
    ]
    t.deepEqual(await Promise.all(results), Array(results.length).fill('refused'))
    t.is(
      (await refusals()) - before,
      results.length,
      'the agent has refused them, and no closed port',
    )

    t.teardown(() => shell('ip address del 198.51.100.1/24 dev eth0'))
    await shell(`ip -n outside route replace 198.51.100.1 dev eth0
      ip address add 198.51.100.1/24 dev eth0`)
    t.is(await fetchFrom('open', remote.public), 'outside')
    await eventually(t, () => tryFrom('app', remote.public), 'refused')
  },
)

scenario('host is every address of the host, in both directions', async (t) => {
  await startScript(t, 'host', httpScript('host', 80, 81))
  await startScript(t, 'outside', httpScript('outside', 80))
  const ports = ['-p', '8080:80', '-p', '127.0.0.1:8081:80']
  await witness('app', on({ egress: 'host:80', ingress: 'host:80' }), ...proxyDns, ...ports)
  const docker0 = /inet ([\d.]+)/.exec(await shell('ip -4 address show docker0'))?.[1] ?? ''
  for (const address of [hostAddress, '10.1.0.1', docker0, 'fd00:1::1'])
    t.is(await fetchFrom('app', address), 'host', address)
  const app = await engine.address('app', 'red')
  t.regex(await fetchFrom('host', app), /^app sees/)
  t.regex(await fetchFrom('host', '127.0.0.1', 8081), /^app sees/)
  for (const address of [hostAddress, '10.1.0.1'])
    t.notRegex(await tryFrom('other', address, 8081), /^app sees/)
  const denied = [
    ...[tryFrom('app', hostAddress, 81), tryFrom('app', outsideAddress)],
    ...[tryFrom('other', app), tryFrom('outside', hostAddress, 8080)],
  ]
  t.deepEqual(await Promise.all(denied), ['refused', 'refused', 'timeout', 'timeout'])
})

scenario('through a published port, containers are local-containers and not host', async (t) => {
  await network('apart', '--subnet', '10.4.0.0/24', '--ipv6', '--subnet', 'fd00:4::/64')
  await engine.sleeper('routed', 'blue')
  await engine.sleeper('foreign', 'apart')
  await engine.sleeper('bridged', 'bridge')
  await witness('admin', on({ ingress: 'host:80 other:80 10.0.0.0/8:80' }), '-p', '8080:80')
  await witness('web', on({ ingress: 'local-containers:80' }), '-p', '8081:80')
  await witness('open', 'red', '-p', '8082:80')
  const clients = [
    ...['other', 'routed', 'foreign', 'bridged'].map((name) => [name, hostAddress] as const),
    ['other', '10.1.0.1'],
    ['other', 'fd00:1::1'],
    ['foreign', 'fd00:4::1'],
  ] as const
  for (const [name, address] of clients) {
    const source = address.includes(':') ? 'fd6d:6964:6f::100' : '169.254.0.100'
    t.is(await fetchFrom(name, address, 8081), `web sees ${source}`, name)
  }
  for (const address of [hostAddress, '127.0.0.1', '::1', 'fd00:1::1'])
    t.regex(await fetchFrom('host', address, 8080), /^admin sees/, address)
  t.is(await fetchFrom('other', hostAddress, 8082), 'open sees 10.1.0.1')
  const denied = [
    ...clients.map(([name, address]) => tryFrom(name, address, 8080)),
    ...['host', 'outside'].map((name) => tryFrom(name, hostAddress, 8081)),
    tryFrom('other', await engine.address('web', 'red')),
  ]
  t.deepEqual(await Promise.all(denied), Array(denied.length).fill('timeout'))
  const remedy = /ingress list; through a published port, the client is local-containers:80\b/
  const denials = async () => (await engine.midonet('flows', '--denied')).stdout
  await eventually(t, denials, new RegExp(`\\bforeign .*${remedy.source}`))
  t.regex((await engine.midonet('trace', 'foreign', `${hostAddress}:8080`)).stdout, remedy)
})

scenario("the agent's port proxy does not make a container the host", async (t) => {
  await witness('admin', withPolicy('blue', { ingress: 'host:80' }), '-p', '8080:80')
  t.regex(await fetchFrom('host', '::1', 8080), /^admin sees/)
  t.notRegex(await tryFrom('other', 'fd00:1::1', 8080), /^admin sees/)
})

scenario('in NAT mode, local-containers is not host either', async (t) => {
  for (const name of ['twin', 'hidden']) {
    const ipam = ['--ipam-driver', 'midonet', '--ipam-opt', `org.midonet.space=${name}`]
    await network(name, ...ipam, '--subnet', '10.5.0.0/24')
  }
  await engine.sleeper('neighbor', 'hidden')
  await witness('admin', withPolicy('hidden', { ingress: 'host:80' }), '-p', '8080:80')
  await witness('web', withPolicy('hidden', { ingress: 'local-containers:80' }), '-p', '8081:80')
  t.regex(await fetchFrom('host', hostAddress, 8080), /^admin sees/)
  for (const client of ['neighbor', 'other']) {
    t.is(await fetchFrom(client, hostAddress, 8081), 'web sees 169.254.0.100')
    t.is(await tryFrom(client, hostAddress, 8080), 'timeout')
  }
  const { stdout } = await engine.midonet('trace', 'neighbor', `${hostAddress}:8080`)
  t.regex(stdout, /the client is local-containers:80\b/)
  await engine.sleeper('bridged', 'bridge')
  await witness('late', withPolicy('hidden', { ingress: 'none' }), '-p', '8082:82')
  t.is(await tryFrom('bridged', hostAddress, 8082), 'timeout')
  const denials = async () => (await engine.midonet('flows', '--denied')).stdout
  await eventually(t, denials, /local-containers .* the client is local-containers:82\b/)
})

scenario('a published port admits only the clients in the ingress list', async (t) => {
  await witness(
    'web',
    on({ ingress: `${outsideAddress}:80`, egress: 'none' }),
    ...proxyDns,
    '-p',
    '8080:80',
  )
  await witness('closed', on({ ingress: 'db:80' }), '-p', '8081:80')
  t.is(await fetchFrom('outside', hostAddress, 8080), `web sees ${outsideAddress}`)
  t.is(await tryFrom('outside', hostAddress, 8081), 'timeout')
  t.is(await tryFrom('other', await engine.address('web', 'red')), 'timeout')
})

scenario("a network's lists are defaults, which a container overrides by direction", async (t) => {
  const defaults = ['-o', 'org.midonet.ingress=web:80', '-o', 'org.midonet.egress=none']
  await network('green', '--subnet', '10.3.0.0/24', ...defaults)
  await witness('store', 'green', ...proxyDns)
  await witness('web', withPolicy('green', { egress: 'any' }))
  await engine.sleeper('idle', 'green', ...proxyDns)
  const [store, web] = [
    await engine.address('store', 'green'),
    await engine.address('web', 'green'),
  ]
  t.is(await fetchFrom('web', store), `store sees ${web}`)
  t.true(await engine.reaches('web', outsideAddress))
  t.true(await engine.isBlocked('store', outsideAddress))
  t.is(await tryFrom('idle', store), 'refused')
  const { stderr } = await engine.docker(
    'network',
    'create',
    '-d',
    'midonet',
    '-o',
    'org.midonet.egress=db:80,443',
    'bad',
  )
  t.regex(stderr, /write db:443/)
})

scenario('UDP entries pass fragmented datagrams, and ICMP needs its own entry', async (t) => {
  await start('echo', { ingress: 'app:7/udp app/icmp', egress: 'none' })
  await start('app', { ingress: 'none', egress: 'echo:7/udp echo/icmp other:80' })
  const echo = `const socket = require('dgram').createSocket('udp6')
    socket.on('message', (data, from) => socket.send(data, from.port, from.address)).bind(7, () => console.log('up'))`
  await startScript(t, 'echo', echo)
  for (const address of [
    await engine.address('echo', 'red'),
    await engine.address6('echo', 'red'),
  ]) {
    const client = `const socket = require('dgram').createSocket('udp${address.includes(':') ? 6 : 4}')
      socket.on('message', (data) => { console.log(data.length); process.exit() })
      socket.send(Buffer.alloc(4000), 7, '${address}'); setTimeout(process.exit, 5000)`
    t.is(await runScript('app', client), '4000', address)
    t.true(await engine.reaches('app', address), address)
  }
  t.true(await engine.isBlocked('app', await engine.address('other', 'red')))
})

scenario('a container with published ports has lists on two networks', async (t) => {
  await witness('app', on({ ingress: 'any:80', egress: 'other:80' }), ...proxyDns, '-p', '8080:80')
  await witness('peer', 'blue')
  await engine.mustDocker(
    'network',
    'connect',
    '--driver-opt',
    'org.midonet.egress=peer:80',
    'blue',
    'app',
  )
  t.regex(await fetchFrom('app', await engine.address('peer', 'blue')), /^peer sees 10\.2\./)
  t.is(await fetchFrom('outside', hostAddress, 8080), `app sees ${outsideAddress}`)
  await engine.mustDocker('restart', '-t', '0', 'app')
  t.regex(await fetchFrom('app', await engine.address('peer', 'blue')), /^peer sees 10\.2\./)
})

scenario('a forbidden first connection sends no packet, also when Docker starts', async (t) => {
  const forbidden = await countArrivals('forbidden', 'th dport 81')
  const allowed = await countArrivals('allowed', 'tcp dport 80')
  const script = `nc -w 1 ${remote.public} 81 & nc -w 1 ${remote.public6} 81 &
    nc -w 1 ${remote.public} 80; exec sleep 1000000`
  const flags = ['--restart', 'always', '--stop-timeout', '0', ...proxyDns]
  const attachment = `${on({ egress: `${remote.public}:80 db:80` })},alias=app`
  await engine.mustDocker(
    'run',
    '-d',
    '--name',
    'first',
    '--network',
    attachment,
    ...flags,
    image,
    'sh',
    '-c',
    script,
  )
  await eventually(t, allowed, 1)
  await engine.stopDocker()
  await engine.startDocker()
  await eventually(t, allowed, 2)
  await engine.stopDocker()
  await engine.stopAgent()
  await engine.startAgent()
  await engine.startDocker()
  await eventually(t, allowed, 3)
  t.is(await forbidden(), 0)
  await engine.mustDocker('start', 'db1', 'other')
  await eventually(
    t,
    async () => /^db1 sees/.test(await tryFrom('first', await engine.address('db1', 'red'))),
    true,
  )
  await tryFrom('other', remote.public, 81)
  t.true((await forbidden()) > 0, 'the counter sees the packets of a container without a list')
})

scenario('basics: inspect names the traffic that needs the agent', async (t) => {
  const needs = async (name: string) => (await engine.midonet('inspect', name)).stdout
  await start('client', { egress: 'api.example.com:443/tls' })
  t.regex(
    await needs('client'),
    /for DNS lookups, and the first connection to each resolved address\n/,
  )
  const twin = ['--subnet', '10.2.0.0/24', '--ipam-driver', 'midonet']
  await network('twin', ...twin, '--ipam-opt', 'org.midonet.space=twin')
  await engine.sleeper('tenant', 'twin')
  await eventually(t, () => needs('tenant'), /the router translates/)
  await engine.mustDocker('rm', '-f', 'client', 'tenant')
  await engine.mustDocker('network', 'rm', 'twin')
})
