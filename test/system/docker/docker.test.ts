/** The behavior that Docker users see, with a real Docker Engine and the real datapath. */

import {
  engine,
  fetchFrom,
  hostAddress6,
  network,
  outsideAddress6,
  removeAll,
  shell,
  startScript,
  tryFrom,
  webServer,
  withSetup,
} from '../../lab/docker/shared-engine.ts'
import { hostAddress, image, outsideAddress } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

const scenario = withSetup(async () => {
  await network('red', '--subnet', '10.1.0.0/24', '-o', 'org.midonet.router=shared')
  await network('blue', '--subnet', '10.2.0.0/24', '-o', 'org.midonet.router=shared')
  await network('alone', '--subnet', '10.3.0.0/24')
  await engine.sleeper('red1', 'red')
  await engine.sleeper('red2', 'red')
  await engine.sleeper('blue1', 'blue')
  await engine.sleeper('alone1', 'alone')
})

scenario('containers of one network reach each other', async (t) => {
  t.true(await engine.reaches('red1', await engine.address('red2', 'red')))
})

scenario('containers of two networks on one router reach each other', async (t) => {
  t.true(await engine.reaches('red1', await engine.address('blue1', 'blue')))
  t.true(await engine.reaches('blue1', await engine.address('red2', 'red')))
})

scenario('a router decrements the time to live, a bridge does not', async (t) => {
  const ttl = async (address: string) =>
    (await engine.exec('red1', 'ping', '-c', '1', address)).stdout.match(/ttl=(\d+)/)?.[1]
  t.is(await ttl(await engine.address('red2', 'red')), '64')
  t.is(await ttl(await engine.address('blue1', 'blue')), '63')
})

scenario("Docker's names work", async (t) => {
  t.true(await engine.reaches('red1', 'red2'))
})

scenario('networks without a common router do not reach each other', async (t) => {
  t.true(await engine.isBlocked('red1', await engine.address('alone1', 'alone')))
  t.true(await engine.isBlocked('alone1', await engine.address('red1', 'red')))
})

scenario(
  "Docker's bridge networks and MidoNet networks are isolated from each other",
  async (t) => {
    await engine.mustDocker('network', 'create', 'plain')
    await engine.sleeper('plain1', 'plain')
    // First, because a new bridge must be closed before the agent's next check of the host.
    t.true(await engine.isBlocked('red1', await engine.address('plain1', 'plain')))
    t.true(await engine.isBlocked('plain1', await engine.address('red1', 'red')))
  },
)

scenario("egress traffic is masqueraded to the host's address", async (t) => {
  // The outside has no route to the containers, so a reply proves the translation.
  t.true(await engine.reaches('red1', outsideAddress))
  t.true(await engine.reaches('alone1', outsideAddress))
})

scenario('the host reaches its containers', async (t) => {
  const address = await engine.address('red1', 'red')
  t.is((await engine.run('busybox', 'ping', '-c', '1', '-W', '10', address)).code, 0)
})

scenario('an internal network has no egress, and only replies to the host', async (t) => {
  await network(
    'cellar',
    '--subnet',
    '10.4.0.0/24',
    '--internal',
    '--ipv6',
    '--subnet',
    'fd00:4::/64',
  )
  await engine.sleeper('cellar1', 'cellar')
  await webServer('cellar2', 'cellar')
  const address = await engine.address('cellar2', 'cellar')
  t.true(await engine.reaches('cellar1', address))
  t.true(await engine.isBlocked('cellar1', outsideAddress))
  t.true(await engine.isBlocked('cellar1', await engine.address('red1', 'red')))
  t.true(await engine.isBlocked('red1', address))
  await startScript(
    t,
    'host',
    "require('node:http').createServer((_, to) => to.end('host')).listen(8099, () => console.log('ready'))",
  )
  for (const [own, gateway] of [
    [address, '10.4.0.1'],
    [await engine.address6('cellar2', 'cellar'), 'fd00:4::1'],
  ] as const) {
    t.is(await fetchFrom('host', own), 'cellar2')
    t.is(await fetchFrom('host', own, 81), 'refused')
    for (const size of [56, 3000])
      t.regex(await shell(`busybox ping -c 1 -W 15 -s ${size} ${own}`), / 1 packets received/)
    t.is(await fetchFrom('host', gateway, 8099), 'host')
    t.is(await tryFrom('cellar2', gateway, 8099), 'timeout')
  }
  const trace = async (from: string, to: string) =>
    await engine.midonet('trace', from, to, '--exit-code')
  t.is((await trace('host', 'cellar2:80')).code, 0)
  t.regex((await trace('cellar2', '10.4.0.1:8099')).stdout, /^cellar2 .*internal network/)
})

