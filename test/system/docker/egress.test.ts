/**
 * Source addresses between a host and its containers, and the effect of an administrator's firewall. Each
 * test compares a MidoNet network with Docker's bridge on the same engine.
 */

import {
  cli,
  engine,
  fetchFrom,
  hostAddress6,
  network,
  outsideAddress6,
  removeObject,
  runScript,
  shell,
  startScript,
  tryFrom,
  withSetup,
  witness,
} from '../../lab/docker/shared-engine.ts'
import { hostAddress, outsideAddress } from '../../lab/engine.ts'
import { waitForPasses } from '../../lab/timers.ts'
import { eventually } from '../../wait.ts'

const networks = {
  theirs: {
    ...{ driver: 'bridge', subnet: '10.9.0.0/24', gateway: '10.9.0.1', port: 8081 },
    ...{ subnet6: 'fd00:9::/64', gateway6: 'fd00:9::1' },
  },
  ours: {
    ...{ driver: 'midonet', subnet: '10.1.0.0/24', gateway: '10.1.0.1', port: 8080 },
    ...{ subnet6: 'fd00:1::/64', gateway6: 'fd00:1::1' },
  },
} as const
type Name = keyof typeof networks
const both: readonly Name[] = ['theirs', 'ours']

const scenario = withSetup(async () => {
  for (const name of both) {
    const { driver, subnet, gateway, subnet6, gateway6, port } = networks[name]
    const made = ['network', 'create', '-d', driver, '--subnet', subnet, '--gateway', gateway]
    const ipv6 = ['--ipv6', '--subnet', subnet6, '--gateway', gateway6]
    await engine.mustDocker(...made, ...ipv6, name)
    await witness(name, name, '-p', `${port}:80`, '-p', `${port}:9000/udp`)
  }
})

/** A TCP server that sends each client its address. */
const addressServer = (address: string, port: number) => `require('node:net')
  .createServer((socket) => socket.on('error', () => {}).end(socket.remoteAddress + '\\n'))
  .listen(${port}, '${address}', () => console.log('ready'))`

/** The address that such a server sees for a container. */
async function seenAs(container: string, address: string, port: number): Promise<string> {
  const { stdout, stderr } = await engine.exec(container, 'nc', '-w', '15', address, String(port))
  return `${stdout}${stderr}`.trim()
}

async function routerId(): Promise<string> {
  return String((await engine.objects('network'))[0]?.router)
}

scenario(
  'containers reach the host at the gateway address, with their source address preserved',
  async (t) => {
    await startScript(t, 'host', addressServer('0.0.0.0', 5432))
    for (const name of both) {
      const own = await engine.address(name, name)
      for (const address of [networks[name].gateway, hostAddress])
        t.is(await seenAs(name, address, 5432), own, `${name} by ${address}`)
      t.true(await engine.reaches(name, networks[name].gateway))
    }
  },
)

scenario(
  'containers see the host as their gateway, and other clients with their real address',
  async (t) => {
    for (const name of both) {
      const { gateway, port } = networks[name]
      t.is(await fetchFrom('host', await engine.address(name, name)), `${name} sees ${gateway}`)
      t.is(await fetchFrom('host', '127.0.0.1', port), `${name} sees ${gateway}`)
      t.is(await fetchFrom('outside', hostAddress, port), `${name} sees ${outsideAddress}`)
    }
  },
)

scenario('source addresses are preserved over IPv6', async (t) => {
  await startScript(t, 'host', addressServer('::', 5433))
  await startScript(t, 'outside', addressServer('::', 5434))
  // Docker's bridge cannot use its gateway address until duplicate address detection has ended.
  await eventually(t, () => shell('ip -6 address show tentative up'), '')
  for (const name of both) {
    const own = await engine.address6(name, name)
    const { gateway6 } = networks[name]
    t.is(await seenAs(name, gateway6, 5433), own, name)
    t.true(await engine.reaches(name, gateway6))
    t.is(await fetchFrom('host', own), `${name} sees ${gateway6}`)
  }
  // Docker's own driver translates IPv6 from release 27 on.
  const { port, gateway6 } = networks.ours
  t.is(await seenAs('ours', outsideAddress6, 5434), hostAddress6)
  t.is(await fetchFrom('outside', hostAddress6, port), `ours sees ${outsideAddress6}`)
  t.is(await fetchFrom('ours', hostAddress6, port), `ours sees ${gateway6}`)
})

