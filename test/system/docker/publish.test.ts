/**
 * Published ports beside Docker's own, and over IPv6, with a real Docker Engine: what needs networks
 * without IPv4, or a gateway for each family, needs Docker 28.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { Engine, hostAddress, image } from '../../lab/engine.ts'

const host6 = '2001:db8::1'
let engine: Engine
let version = 0

test.before(async () => {
  engine = await Engine.start()
  const said = await engine.mustDocker('version', '-f', '{{.Server.Version}}')
  version = Number.parseInt(said, 10)
  await engine.run('ip', 'address', 'add', `${host6}/64`, 'dev', 'eth0', 'nodad')
  await engine.outside('ip', 'address', 'add', '2001:db8::2/64', 'dev', 'eth0', 'nodad')
  await network('four', '--subnet', '10.1.0.0/24')
  await network('dual', '--subnet', '10.3.0.0/24', '--ipv6', '--subnet', 'fd00:3::/64')
  if (version >= 28) await network('six', '--ipv4=false', '--ipv6', '--subnet', 'fd00:6::/64')
})

test.after.always('the machine is taken down', async () => {
  await engine?.close()
})

test.afterEach.always('what the agent said', async (t) => {
  if (!t.passed) t.log(engine?.log('node'))
  const names = (await engine?.docker('ps', '-aq'))?.stdout.trim().split('\n').filter(Boolean) ?? []
  if (names.length > 0) await engine.docker('rm', '-f', ...names)
})

async function network(name: string, ...options: string[]): Promise<void> {
  await engine.mustDocker('network', 'create', '-d', 'midonet', ...options, name)
}

/** A web server that says its own name, by both families. */
function server(name: string, ...options: string[]): Promise<string> {
  const script = `echo ${name} > /www/index.html; exec httpd -f -p [::]:80 -h /www`
  return engine.mustDocker('run', '-d', '--name', name, ...options, image, 'sh', '-c', script)
}

/** What is heard at an address; `refused` when that is said at once. */
async function ask(address: string, port: number, from: 'host' | 'outside' = 'host') {
  const prefix = from === 'host' ? [] : ['ip', 'netns', 'exec', 'outside']
  for (let tries = 0; ; tries++) {
    const { stdout, stderr } = await engine.fetch(address, port, ...prefix)
    if (stdout !== '') return stdout.trim()
    // The server has only just been started.
    if (tries === 5) return /refused|reset/i.test(stderr) ? 'refused' : 'nothing'
  }
}

const since28 = (t: ExecutionContext) => {
  if (version < 28) t.log(`Docker ${version} has no networks without IPv4`)
  return version >= 28
}

test.serial('a port that we publish is taken for Docker’s own networks, too', async (t) => {
  await server('ours', '--network', 'four', '-p', '18080:80')
  const { code, stderr } = await engine.docker('run', '-d', '-p', '18080:80', image, 'sleep', '9')
  t.not(code, 0)
  t.regex(stderr, /address already in use|port is already allocated/)
  t.is(await ask(hostAddress, 18080, 'outside'), 'ours')
  await engine.mustDocker('rm', '-f', 'ours')
  await server('theirs', '-p', '18080:80')
  t.is(await ask(hostAddress, 18080, 'outside'), 'theirs')
})

test.serial('by [::1] a published port is heard, also by a container without IPv6', async (t) => {
  await server('both', '--network', 'dual', '-p', '18081:80')
  t.is(await ask('::1', 18081), 'both')
  t.is(await ask('127.0.0.1', 18081), 'both')
  t.is(await ask(host6, 18081, 'outside'), 'both')
  await server('old', '--network', 'four', '-p', '18082:80')
  t.is(await ask('::1', 18082), 'old')
  t.is(await ask('localhost', 18082), 'old')
})

