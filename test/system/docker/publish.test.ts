/** Published ports next to those of Docker's own networks, and over IPv6. */

import {
  cli,
  engine,
  fetchFrom,
  hostAddress6,
  network,
  outsideAddress6,
  removeAll,
  shell,
  startScript,
  webServer,
  withSetup,
  witness,
} from '../../lab/docker/shared-engine.ts'
import { hostAddress, image } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

const scenario = withSetup(async () => {
  await network('four', '--subnet', '10.1.0.0/24')
  await network('dual', '--subnet', '10.3.0.0/24', '--ipv6', '--subnet', 'fd00:3::/64')
})

scenario("a published port is also unavailable to Docker's own networks", async (t) => {
  await webServer('ours', 'four', '-p', '18080:80')
  const { code, stderr } = await engine.docker('run', '-d', '-p', '18080:80', image, 'sleep', '9')
  t.not(code, 0)
  t.regex(stderr, /address already in use|port is already allocated/)
  t.is(await fetchFrom('outside', hostAddress, 18080), 'ours')
  await engine.mustDocker('rm', '-f', 'ours')
  await webServer('theirs', 'bridge', '-p', '18080:80')
  t.is(await fetchFrom('outside', hostAddress, 18080), 'theirs')
})

scenario('a published port is reachable at [::1], also for a container without IPv6', async (t) => {
  await webServer('both', 'dual', '-p', '18081:80')
  t.is(await fetchFrom('host', '::1', 18081), 'both')
  t.is(await fetchFrom('host', '127.0.0.1', 18081), 'both')
  t.is(await fetchFrom('outside', hostAddress6, 18081), 'both')
  await webServer('old', 'four', '-p', '18082:80')
  t.is(await fetchFrom('host', '::1', 18082), 'old')
  t.is(await fetchFrom('host', 'localhost', 18082), 'old')
})