scenario('a source address applies to both families, and its loss is reported', async (t) => {
  const [source, source6] = ['192.0.2.7', '2001:db8::7']
  const assign = () => shell(`ip address add ${source}/24 dev eth0`)
  await assign()
  await shell(`ip address add ${source6}/64 dev eth0 nodad preferred_lft 0`)
  t.teardown(() =>
    shell(`ip address del ${source}/24 dev eth0; ip address del ${source6}/64 dev eth0`),
  )
  await network(
    'mail',
    ...['--subnet', '10.7.0.0/24', '--ipv6', '--subnet', 'fd00:7::/64'],
    ...['-o', `com.docker.network.host_ipv4=${source}`],
    ...['-o', `com.docker.network.host_ipv6=${source6}`],
  )
  await engine.sleeper('mail', 'mail')
  await startScript(t, 'outside', addressServer('0.0.0.0', 5435))
  await startScript(t, 'outside', addressServer('::', 5436))
  t.is(await seenAs('mail', outsideAddress, 5435), source)
  t.is(await seenAs('mail', outsideAddress6, 5436), source6)
  t.is(await seenAs('ours', outsideAddress6, 5436), hostAddress6)
  const trace = await engine.midonet('trace', 'mail', `${outsideAddress}:5435`)
  t.regex(trace.stdout, /the source is translated to 192\.0\.2\.7$/m)
  await shell(`ip address del ${source}/24 dev eth0`)
  const { problemDetails, problems } = await engine.status()
  t.like(problemDetails, [{ code: 'source-address-missing' }])
  t.true(problems[0]?.includes(source))
  // The neighbor would still deliver replies to the host's MAC address.
  await shell('ip -n outside neighbor flush dev eth0')
  t.is(await tryFrom('mail', outsideAddress, 5435), 'timeout')
  await assign()
  await shell('ip -n outside neighbor flush dev eth0')
  t.is(await seenAs('mail', outsideAddress, 5435), source)
})

scenario("an administrator's rules block ports by interface, subnet and port", async (t) => {
  const responses = (request: typeof tryFrom) =>
    Promise.all(both.map((name) => request('outside', hostAddress, networks[name].port)))
  const reset = () => shell('iptables -w -F DOCKER-USER; iptables -w -A DOCKER-USER -j RETURN')
  t.teardown(reset)
  for (const rules of [
    ['-i eth0 -m conntrack --ctstate NEW'],
    both.map((name) => `-d ${networks[name].subnet} -p tcp --dport 80`),
  ]) {
    const script = rules.map((rule) => `iptables -w -A DOCKER-USER ${rule} -j DROP`).join('; ')
    await shell(`iptables -w -F DOCKER-USER; ${script}`)
    t.deepEqual(await responses(tryFrom), ['timeout', 'timeout'], rules[0])
  }
  // The agent's check of the firewall must not bypass the rules.
  await waitForPasses(engine, 'gateway')
  t.deepEqual(await responses(tryFrom), ['timeout', 'timeout'])
  await reset()
  t.deepEqual(
    await responses(fetchFrom),
    both.map((name) => `${name} sees ${outsideAddress}`),
  )
})

scenario('low source ports, large pings and foreign NAT rules work as on the bridge', async (t) => {
  await startScript(
    t,
    'outside',
    `require('node:dgram').createSocket('udp4').bind(7000, () => console.log('ready'))
      .on('message', function (_, { port, address }) { this.send(String(port), port, address) })`,
  )
  for (const [name, port] of [
    ['theirs', 500],
    ['ours', 123],
  ] as const) {
    const asked = `const s = require('node:dgram').createSocket('udp4')
      s.bind(${port}, () => s.send('x', 7000, '${outsideAddress}'))
      s.on('message', (text) => { console.log(String(text)); process.exit() })
      setTimeout(() => process.exit(), 15000)`
    t.is(await runScript(name, asked), String(port), name)
    const ping = ['ping', '-c', '1', '-W', '10', '-s', '8000', outsideAddress]
    t.is((await engine.exec(name, ...ping)).code, 0, name)
  }
  // This is the rule that CNI's portmap plugin writes.
  const rule = `PREROUTING -p tcp --dport 18080 -j DNAT --to ${await engine.address('ours', 'ours')}:80`
  const policy = await shell('iptables -w -S FORWARD | grep -e ^-P')
  await shell(`iptables -w -t nat -I ${rule}; iptables -w -P FORWARD ACCEPT`)
  t.teardown(() => shell(`iptables -w -t nat -D ${rule}; iptables -w ${policy}`))
  t.is(await fetchFrom('outside', hostAddress, 18_080), `ours sees ${outsideAddress}`)
})

