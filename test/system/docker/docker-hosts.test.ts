/** Two Docker Engines that share a store: the same networks on both, containers on either. */
import { readFileSync } from 'node:fs'
import test from 'ava'
import { Engine, image } from '../../lab/engine.ts'
import type { EtcdCluster } from '../../lab/etcd-cluster.ts'
import { eventually, joinUnderlay, startStore, stopStore } from '../../lab/hosts.ts'

let etcd: EtcdCluster
let engines: readonly Engine[] = []

function engine(index: number): Engine {
  const found = engines[index]
  if (found === undefined) throw new RangeError(`no engine ${index}`)
  return found
}

test.before(async (t) => {
  t.timeout(240_000)
  etcd = await startStore()
  const settings = { MIDONET_STORE: etcd.url, MIDONET_UNDERLAY: '192.168.77.0/24' }
  engines = await Engine.all(
    [0, 1].map((index) =>
      Engine.start([], settings, ({ pid }) => joinUnderlay(String(pid), index)),
    ),
  )
  for (const one of engines) {
    await network(one, 'shop', '10.7.0.0/24')
    await network(one, 'back', '10.8.0.0/24')
  }
  for (const [index, one] of engines.entries())
    for (const on of ['shop', 'back']) await one.sleeper(`${on}${index}`, on)
})

test.after.always(async () => {
  await Promise.all(engines.map((one) => one.close()))
  await stopStore(etcd)
})

test.afterEach.always('what the agents said', (t) => {
  if (!t.passed) for (const one of engines) t.log(one.log('node'))
})

function network(on: Engine, name: string, subnet: string, ...more: string[]): Promise<string> {
  const ipam = ['--ipam-driver', 'midonet', '--subnet', subnet, ...more]
  const options = ['-o', `org.midonet.bridge=${name}`, '-o', 'org.midonet.router=shared']
  return on.mustDocker('network', 'create', '--driver', 'midonet', ...ipam, ...options, name)
}

const addressOn = (index: number, on: string) => engine(index).address(`${on}${index}`, on)

test.serial('no address is given twice, and the MTU leaves room for the tunnel', async (t) => {
  const all = await Promise.all(
    [0, 1].flatMap((index) => ['shop', 'back'].map((on) => addressOn(index, on))),
  )
  t.is(new Set(all).size, 4, all.join(' '))
  const shown = await engine(0).mustDocker('exec', 'shop0', 'ip', 'link', 'show', 'eth0')
  t.regex(shown, /mtu 1450/)
})

test.serial('containers of one network reach each other over engines', async (t) => {
  t.timeout(60_000)
  const [one, two] = [await addressOn(0, 'shop'), await addressOn(1, 'shop')]
  t.true(await eventually(() => engine(0).reaches('shop0', two)))
  t.true(await eventually(() => engine(1).reaches('shop1', one)))
})

/** Pings once, by a name. */
const finds = async (index: number, from: string, name: string): Promise<boolean> =>
  (await engine(index).docker('exec', from, 'ping', '-c', '1', '-W', '5', name)).code === 0

/** Whether a container's hosts file has a name, or gets it, or loses it, in a moment. */
async function lists(on: number, from: string, name: string, expected = true): Promise<boolean> {
  const file = await engine(on).mustDocker('inspect', '-f', '{{.HostsPath}}', from)
  const path = `/proc/${engine(on).pid}/root${file}`
  const pattern = new RegExp(`\\s${name}\\s`)
  return eventually(() => pattern.test(readFileSync(path, 'utf8')) === expected)
}

test.serial('and by their names, from their first process on', async (t) => {
  t.timeout(180_000)
  await engine(1).sleeper('db1', 'shop', '--network-alias', 'db')
  for (const name of ['shop1', 'db1', 'db']) t.true(await lists(0, 'shop0', name), name)
  t.true(await finds(0, 'shop0', 'shop1'))
  t.true(await lists(1, 'shop1', 'shop0'))
  t.true(await finds(1, 'shop1', 'shop0'))
  const once = ['run', '--rm', '--network', 'shop', image, 'ping', '-c', '1', '-W', '5', 'db']
  const { code, stderr } = await engine(0).docker(...once)
  t.is(code, 0, stderr)
  t.true(await lists(0, 'back0', 'db', false), 'it is on another network')
})

/** The addresses that a container's name server tells, whatever its hosts file has. */
async function lookUp(from: string, name: string, type = 'a'): Promise<string> {
  const { stdout } = await engine(0).docker(
    'exec',
    from,
    'timeout',
    '2',
    'nslookup',
    `-type=${type}`,
    `${name}.`,
  )
  return [...stdout.matchAll(/^Name:.*\nAddress: (\S+)/gm)]
    .map(([, address]) => address)
    .sort()
    .join()
}

const resolves = (from: string, name: string, addresses: string, type = 'a') =>
  eventually(async () => (await lookUp(from, name, type)) === addresses)