scenario('IPv6 clients reach a container without IPv6, unless a group filters it', async (t) => {
  await webServer('old', 'four', '-p', '18089:80')
  await cli('chain create name local', 'chain local add rule src 10.1.0.0/24 type accept')
  await webServer(
    'member',
    'name=four,driver-opt=org.midonet.security-groups=local',
    '-p',
    '18090:80',
  )
  t.is(await fetchFrom('outside', hostAddress6, 18089), 'old')
  t.is(await fetchFrom('outside', hostAddress6, 18090), 'refused')
  t.is(await fetchFrom('host', '::1', 18090), 'member')
  const trace = async (port: number) =>
    (await engine.midonet('trace', outsideAddress6, `[${hostAddress6}]:${port}`)).stdout
  t.regex(await trace(18089), /the agent's proxy.*port old: output/s)
  const cause = /the proxy for IPv6 clients would bypass a security group or chain/
  t.regex(await trace(18090), cause)
  const denials = async () => (await engine.midonet('flows', '--denied')).stdout
  await eventually(t, denials, new RegExp(`${outsideAddress6} .*member.*${cause.source}`))
})

scenario('a container on two networks answers its published port from both', async (t) => {
  await network('back', '--subnet', '10.4.0.0/24', '--ipv6', '--subnet', 'fd00:4::/64')
  await network('third', '--subnet', '10.5.0.0/24')
  await witness('proxy', 'dual', '-p', '18091:80')
  await engine.mustDocker('network', 'connect', 'back', 'proxy')
  await engine.mustDocker('network', 'connect', 'third', 'proxy')
  await Promise.all(['dual', 'back', 'third', 'four'].map((on) => engine.sleeper(`on-${on}`, on)))
  for (const client of ['on-dual', 'on-back', 'on-third']) {
    t.regex(await fetchFrom(client, hostAddress, 18091), /^proxy sees 10\.[34]\.0\.1$/, client)
    const trace = await engine.midonet('trace', client, `${hostAddress}:18091`, '--exit-code')
    t.is(trace.code, 0, trace.stdout)
  }
  for (const client of ['on-dual', 'on-back'])
    t.regex(await fetchFrom(client, hostAddress6, 18091), /^proxy sees fd00:[34]::1$/, client)
  // A client that shares no network with the container keeps its address.
  const seesOwn = async (on: string) =>
    t.is(
      await fetchFrom(`on-${on}`, hostAddress, 18091),
      `proxy sees ${await engine.address(`on-${on}`, on)}`,
    )
  await seesOwn('four')
  await engine.mustDocker('network', 'disconnect', 'third', 'proxy')
  await eventually(
    t,
    () => shell('nft list table inet midonet'),
    (rules) => !/saddr 10\.5\S+ ip daddr (?!!=)/.test(rules),
  )
  await seesOwn('third')
})

scenario("an ephemeral port follows the host's range and reserved ports", async (t) => {
  const set = (range: string, reserved: string) =>
    engine.run(
      'sh',
      '-ec',
      `cd /proc/sys/net/ipv4; echo ${range} >ip_local_port_range; echo ${reserved} >ip_local_reserved_ports`,
    )
  t.teardown(() => set('32768 60999', ''))
  await set('40000 50000', '40000-40004,40005')
  await webServer('chosen', 'four', '-p', '80')
  t.is(await fetchFrom('outside', hostAddress, 40_006), 'chosen')
})

scenario('a port is published on one IPv6 address', async (t) => {
  const ports = ['-p', '[::1]:18083:80', '-p', `[${hostAddress6}]:18084:80`]
  await webServer('one', 'dual', ...ports)
  t.is(await fetchFrom('host', '::1', 18083), 'one')
  t.is(await fetchFrom('outside', hostAddress6, 18083), 'refused')
  t.is(await fetchFrom('outside', hostAddress6, 18084), 'one')
  t.is(await fetchFrom('host', '::1', 18084), 'refused')
  t.is(await fetchFrom('outside', hostAddress, 18084), 'refused')
})

scenario('UDP clients that never pause reach a port that is published later', async (t) => {
  // Each socket has one conntrack entry, which predates the mapping and points to the host.
  const client = (type: string, address: string) => `
    const ${type} = require('node:dgram').createSocket('${type}')
    setInterval(() => ${type}.send('x', 9000, '${address}', () => console.log('${type} sent')), 50)
    ${type}.on('error', () => {}).on('message', (text) => console.log('${type} ' + text))`
  const script = `${client('udp4', hostAddress)}\n${client('udp6', hostAddress6)}`
  const lines = await startScript(t, 'outside', script)
  const distinct = (ending: string) =>
    [...new Set(lines().filter((line) => line.endsWith(ending)))].sort()
  await eventually(t, () => distinct('sent'), ['udp4 sent', 'udp6 sent'])
  // The entry exists once the neighbour is resolved and a datagram has arrived.
  for (const address of [hostAddress, hostAddress6])
    t.is(await fetchFrom('outside', address, 9000), 'refused')
  await engine.sleeper('echo', 'dual', '-p', '9000:9000/udp')
  const echo = `const socket = require('node:dgram').createSocket('udp6').bind(9000, () => console.log('ready'))
    socket.on('message', (_, { port, address }) => socket.send('echo', port, address))`
  await startScript(t, 'echo', echo)
  await eventually(t, () => distinct('echo'), ['udp4 echo', 'udp6 echo'])
})

scenario('an image that exposes every port starts', async (t) => {
  await webServer('rtp', 'four', '--expose', '1024-65535/udp', '-p', '18085:80')
  t.is(await fetchFrom('outside', hostAddress, 18085), 'rtp')
})

scenario('no endpoint, uplink or listening socket outlives the published ports', async (t) => {
  await webServer('last', 'dual', '-p', '18088:80')
  t.regex(await shell('ss -Hltnu'), /:18088\b/)
  await removeAll()
  t.deepEqual(await engine.objects('endpoint'), [])
  await eventually(t, () => engine.objects('uplink'), [])
  t.notRegex(await shell('ss -Hltnu'), /:1808\d\b/)
})