scenario(
  "a published UDP port receives broadcasts and replies from the host's address",
  async (t) => {
    for (const name of both) {
      const { port } = networks[name]
      await startScript(
        t,
        name,
        `const s = require('node:dgram').createSocket('udp4').bind(9000, () => console.log('ready'))
       s.on('message', (text, { port, address }) => s.send(text, port, address))`,
      )
      const ask = `const s = require('node:dgram').createSocket('udp4').bind(0, () => {
        s.setBroadcast(true); setInterval(() => s.send('x', ${port}, '192.0.2.255'), 250) })
      s.on('message', (_, { port, address }) => { console.log(address + ':' + port); process.exit() })
      setTimeout(() => process.exit(), 15000)`
      t.is(await runScript('outside', ask), `${hostAddress}:${port}`, name)
    }
  },
)

scenario(
  'the host reaches a network behind a container if the router has a route to it',
  async (t) => {
    await engine.exec('ours', 'ip', 'address', 'add', '10.8.0.1/32', 'dev', 'lo')
    const [port = ''] = /\S+:router/.exec(await cli('router ours list port')) ?? []
    const gateway = await engine.address('ours', 'ours')
    await cli(`router ours add route dst 10.8.0.0/24 port ${port} gw ${gateway}`)
    const route = (await engine.objects('route')).find(({ dst }) => dst === '10.8.0.0/24')
    t.teardown(() => removeObject('route', String(route?.id)))
    await eventually(t, () => tryFrom('host', '10.8.0.1'), `ours sees ${networks.ours.gateway}`)
  },
)

scenario('a published VIP serves external clients and preserves their address', async (t) => {
  const address = await engine.address('ours', 'ours')
  const vip = { loadBalancer: 'lb', pool: 'web', address: '10.1.0.99', protocol: 'tcp', port: 80 }
  await engine.put(
    ['loadBalancer', { id: 'lb', router: await routerId(), adminUp: true }],
    ['balancerPool', { id: 'web', loadBalancer: 'lb', adminUp: true }],
    ['poolMember', { id: 'one', pool: 'web', address, port: 80, weight: 1, adminUp: true }],
    [
      'vip',
      {
        ...{ id: 'web', ...vip, persistence: 'none', adminUp: true },
        published: [{ hostPort: 8070, port: 80 }],
      },
    ],
  )
  t.teardown(() => removeObject('loadBalancer', 'lb'))
  await eventually(t, () => tryFrom('outside', hostAddress, 8070), `ours sees ${outsideAddress}`)
})

scenario('replies return through the host when the router has another default route', async (t) => {
  await shell(`ip netns add isp; ip link add up0 type veth peer name eth0 netns isp; ip link set up0 up
    ip -n isp address add 172.19.0.1/30 dev eth0; ip -n isp link set eth0 up`)
  t.teardown(() => shell('ip link del up0; ip netns del isp'))
  const router = await routerId()
  const port = await cli(`router ${router} add port address 172.19.0.2 net 172.19.0.0/30`)
  t.teardown(() => removeObject('port', port))
  await cli(
    `host ${(await engine.status()).host.id} add binding port ${port} interface up0`,
    `router ${router} add route src 0.0.0.0/0 dst 0.0.0.0/0 type normal port ${port} gw 172.19.0.1`,
  )
  t.is(await fetchFrom('outside', hostAddress, networks.ours.port), `ours sees ${outsideAddress}`)
})
