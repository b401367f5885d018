/** Two Docker Engines that share a store and have the same networks. */
import { readFileSync } from 'node:fs'
import test, { type ExecutionContext } from 'ava'
import { EtcdClient } from '../../../topology/store/etcd/client.ts'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import { type Engine, image } from '../../lab/engine.ts'
import { describeCommit, logCommits } from '../../lab/etcd/commit-log.ts'
import { underlayOf } from '../../lab/hosts.ts'
import { eventually, waitFor } from '../../wait.ts'

let cluster: DockerCluster
let engines: readonly Engine[] = []

function engine(index: number): Engine {
  const found = engines[index]
  if (found === undefined) throw new RangeError(`no engine ${index}`)
  return found
}

test.before(async () => {
  cluster = await DockerCluster.open(2)
  engines = cluster.engines
  for (const engine of engines) {
    await network(engine, 'shop', '10.7.0.0/24')
    await network(engine, 'back', '10.8.0.0/24')
  }
  for (const [index, engine] of engines.entries())
    for (const on of ['shop', 'back']) await engine.sleeper(`${on}${index}`, on)
  await engine(1).sleeper('db1', 'shop', '--network-alias', 'db')
  await converge()
})

test.after.always(() => cluster?.close())

test.afterEach.always('show the logs of the agents', (t) => cluster?.logFailure(t))

function network(on: Engine, name: string, subnet: string, ...more: string[]): Promise<string> {
  const ipam = ['--ipam-driver', 'midonet', '--subnet', subnet, ...more]
  const options = ['-o', `org.midonet.bridge=${name}`, '-o', 'org.midonet.router=shared']
  return on.mustDocker('network', 'create', '--driver', 'midonet', ...ipam, ...options, name)
}

/** Waits until each host has the other's containers, which it learns through etcd. */
async function converge(): Promise<void> {
  for (const [index, engine] of engines.entries()) {
    const other = await addressOn(1 - index, 'back')
    await waitFor('the other host', () => engine.reaches(`back${index}`, other, 1), true)
  }
}

/** A sleeping container that is removed after the test. */
async function guest(
  t: ExecutionContext,
  index: number,
  name: string,
  on: string,
  ...options: string[]
): Promise<string> {
  t.teardown(() => engine(index).docker('rm', '-f', name))
  await engine(index).sleeper(name, on, ...options)
  return engine(index).address(name, on)
}

const addressOn = (index: number, on: string) => engine(index).address(`${on}${index}`, on)

test.serial(
  'addresses are unique across hosts, and the MTU leaves room for the tunnel',
  async (t) => {
    const all = await Promise.all(
      [0, 1].flatMap((index) => ['shop', 'back'].map((on) => addressOn(index, on))),
    )
    t.is(new Set(all).size, 4, all.join(' '))
    const shown = (await engine(0).exec('shop0', 'ip', 'link', 'show', 'eth0')).stdout
    t.regex(shown, /mtu 1450/)
  },
)

test.serial('containers of one network reach each other across engines', async (t) => {
  const [one, two] = [await addressOn(0, 'shop'), await addressOn(1, 'shop')]
  t.true(await engine(0).reaches('shop0', two))
  t.true(await engine(1).reaches('shop1', one))
})

test.serial('a container cannot send to or from the tunnel port', async (t) => {
  const other = underlayOf(1)
  // Counts what arrives at the other host with this payload, before the tunnel takes it.
  const probe = `add table ip probe; add chain ip probe in { type filter hook prerouting priority -500; }
    add rule ip probe in ip protocol udp @th,64,32 0x70726f62 counter`
  await engine(1).run('nft', probe)
  t.teardown(() => engine(1).run('nft', 'delete table ip probe'))
  const arrived = async () =>
    Number(/packets (\d+)/.exec((await engine(1).run('nft', 'list table ip probe')).stdout)?.[1])
  await guest(t, 0, 'bridged', 'bridge')
  await engine(0).exec('bridged', 'ip', 'address', 'add', '192.168.77.99/32', 'dev', 'eth0')
  const send = async (container: string, ...datagrams: (readonly [string, number, number])[]) => {
    const script = `(async () => { for (const [address, from, to] of ${JSON.stringify(datagrams)})
      await new Promise((sent) => { const socket = require('dgram').createSocket('udp4')
        socket.bind(from, address, () => socket.send('probe', to, '${other}', () => socket.close(sent))) }) })()`
    const pid = await engine(0).pidOf(container)
    const { stderr } = await engine(0).run(
      'nsenter',
      '-t',
      pid,
      '-n',
      process.execPath,
      '-e',
      script,
    )
    t.is(stderr, '')
  }
  const attempts = [
    ['', 5000, 4789],
    ['', 4789, 40_000],
    ['', 5001, 5002],
  ] as const
  await send('shop0', ...attempts)
  await send('bridged', ['192.168.77.99', 5000, 4789], ...attempts)
  // The last datagram of each container is an ordinary one.
  await eventually(t, arrived, (count) => count >= 2)
  t.is(await arrived(), 2)
})