test.serial('a port is published on one IPv6 address', async (t) => {
  const ports = ['-p', '[::1]:18083:80', '-p', `[${host6}]:18084:80`]
  await server('one', '--network', 'dual', ...ports)
  t.is(await ask('::1', 18083), 'one')
  t.is(await ask(host6, 18083, 'outside'), 'refused')
  t.is(await ask(host6, 18084, 'outside'), 'one')
  t.is(await ask('::1', 18084), 'refused')
  t.is(await ask(hostAddress, 18084, 'outside'), 'refused')
})

test.serial('UDP clients that never pause reach a port that is published later', async (t) => {
  // One socket each, so one entry in the host's connection tracking: from before, it leads to the host.
  const client = (type: string, address: string) => `
    const ${type} = require('node:dgram').createSocket('${type}')
    setInterval(() => ${type}.send('x', 9000, '${address}', () => {}), 50)
    ${type}.on('error', () => {}).on('message', (text) => console.log('${type} ' + text))`
  const script = `${client('udp4', hostAddress)}\n${client('udp6', host6)}`
  const netns = ['ip', 'netns', 'exec', 'outside'] as const
  const child = engine.spawn(...netns, process.execPath, '-e', script)
  const heard = new Set<string>()
  child.stdout?.on('data', (lines) => {
    for (const line of String(lines).trim().split('\n')) heard.add(line)
  })
  await sleep(1_000)
  await engine.sleeper('echo', 'dual', '-p', '9000:9000/udp')
  const { stdout } = await engine.run('docker', 'inspect', '-f', '{{.State.Pid}}', 'echo')
  const echo = `const socket = require('node:dgram').createSocket('udp6').bind(9000)
    socket.on('message', (_, { port, address }) => socket.send('echo', port, address))`
  const server = engine.spawn('nsenter', '-t', stdout.trim(), '-n', process.execPath, '-e', echo)
  for (let tries = 0; tries < 100 && heard.size < 2; tries++) await sleep(50)
  t.deepEqual([...heard].sort(), ['udp4 echo', 'udp6 echo'])
  for (const one of [child, server]) one.kill('SIGKILL')
})

test.serial('an image that exposes every port starts', async (t) => {
  await server('rtp', '--network', 'four', '--expose', '1024-65535/udp', '-p', '18085:80')
  t.is(await ask(hostAddress, 18085, 'outside'), 'rtp')
})

test.serial('a network without IPv4 has a way out and publishes ports', async (t) => {
  if (!since28(t)) {
    t.pass()
    return
  }
  await server('solo', '--network', 'six', '-p', '18086:80')
  t.is(await ask(host6, 18086, 'outside'), 'solo')
  t.is(await ask('::1', 18086), 'solo')
  t.true(await engine.reaches('solo', '2001:db8::2'))
})

test.serial('a container with a gateway for each family publishes by both', async (t) => {
  if (!since28(t)) {
    t.pass()
    return
  }
  const isHeard = async (by: readonly string[]) => {
    const heard = [await ask(hostAddress, 18087, 'outside'), await ask(host6, 18087, 'outside')]
    t.deepEqual(heard, by)
  }
  await server('two', '--network', 'four', '--network', 'six', '-p', '18087:80')
  await isHeard(['two', 'two'])
  await engine.mustDocker('network', 'disconnect', 'six', 'two')
  await isHeard(['two', 'refused'])
  await engine.mustDocker('network', 'connect', 'six', 'two')
  await isHeard(['two', 'two'])
  await engine.mustDocker('rm', '-f', 'two')

  await engine.mustDocker('network', 'create', 'bridge4')
  await server('mixed', '--network', 'bridge4', '--network', 'six', '-p', '18087:80')
  await isHeard(['mixed', 'mixed'])
})

test.serial('nothing is left when all is removed', async (t) => {
  for (const name of ['four', 'dual', ...(version >= 28 ? ['six'] : [])])
    await engine.mustDocker('network', 'rm', name)
  t.deepEqual(await engine.objects('endpoint'), [])
  t.deepEqual(await engine.objects('uplink'), [])
  const { stdout } = await engine.run('ss', '-Hltnu')
  t.notRegex(stdout, /:1808\d\b/)
})