scenario('an isolated internal network is unreachable from the host', async (t) => {
  const isolated = 'com.docker.network.bridge.gateway_mode_ipv4=isolated'
  await network('safe', '--subnet', '10.4.0.0/24', '--internal', '-o', isolated)
  await webServer('safe1', 'safe')
  t.regex(await tryFrom('host', await engine.address('safe1', 'safe')), /^(timeout|unreachable)$/)
})

scenario(
  'an internal network on a shared router reaches its networks and no further',
  async (t) => {
    await network(
      'vault',
      '--subnet',
      '10.5.0.0/24',
      '--internal',
      '-o',
      'org.midonet.router=shared',
    )
    await engine.sleeper('vault1', 'vault')
    t.true(await engine.reaches('vault1', await engine.address('red1', 'red')))
    t.true(await engine.reaches('red1', await engine.address('vault1', 'vault')))
    t.true(await engine.isBlocked('vault1', outsideAddress))
  },
)

scenario('a published port is reached from outside, the host, and containers', async (t) => {
  await webServer('web', 'red', '-p', '8080:80')
  for (const from of ['outside', 'host', 'red1', 'web', 'blue1', 'alone1'])
    t.is(await fetchFrom(from, hostAddress, 8080), 'web', from)
  t.is(await fetchFrom('host', '127.0.0.1', 8080), 'web')
  t.is(await fetchFrom('host', await engine.address('web', 'red')), 'web')
})

scenario('an unpublished port is unreachable even with a route to the container', async (t) => {
  await webServer('web', 'red', '-p', '8080:80')
  const address = await engine.address('web', 'red')
  await shell(`ip -n outside route add 10.0.0.0/8 via ${hostAddress}`)
  t.teardown(() => shell('ip -n outside route del 10.0.0.0/8'))
  t.is(await fetchFrom('outside', hostAddress, 8080), 'web')
  t.is(await tryFrom('outside', address), 'timeout')
})

scenario('a port published on one address is unreachable on another', async (t) => {
  await webServer('local', 'red', '-p', '127.0.0.1:8081:80')
  t.is(await fetchFrom('host', '127.0.0.1', 8081), 'local')
  t.is(await fetchFrom('outside', hostAddress, 8081), 'refused')
})

scenario("the isolation options of Docker's bridge have the same effect", async (t) => {
  const bridge = 'com.docker.network.bridge'
  const options = [
    '-o',
    `${bridge}.enable_icc=false`,
    '-o',
    `${bridge}.host_binding_ipv4=127.0.0.1`,
  ]
  await network('guarded', '--subnet', '10.61.0.0/24', ...options)
  await webServer('guarded1', 'guarded', '-p', '9090:80', '-p', `${hostAddress}:9091:80`)
  await engine.sleeper('guarded2', 'guarded')
  t.is(await fetchFrom('host', '127.0.0.1', 9090), 'guarded1')
  t.is(await fetchFrom('outside', hostAddress, 9090), 'refused')
  t.is(await tryFrom('guarded2', await engine.address('guarded1', 'guarded')), 'timeout')
  for (const from of ['outside', 'guarded2'])
    t.is(await fetchFrom(from, hostAddress, 9091), 'guarded1', `a published port, from ${from}`)
  t.true(await engine.reaches('guarded2', outsideAddress))
})

scenario('a container stays reachable after it changes its MAC address', async (t) => {
  await webServer('changing', 'red', '-p', '8082:80')
  const address = await engine.address('changing', 'red')
  t.true(await engine.reaches('red2', address), 'so its neighbour knows the first one')
  const pid = await engine.pidOf('changing')
  const script =
    'ip link set eth0 down; ip link set eth0 address 02:aa:00:00:00:07; ip link set eth0 up; ' +
    'ip route add default via 10.1.0.1'
  t.is((await engine.run('nsenter', '-t', pid, '-n', 'sh', '-c', script)).code, 0)
  // The new address takes effect through the store, so the first reply may go to the old one.
  await eventually(t, () => engine.reaches('changing', outsideAddress, 1), true)
  await eventually(t, () => engine.reaches('red2', address, 1), true)
  t.is(await fetchFrom('outside', hostAddress, 8082), 'changing')
})

scenario('a host port is published once, and free again afterwards', async (t) => {
  await webServer('web', 'red', '-p', '8080:80')
  const again = await engine.docker(
    ...['run', '--rm', '--network', 'blue', '-p', '8080:80', image, 'true'],
  )
  t.not(again.code, 0)
  t.regex(again.stderr, /8080.*(allocated|in use)/)
  await engine.mustDocker('rm', '-f', 'web')
  // Docker does not wait for the host's rules to be removed.
  await eventually(t, () => tryFrom('outside', hostAddress, 8080), 'refused')
  await webServer('web', 'blue', '-p', '8080:80')
  t.is(await fetchFrom('outside', hostAddress, 8080), 'web')
})

