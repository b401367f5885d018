/**
 * What a host and its containers see of each other, and what an administrator's firewall does to them:
 * on a network of ours as on one of Docker's own, on one engine.
 */
import { setTimeout } from 'node:timers/promises'
import test from 'ava'
import { Engine, EngineError, hostAddress, image, outsideAddress } from '../../lab/engine.ts'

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
let engine: Engine

test.before(async () => {
  engine = await Engine.start()
  // Says whom it sees.
  const answer = `#!/bin/sh\\necho\\necho $REMOTE_ADDR\\n`
  const script = `mkdir -p /www/cgi-bin; printf '${answer}' >/www/cgi-bin/index.cgi
    chmod +x /www/cgi-bin/index.cgi; exec httpd -f -p 80 -h /www`
  for (const name of both) {
    const { driver, subnet, gateway, subnet6, gateway6, port } = networks[name]
    const made = ['network', 'create', '-d', driver, '--subnet', subnet, '--gateway', gateway]
    const ipv6 = ['--ipv6', '--subnet', subnet6, '--gateway', gateway6]
    await engine.mustDocker(...made, ...ipv6, name)
    const ports = ['-p', `${port}:80`, '-p', `${port}:9000/udp`]
    const run = ['run', '-d', '--name', name, '--network', name, ...ports]
    await engine.mustDocker(...run, image, 'sh', '-c', script)
  }
})

test.after.always('the machine is taken down', async () => {
  await engine?.close()
})

test.afterEach.always('what the agent said', (t) => {
  if (!t.passed) t.log(engine?.log('node'))
})

const outside = ['ip', 'netns', 'exec', 'outside'] as const

/** What a container's server says to the host, or to the outside: whom it sees. */
async function said(address: string, port: number, ...prefix: string[]): Promise<string> {
  const { stdout } = await engine.fetch(address, port, ...prefix)
  return stdout.trim().replace(/\[(?:::ffff:)?(.*)\]/, '$1')
}

async function pidOf(name: string): Promise<string> {
  return engine.mustDocker('inspect', '-f', '{{.State.Pid}}', name)
}

/** Runs JavaScript in a container's network; gives what it prints. */
async function node(name: string, script: string): Promise<string> {
  const enter = ['-t', await pidOf(name), '-n', '--', process.execPath, '-e', script]
  return (await engine.run('nsenter', ...enter)).stdout.trim()
}

/** Starts JavaScript that prints a line when it is ready. */
async function serve(script: string, ...prefix: string[]) {
  const [command = process.execPath, ...args] = [...prefix, process.execPath, '-e', script]
  const child = engine.spawn(command, ...args)
  await new Promise((resolve) => child.stdout?.once('data', resolve))
  return child
}

test.serial(
  'the host serves its containers by the gateway’s address, and sees theirs',
  async (t) => {
    const server = await serve(`require('node:net')
    .createServer((socket) => socket.end(socket.remoteAddress + '\\n'))
    .listen(5432, '0.0.0.0', () => console.log('ready'))`)
    for (const name of both) {
      const own = await engine.address(name, name)
      for (const address of [networks[name].gateway, hostAddress]) {
        const ask = `timeout 3 nc ${address} 5432 </dev/null`
        const { stdout } = await engine.docker('exec', name, 'sh', '-c', ask)
        t.is(stdout.trim(), own, `${name} by ${address}`)
      }
      t.true(await engine.reaches(name, networks[name].gateway))
    }
    server.kill('SIGKILL')
  },
)

test.serial('containers see the host as their gateway, and others as they are', async (t) => {
  for (const name of both) {
    const { gateway, port } = networks[name]
    t.is(await said(await engine.address(name, name), 80), gateway, name)
    t.is(await said('127.0.0.1', port), gateway, name)
    t.is(await said(hostAddress, port, ...outside), outsideAddress, name)
  }
})