/** The names in a container's hosts file. */
async function namesOf(index: number, container: string): Promise<string[]> {
  const { HostsPath } = await engine(index).askDocker<{ HostsPath: string }>(
    `/containers/${container}/json`,
  )
  return readFileSync(`/proc/${engine(index).pid}/root${HostsPath}`, 'utf8').split(/\s+/)
}

const having = (name: string) => (names: string[]) => names.includes(name)
const lacking = (name: string) => (names: string[]) =>
  names.includes('localhost') && !names.includes(name)

test.serial('containers resolve remote names from their first process onwards', async (t) => {
  for (const name of ['shop1', 'db1', 'db'])
    await eventually(t, () => namesOf(0, 'shop0'), having(name))
  t.true(await engine(0).reaches('shop0', 'shop1'))
  await eventually(t, () => namesOf(1, 'shop1'), having('shop0'))
  t.true(await engine(1).reaches('shop1', 'shop0'))
  const once = ['run', '--rm', '--network', 'shop', image, 'ping', '-c', '1', '-W', '5', 'db']
  const { code, stderr } = await engine(0).docker(...once)
  t.is(code, 0, stderr)
  // Without an external DNS server, a lookup is repeated until the agent answers, which would hide a missing line.
  const hosts = await engine(0).mustDocker(
    'run',
    '--rm',
    '--network',
    'shop',
    image,
    'cat',
    '/etc/hosts',
  )
  t.regex(hosts, / db1 db /)
  const names = await eventually(t, () => namesOf(0, 'back0'), having('back1'))
  t.false(names.includes('db'), 'it is on another network')
})