scenario('a published UDP port works for a client that never pauses', async (t) => {
  // A single socket keeps one entry in the host's conntrack table permanently active.
  const client = `const socket = require('node:dgram').createSocket('udp4').bind(5555, () => console.log('ready'))
    setInterval(() => socket.send('x', 9000, '${hostAddress}', () => {}), 50)
    let last = ''
    socket.on('error', () => {}).on('message', (text) => String(text) === last || console.log(last = String(text)))`
  const replies = await startScript(t, 'outside', client)
  for (const [name, address] of [
    ['echo1', '10.1.0.91'],
    ['echo2', '10.1.0.92'],
  ] as const) {
    await engine.sleeper(name, 'red', '--ip', address, '-p', '9000:9000/udp')
    // The server never pauses either. Its reply after the removal of the port creates an entry in the other direction.
    const server = `const socket = require('node:dgram').createSocket('udp4').bind(9000, () => console.log('ready'))
      socket.once('message', (_, { port, address }) =>
        setInterval(() => socket.send('${name}', port, address, () => {}), 1))`
    await startScript(t, name, server)
    await eventually(t, () => replies().at(-1), name)
    await engine.mustDocker('rm', '-f', name)
  }
})

scenario('--ip and --mac-address are kept', async (t) => {
  const mac = '02:aa:bb:cc:dd:01'
  await engine.sleeper('fixed', 'red', '--ip', '10.1.0.77', '--mac-address', mac)
  t.is(await engine.address('fixed', 'red'), '10.1.0.77')
  const shown = (await engine.exec('fixed', 'ip', 'address', 'show', 'eth0')).stdout
  t.true(shown.includes(mac))
  t.true(shown.includes('10.1.0.77/24'))
  t.true(await engine.reaches('red1', '10.1.0.77'))
  const twice = await engine.docker(
    ...['run', '--rm', '--network', 'red', '--ip', '10.1.0.77', image, 'true'],
  )
  t.regex(twice.stderr, /already in use/)
})

scenario('a running container is connected to and disconnected from a network', async (t) => {
  await engine.sleeper('mover', 'red')
  await engine.mustDocker('network', 'connect', 'alone', 'mover')
  const address = await engine.address('alone1', 'alone')
  t.true(await engine.reaches('mover', address))
  await engine.mustDocker('network', 'disconnect', 'alone', 'mover')
  t.true(await engine.isBlocked('mover', address))
  t.true(await engine.reaches('mover', await engine.address('red2', 'red')))
})

scenario('a restarted or killed and started container is reached again', async (t) => {
  await engine.mustDocker('restart', '-t', '0', 'red2')
  t.true(await engine.reaches('red1', await engine.address('red2', 'red')))
  await engine.mustDocker('kill', 'red2')
  await engine.mustDocker('start', 'red2')
  t.true(await engine.reaches('red1', await engine.address('red2', 'red')))
})

scenario('the MTU is the option, or 1500', async (t) => {
  await network('small', '--subnet', '10.6.0.0/24', '-o', 'org.midonet.mtu=1400')
  const mtu = (on: string) =>
    engine.mustDocker(...['run', '--rm', '--network', on, image, 'cat', '/sys/class/net/eth0/mtu'])
  t.is(await mtu('small'), '1400')
  t.is(await mtu('red'), '1500')
})

scenario('packets of the full MTU pass, within a network and across the router', async (t) => {
  const ping = (address: string) =>
    engine.exec('red1', 'ping', '-c', '1', '-W', '10', '-s', '1472', address)
  t.is((await ping(await engine.address('red2', 'red'))).code, 0)
  t.is((await ping(await engine.address('blue1', 'blue'))).code, 0)
  t.is((await ping(outsideAddress)).code, 0)
})

scenario('IPv6 is bridged, routed and masqueraded', async (t) => {
  const router = ['-o', 'org.midonet.router=six']
  await network('six', '--subnet', '10.7.0.0/24', '--ipv6', '--subnet', 'fd00:7::/64', ...router)
  await network(
    'seven',
    '--subnet',
    '10.17.0.0/24',
    '--ipv6',
    '--subnet',
    'fd00:17::/64',
    ...router,
  )
  await network('eight', '--subnet', '10.18.0.0/24', '--ipv6', '--subnet', 'fd00:18::/64')
  for (const [name, on] of [
    ['six1', 'six'],
    ['six2', 'six'],
    ['seven1', 'seven'],
    ['eight1', 'eight'],
  ] as const)
    await engine.sleeper(name, on)
  t.true(await engine.reaches('six1', await engine.address6('six2', 'six')))
  t.true(await engine.reaches('six1', await engine.address6('seven1', 'seven')), 'by the router')
  t.true(await engine.reaches('six1', outsideAddress6), 'outside')
  const large = await engine.exec(
    'six1',
    'ping',
    '-c',
    '1',
    '-W',
    '10',
    '-s',
    '4000',
    outsideAddress6,
  )
  t.is(large.code, 0, 'in fragments')
  t.true(await engine.isBlocked('six1', await engine.address6('eight1', 'eight')), 'another router')
  await webServer('web6', 'seven', '-p', '8066:80')
  t.is(await fetchFrom('outside', hostAddress6, 8066), 'web6')
  t.is(await fetchFrom('six1', hostAddress6, 8066), 'web6', 'behind the same uplink')
})