test.serial('who asks the name server finds them, too: by name, alias and network', async (t) => {
  t.timeout(180_000)
  const long = 'a-project-with-a-long-name-database'
  await engine(1).sleeper(`${long}-1`, 'shop', '--network-alias', 'db')
  await engine(0).sleeper(`${long}-2`, 'shop')
  const [one, two] = [
    await engine(1).address('db1', 'shop'),
    await engine(1).address(`${long}-1`, 'shop'),
  ]
  for (const name of ['db1', 'DB1', 'db1.shop']) t.true(await resolves('shop0', name, one), name)
  t.true(await resolves('shop0', `${long}-1`, two))
  t.true(await resolves('shop0', 'db', [one, two].sort().join()))
  t.is(await lookUp('shop0', `${long}-2`), await engine(0).address(`${long}-2`, 'shop'))
  t.is(await lookUp('back0', 'db1'), '', 'it is on another network')
  await engine(1).mustDocker('rm', '-f', `${long}-1`)
  await engine(0).mustDocker('rm', '-f', `${long}-2`)
  t.true(await resolves('shop0', 'db', one))
  t.is(await lookUp('shop0', `${long}-1`), '')
})

test.serial('in both families; with the last name the server goes', async (t) => {
  t.timeout(180_000)
  for (const [index, one] of engines.entries()) {
    await network(one, 'dual', '10.9.0.0/24', '--ipv6', '--subnet', 'fd00:9::/64')
    await one.sleeper(`dual${index}`, 'dual', '--ip6', `fd00:9::1${index}`)
  }
  t.true(await resolves('dual0', 'dual1', 'fd00:9::11', 'aaaa'))
  t.true(await resolves('dual0', 'dual1', await addressOn(1, 'dual')))
  const pid = await engine(0).mustDocker('inspect', '-f', '{{.State.Pid}}', 'dual0')
  const traces = async () => {
    const { stdout } = await engine(0).run(
      'nsenter',
      '-t',
      pid,
      '-n',
      'sh',
      '-c',
      'nft list tables; ss -Hlunp',
    )
    return stdout.match(/midonet|"node"/g)?.length ?? 0
  }
  t.is(await traces(), 2)
  await engine(1).mustDocker('rm', '-f', 'dual1')
  t.true(await eventually(async () => (await traces()) === 0))
})

test.serial('names stay right whatever Docker writes beside them', async (t) => {
  t.timeout(180_000)
  const one = engine(0)
  await one.mustDocker('network', 'connect', 'back', 'shop0')
  t.true(await lists(0, 'shop0', 'back1'))
  await one.mustDocker('network', 'disconnect', 'back', 'shop0')
  t.true(await lists(0, 'shop0', 'back1', false))
  t.true(await finds(0, 'shop0', 'db'))
  await one.mustDocker('restart', '-t', '0', 'shop0')
  t.true(await finds(0, 'shop0', 'db'))
  t.true(await resolves('shop0', 'db', await engine(1).address('db1', 'shop')))
  // What this engine has itself goes before what others have.
  await one.sleeper('own', 'shop', '--network-alias', 'db')
  t.true(await lists(0, 'shop0', 'db', false))
  const { stdout } = await one.docker('exec', 'shop0', 'ping', '-c', '1', 'db')
  t.true(stdout.includes(`(${await one.address('own', 'shop')})`), stdout)
})

test.serial('names need no agent, and go with their containers', async (t) => {
  t.timeout(180_000)
  await engine(0).stopAgent('KILL')
  t.true(await finds(0, 'shop0', 'db1'))
  t.is(await lookUp('shop0', 'own'), await engine(0).address('own', 'shop'))
  await engine(1).mustDocker('rm', '-f', 'db1')
  await engine(0).startAgent()
  t.true(await lists(0, 'shop0', 'db1', false))
  t.true(await lists(0, 'shop0', 'shop1'))
  t.true(await resolves('shop0', 'shop1', await addressOn(1, 'shop')))
  await engine(0).mustDocker('rm', '-f', 'own')
})

test.serial('and so do those of two networks on one router', async (t) => {
  t.timeout(60_000)
  const [one, two] = [await addressOn(0, 'shop'), await addressOn(1, 'back')]
  t.true(await eventually(() => engine(0).reaches('shop0', two)))
  t.true(await eventually(() => engine(1).reaches('back1', one)))
})

test.serial('a web server is asked from the other engine', async (t) => {
  t.timeout(60_000)
  const script = 'head -c 2000000 /dev/zero >/www/big; exec httpd -f -p 80 -h /www'
  const run = ['run', '-d', '--name', 'web', '--network', 'shop', image, 'sh', '-c', script]
  await engine(1).mustDocker(...run)
  const address = await engine(1).address('web', 'shop')
  for (const from of ['shop0', 'back0']) {
    const fetch = `timeout 10 wget -qO- http://${address}/big | wc -c`
    const asked = async () => {
      const { stdout, stderr } = await engine(0).docker('exec', from, 'sh', '-c', fetch)
      t.log(from, stdout.trim(), stderr.trim())
      return stdout.trim() === '2000000'
    }
    t.true(await eventually(asked), from)
  }
})

test.serial('each engine has a way out of its own', async (t) => {
  t.timeout(60_000)
  for (const index of [0, 1])
    t.true(await eventually(() => engine(index).reaches(`shop${index}`, '192.0.2.2')))
})

test.serial('hosts are listed', async (t) => {
  const { stdout } = await engine(0).midonet('host', 'list')
  t.is([...stdout.matchAll(/alive .* default 192\.168\.77\.\d/g)].length, 2, stdout)
})

test.serial('what one engine removes stays with the other', async (t) => {
  t.timeout(60_000)
  await engine(1).mustDocker('rm', '-f', 'shop1', 'back1', 'web')
  await engine(1).mustDocker('network', 'rm', 'shop', 'back')
  t.true(await engine(0).reaches('shop0', await addressOn(0, 'back')))
})