/** Queries a container's DNS server and ignores its hosts file. */
async function lookUp(from: string, name: string, type = 'a'): Promise<string> {
  const { stdout } = await engine(0).exec(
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

test.serial('DNS resolves remote containers by name, alias and network', async (t) => {
  const long = 'a-project-with-a-long-name-database'
  const one = await engine(1).address('db1', 'shop')
  const two = await guest(t, 1, `${long}-1`, 'shop', '--network-alias', 'db')
  const local = await guest(t, 0, `${long}-2`, 'shop')
  for (const name of ['db1', 'DB1', 'db1.shop'])
    await eventually(t, () => lookUp('shop0', name), one)
  await eventually(t, () => lookUp('shop0', `${long}-1`), two)
  await eventually(t, () => lookUp('shop0', 'db'), [one, two].sort().join())
  t.is(await lookUp('shop0', `${long}-2`), local)
  await eventually(t, () => lookUp('back0', 'back1'), await addressOn(1, 'back'))
  t.is(await lookUp('back0', 'db1'), '', 'it is on another network')
  await engine(1).mustDocker('rm', '-f', `${long}-1`)
  await eventually(t, () => lookUp('shop0', 'db'), one)
  t.is(await lookUp('shop0', `${long}-1`), '')
})

test.serial('other query types and longer names still go to the external DNS server', async (t) => {
  await eventually(t, () => lookUp('shop0', 'db1'), await engine(1).address('db1', 'shop'))
  // The rule counts the queries that the table of the agent has not redirected to another port.
  const enter = ['-t', await engine(0).pidOf('shop0'), '-n', 'nft']
  const nft = async (script: string) => (await engine(0).run('nsenter', ...enter, script)).stdout
  await nft(
    'table ip count { chain out { type filter hook output priority -200; udp dport 53 counter; }; }',
  )
  t.teardown(() => nft('delete table ip count'))
  const passed = async () => Number(/packets (\d+)/.exec(await nft('list table ip count'))?.[1])
  await lookUp('shop0', 'db1')
  t.is(await passed(), 0)
  for (const [name, type] of [
    ['db1', 'txt'],
    [`db1.${'0'.repeat(32)}.example.com`, 'a'],
  ] as const) {
    const before = await passed()
    await lookUp('shop0', name, type)
    t.true((await passed()) > before, `${type} ${name}`)
  }
})

test.serial(
  'DNS resolves both families, and the server stops with the last remote name',
  async (t) => {
    for (const [index, engine] of engines.entries()) {
      await network(engine, 'dual', '10.9.0.0/24', '--ipv6', '--subnet', 'fd00:9::/64')
      await guest(t, index, `dual${index}`, 'dual', '--ip6', `fd00:9::1${index}`)
    }
    await eventually(t, () => lookUp('dual0', 'dual1', 'aaaa'), 'fd00:9::11')
    await eventually(t, () => lookUp('dual0', 'dual1'), await addressOn(1, 'dual'))
    const enter = ['-t', await engine(0).pidOf('dual0'), '-n']
    const traces = async () => {
      const { stdout } = await engine(0).run(
        'nsenter',
        ...enter,
        'sh',
        '-c',
        'nft list tables; ss -Hlunp',
      )
      return [...(stdout.match(/midonet|"node"/g) ?? [])]
    }
    t.deepEqual(await traces(), ['midonet', '"node"'])
    await engine(1).mustDocker('rm', '-f', 'dual1')
    await eventually(t, traces, [])
  },
)

test.serial('names stay correct when Docker rewrites the hosts file', async (t) => {
  const one = engine(0)
  const names = () => namesOf(0, 'mover')
  const pingsDb = async () => {
    const { stdout, stderr } = await one.exec('mover', 'ping', '-c', '1', '-W', '15', 'db')
    t.regex(stdout + stderr, / 1 packets received/)
  }
  await guest(t, 0, 'mover', 'shop')
  await one.mustDocker('network', 'connect', 'back', 'mover')
  await eventually(t, names, having('back1'))
  await one.mustDocker('network', 'disconnect', 'back', 'mover')
  await eventually(t, names, lacking('back1'))
  await pingsDb()
  await one.mustDocker('restart', '-t', '0', 'mover')
  await pingsDb()
  await eventually(t, () => lookUp('mover', 'db'), await engine(1).address('db1', 'shop'))
  // A local container takes precedence over a remote one.
  const own = await guest(t, 0, 'own', 'shop', '--network-alias', 'db')
  await eventually(t, names, lacking('db'))
  // The agent updates the container's name server after its hosts file.
  const ping = () => one.exec('mover', 'ping', '-c', '1', '-W', '1', 'db')
  await eventually(t, ping, ({ code, stdout }) => code === 0 && stdout.includes(`(${own})`))
})

test.serial(
  'containers that have never talked reach each other without either agent',
  async (t) => {
    const address = await guest(t, 0, 'quiet', 'shop')
    const others = [await guest(t, 1, 'beside', 'shop'), await guest(t, 1, 'routed', 'back')]
    const ends = [others[1], address]
    for (const [index, engine] of engines.entries()) {
      const last = new RegExp(`src=${ends[1 - index]},dst=${ends[index]}[,)]`)
      await waitFor('the flow to the other host', () => engine.dpctl('dump-flows'), last)
    }
    for (const engine of engines) await engine.stopAgent('KILL')
    try {
      for (const other of others) t.true(await engine(0).reaches('quiet', other), other)
    } finally {
      for (const engine of engines) await engine.startAgent()
    }
  },
)

test.serial('names resolve without an agent, and are removed with their containers', async (t) => {
  const local = await guest(t, 0, 'local', 'shop')
  await guest(t, 1, 'remote', 'shop')
  await eventually(t, () => namesOf(0, 'shop0'), having('remote'))
  t.true(await engine(0).reaches('shop0', 'remote'))
  await engine(0).stopAgent('KILL')
  try {
    t.true(await engine(0).reaches('shop0', 'remote'))
    t.is(await lookUp('shop0', 'local'), local)
    await engine(1).mustDocker('rm', '-f', 'remote')
  } finally {
    await engine(0).startAgent()
  }
  await eventually(t, () => namesOf(0, 'shop0'), lacking('remote'))
  await eventually(t, () => namesOf(0, 'shop0'), having('shop1'))
  await eventually(t, () => lookUp('shop0', 'shop1'), await addressOn(1, 'shop'))
})

test.serial(
  'containers of two networks on one router reach each other across engines',
  async (t) => {
    const [one, two] = [await addressOn(0, 'shop'), await addressOn(1, 'back')]
    t.true(await engine(0).reaches('shop0', two))
    t.true(await engine(1).reaches('back1', one))
  },
)

test.serial('a web server is reachable from the other engine', async (t) => {
  const script = 'head -c 2000000 /dev/zero >/www/big; httpd -p 80 -h /www'
  const address = await guest(t, 1, 'web', 'shop')
  t.is((await engine(1).exec('web', 'sh', '-c', script)).code, 0)
  await eventually(t, () => namesOf(0, 'shop0'), having('web'))
  for (const from of ['shop0', 'back0']) {
    const fetch = `timeout 60 wget -qO- http://${address}/big | wc -c`
    const { stdout, stderr } = await engine(0).exec(from, 'sh', '-c', fetch)
    t.is(stdout.trim(), '2000000', `${from}: ${stderr}`)
  }
})

test.serial('each engine has its own egress', async (t) => {
  for (const index of [0, 1]) t.true(await engine(index).reaches(`shop${index}`, '192.0.2.2'))
})

/**
 * The writes that timers cause, alone or in a container's commit: source ports, a host's interfaces, and the
 * withdrawal of what was learned from earlier containers. A record that this container adds still counts.
 */
const byTimer = /^(-?natShare|host|-learnedNeighbor|-learnedMac)\//

/** Runs and removes a container that talks to its gateway. Returns the commits that etcd received meanwhile. */
async function commitsOfContainer(t: ExecutionContext, on: string): Promise<readonly string[]> {
  const unnamed = async () => {
    const named = new Set((await engine(0).objects('dockerName')).map(({ id }) => id))
    return (await engine(0).objects('endpoint')).filter(({ id }) => !named.has(id)).length
  }
  await waitFor('the names of earlier containers', unnamed, 0)
  const client = new EtcdClient({ endpoints: cluster.etcd.endpoints.split(',') })
  t.teardown(() => client.close())
  const commits = await logCommits(client)
  const address = await guest(t, 0, `counted-${on}`, on)
  t.true(await engine(0).reaches(`counted-${on}`, address.replace(/\d+$/, '1')))
  const read = () =>
    commits
      .map((commit) => ({
        ...commit,
        objects: commit.objects.filter((object) => !byTimer.test(object)),
      }))
      .filter(({ objects }) => objects.length > 0)
      .map(describeCommit)
  const isStarted = (all: readonly string[]) =>
    [' dockerName', ' portActive'].every((kind) => all.join().includes(kind))
  await eventually(t, read, isStarted)
  await engine(0).mustDocker('rm', '-f', `counted-${on}`)
  return eventually(t, read, (all) => all.some((commit) => commit.includes('-endpoint')))
}

/**
 * Returns the serialized commits, and the kinds that the others wrote. The worker reports an active port at a time
 * of its own, so that write shares a commit with any of the others, or with none.
 */
function summarize(commits: readonly string[]) {
  const isSerialized = (commit: string) => commit.startsWith('serialized: ')
  const others = commits.filter((commit) => !isSerialized(commit))
  return {
    serialized: commits.filter(isSerialized).map((commit) => commit.replace('serialized: ', '')),
    independent: others.flatMap((commit) => commit.split(' ').slice(1)).sort(),
  }
}

test.serial("a container takes three serialized commits, or two with Docker's IPAM", async (t) => {
  const independent = ['dockerName', 'endpoint', 'portActive']
  const created = 'binding endpoint port'
  const deleted = '-binding -dockerName -endpoint -port -portActive'
  // The pool changes only if the address is used for the first time.
  const commits = (await commitsOfContainer(t, 'shop')).map((commit) => commit.replace(' pool', ''))
  t.deepEqual(summarize(commits), {
    serialized: ['address', created, `-address ${deleted}`],
    independent,
  })
  await engine(0).mustDocker('network', 'create', '-d', 'midonet', '--subnet', '10.9.0.0/24', 'own')
  t.teardown(() => engine(0).docker('network', 'rm', 'own'))
  // The first container waits for the network's uplink.
  await guest(t, 0, 'first-on-own', 'own')
  t.deepEqual(summarize(await commitsOfContainer(t, 'own')), {
    serialized: [created, deleted],
    independent,
  })
})

test.serial('hosts are listed', async (t) => {
  const { stdout } = await engine(0).midonet('host', 'list')
  t.is([...stdout.matchAll(/alive .* default 192\.168\.77\.\d/g)].length, 2, stdout)
})

test.serial('removing a network on one engine does not affect the other', async (t) => {
  for (const engine of engines) await network(engine, 'both', '10.10.0.0/24')
  await guest(t, 0, 'stays', 'both')
  await guest(t, 1, 'leaves', 'both')
  await engine(1).mustDocker('rm', '-f', 'leaves')
  await engine(1).mustDocker('network', 'rm', 'both')
  const { revision } = (await engine(1).status()).store
  await eventually(
    t,
    async () => (await engine(0).status()).store.revision,
    (seen) => seen >= revision,
  )
  t.true(await engine(0).reaches('stays', await addressOn(0, 'back')))
})