test.serial('by IPv6 they see each other as they are, too', async (t) => {
  const [host6, outside6] = ['2001:db8::1', '2001:db8::2']
  await engine.run('ip', 'address', 'add', `${host6}/64`, 'dev', 'eth0', 'nodad')
  await engine.run(...outside, 'ip', 'address', 'add', `${outside6}/64`, 'dev', 'eth0', 'nodad')
  const says = (port: number) => `require('node:net')
    .createServer((socket) => socket.end(socket.remoteAddress + '\\n'))
    .listen(${port}, '::', () => console.log('ready'))`
  const servers = [await serve(says(5433)), await serve(says(5434), ...outside)]
  const ask = (address: string, port: number) => `require('node:net')
    .connect(${port}, '${address}').on('data', (text) => console.log(String(text)))
    .on('error', ({ code }) => console.log(code)).setTimeout(3000, () => process.exit())`
  for (const name of both) {
    const format = `{{(index .NetworkSettings.Networks "${name}").GlobalIPv6Address}}`
    const own = await engine.mustDocker('inspect', '-f', format, name)
    const { gateway6 } = networks[name]
    t.is(await node(name, ask(gateway6, 5433)), own, name)
    t.true(await engine.reaches(name, gateway6))
    t.is(await said(own, 80), gateway6, name)
  }
  // Docker's own driver translates IPv6 from release 27 on.
  t.is(await node('ours', ask(outside6, 5434)), host6)
  t.is(await said(host6, networks.ours.port, ...outside), outside6)
  const inside = ['nsenter', '-t', await pidOf('ours'), '-n', '--']
  t.is(await said(host6, networks.ours.port, ...inside), networks.ours.gateway6)
  for (const server of servers) server.kill('SIGKILL')
})

test.serial('an administrator’s rules close ports, by where from, subnet and port', async (t) => {
  const heard = async () => {
    const answers: string[] = []
    for (const name of both)
      if ((await said(hostAddress, networks[name].port, ...outside)) !== '') answers.push(name)
    return answers
  }
  for (const rules of [
    ['-i eth0 -m conntrack --ctstate NEW'],
    both.map((name) => `-d ${networks[name].subnet} -p tcp --dport 80`),
  ]) {
    const script = rules.map((rule) => `iptables -A DOCKER-USER ${rule} -j DROP`).join('; ')
    await engine.run('sh', '-c', `iptables -F DOCKER-USER; ${script}`)
    t.deepEqual(await heard(), [], rules[0])
  }
  // The agent has looked at the firewall since.
  await setTimeout(4_000)
  t.deepEqual(await heard(), [])
  await engine.run('sh', '-c', 'iptables -F DOCKER-USER; iptables -A DOCKER-USER -j RETURN')
  t.deepEqual(await heard(), both)
})

test.serial('low source ports, long pings and others’ translations are as they were', async (t) => {
  const server = await serve(
    `require('node:dgram').createSocket('udp4').bind(7000, () => console.log('ready'))
      .on('message', function (_, { port, address }) { this.send(String(port), port, address) })`,
    ...outside,
  )
  for (const [name, port] of [
    ['theirs', 500],
    ['ours', 123],
  ] as const) {
    const asked = `const s = require('node:dgram').createSocket('udp4')
      s.bind(${port}, () => s.send('x', 7000, '${outsideAddress}'))
      s.on('message', (text) => { console.log(String(text)); process.exit() })
      setTimeout(() => process.exit(), 3000)`
    t.is(await node(name, asked), String(port), name)
    const ping = ['ping', '-c', '1', '-W', '2', '-s', '8000', outsideAddress]
    t.is((await engine.docker('exec', name, ...ping)).code, 0, name)
    // As CNI's portmap publishes.
    const target = `${await engine.address(name, name)}:80`
    const rule = `PREROUTING -p tcp --dport 1${networks[name].port} -j DNAT --to ${target}`
    await engine.run('sh', '-c', `iptables -t nat -I ${rule}; iptables -P FORWARD ACCEPT`)
    const answer = await said(hostAddress, 10_000 + networks[name].port, ...outside)
    if (name === 'ours') t.is(answer, outsideAddress)
  }
  server.kill('SIGKILL')
})