scenario('with gateway=docker, Docker provides egress and published ports', async (t) => {
  await network(
    ...(['theirs', '--subnet', '10.8.0.0/24', '-o', 'org.midonet.gateway=docker'] as const),
    ...['-o', 'org.midonet.router=shared'],
  )
  await webServer('shown', 'theirs', '-p', '8082:80')
  t.regex(await engine.mustDocker('port', 'shown'), /80\/tcp -> 0\.0\.0\.0:8082/)
  t.is(await fetchFrom('outside', hostAddress, 8082), 'shown')
  t.true(await engine.reaches('shown', outsideAddress))
  t.true(await engine.reaches('shown', await engine.address('red1', 'red')))
  t.is(await fetchFrom('host', await engine.address('shown', 'theirs')), 'shown')
  t.is(await fetchFrom('shown', '10.8.0.1', 8082), 'shown')
})

scenario('the IPAM driver allocates addresses, also without a subnet', async (t) => {
  const ipam = ['--driver', 'midonet', '--ipam-driver', 'midonet']
  await engine.mustDocker('network', 'create', ...ipam, 'pooled')
  await engine.sleeper('pooled1', 'pooled')
  await engine.sleeper('pooled2', 'pooled')
  const addresses = await Promise.all(
    ['pooled1', 'pooled2'].map((name) => engine.address(name, 'pooled')),
  )
  t.is(new Set(addresses).size, 2)
  t.true(await engine.reaches('pooled1', addresses[1] ?? ''))
  await engine.mustDocker('rm', '-f', 'pooled1', 'pooled2')
  await engine.mustDocker('network', 'rm', 'pooled')
  t.deepEqual(await engine.objects('pool'), [])
})

scenario('an invalid configuration is rejected with an explanation', async (t) => {
  const refused = async (...args: string[]) => {
    const result = await engine.docker('network', 'create', '--driver', 'midonet', ...args, 'no')
    t.not(result.code, 0, args.join(' '))
    return result.stderr
  }
  t.regex(await refused('--subnet', '192.0.2.0/25'), /overlaps .*eth0.*choose another --subnet/s)
  const ours = ['--ipam-driver', 'midonet', '--subnet', '10.1.0.128/25']
  t.regex(await refused(...ours, '-o', 'org.midonet.router=shared'), /overlaps.*same router/)
  t.regex(await refused('-o', 'org.midonet.rooter=x'), /org\.midonet\.router/)
  t.deepEqual(
    (await engine.mustDocker('network', 'ls', '-q', '-f', 'driver=midonet')).split('\n').length,
    3,
  )
})

scenario('docker inspect and midonet status list the same endpoints', async (t) => {
  const inspected: unknown = JSON.parse(await engine.mustDocker('network', 'inspect', 'red'))
  const text = JSON.stringify(inspected)
  const endpoints = await engine.objects('endpoint')
  const onRed = endpoints.filter(({ address }) => String(address).startsWith('10.1.0.'))
  t.is(onRed.length, 2)
  for (const { id } of onRed) t.true(text.includes(String(id)))
  t.regex((await engine.midonet('status')).stdout, /ebpf/)
})

scenario('trace shows the path of a packet', async (t) => {
  const format = '{{.NetworkSettings.Networks.red.EndpointID}}'
  const port = await engine.mustDocker('inspect', '-f', format, 'red1')
  const addresses = [await engine.address('red1', 'red'), await engine.address('blue1', 'blue')]
  const packet = `icmp ${addresses.join(' -> ')}`
  const { stdout, stderr, code } = await engine.midonet('trace', '--in', port, '--packet', packet)
  t.is(code, 0, stderr)
  t.regex(stdout, /router/)
})

scenario('removing everything leaks nothing', async (t) => {
  await removeAll()
  // Docker gets its response before the host's cleanup has finished.
  const rest = async () => [
    ...Object.entries(await engine.leftovers()).filter(([, count]) => count > 0),
    ...(await engine.run('nft', 'list', 'tables')).stdout.matchAll(/midonet/g),
    ...(await engine.run('iptables', '-S')).stdout.matchAll(/midonet/g),
  ]
  await eventually(t, rest, [])
})