test.serial('a published UDP port hears broadcasts, and answers from the host', async (t) => {
  for (const name of both) {
    const { port } = networks[name]
    const echo = await serve(
      `const s = require('node:dgram').createSocket('udp4').bind(9000, () => console.log('ready'))
       s.on('message', (text, { port, address }) => s.send(text, port, address))`,
      ...['nsenter', '-t', await pidOf(name), '-n', '--'],
    )
    const ask = `const s = require('node:dgram').createSocket('udp4').bind(0, () => {
        s.setBroadcast(true); s.send('x', ${port}, '192.0.2.255') })
      s.on('message', (_, { port, address }) => { console.log(address + ':' + port); process.exit() })
      setTimeout(() => process.exit(), 3000)`
    const { stdout } = await engine.run(...outside, process.execPath, '-e', ask)
    t.is(stdout.trim(), `${hostAddress}:${port}`, name)
    echo.kill('SIGKILL')
  }
})

async function cli(command: string): Promise<string> {
  const { code, stdout, stderr } = await engine.midonet('cli', '-e', command)
  if (code !== 0) throw new EngineError(`midonet cli -e '${command}': ${stderr}`)
  return stdout.trim()
}

test.serial(
  'the host reaches what is behind a container when the router has the route',
  async (t) => {
    const add = ['ip', 'address', 'add', '10.8.0.1/32', 'dev', 'lo']
    await engine.run('nsenter', '-t', await pidOf('ours'), '-n', '--', ...add)
    const [port = ''] = /\S+:router/.exec(await cli('router ours list port')) ?? []
    const gateway = await engine.address('ours', 'ours')
    await cli(`router ours add route dst 10.8.0.0/24 port ${port} gw ${gateway}`)
    const seen = async () => said('10.8.0.1', 80)
    for (let tries = 0; tries < 30 && (await seen()) === ''; tries++) await setTimeout(200)
    t.is(await seen(), networks.ours.gateway)
  },
)

test.serial(
  'a VIP that the host publishes answers the outside, which it sees as it is',
  async (t) => {
    const router = String((await engine.objects('uplink'))[0]?.router)
    const address = await engine.address('ours', 'ours')
    const vip = { loadBalancer: 'lb', pool: 'web', address: '10.1.0.99', protocol: 'tcp', port: 80 }
    await engine.put(
      ['loadBalancer', { id: 'lb', router, adminUp: true }],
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
    const seen = () => said(hostAddress, 8070, ...outside)
    for (let tries = 0; tries < 30 && (await seen()) === ''; tries++) await setTimeout(200)
    t.is(await seen(), outsideAddress)
  },
)

test.serial('answers go back by the host when the router has another way out', async (t) => {
  await engine.run(
    ...(['sh', '-c'] as const),
    `ip netns add isp; ip link add up0 type veth peer name eth0 netns isp; ip link set up0 up
     ip -n isp address add 172.19.0.1/30 dev eth0; ip -n isp link set eth0 up`,
  )
  const router = String((await engine.objects('uplink'))[0]?.router)
  const host = (await cli('host list')).split(/\s+/)[1]
  const port = await cli(`router ${router} add port address 172.19.0.2 net 172.19.0.0/30`)
  await cli(`host ${host} add binding port ${port} interface up0`)
  const route = `src 0.0.0.0/0 dst 0.0.0.0/0 type normal port ${port} gw 172.19.0.1`
  await cli(`router ${router} add route ${route}`)
  const { port: published } = networks.ours
  t.is(await said(hostAddress, published, ...outside), outsideAddress)
})
