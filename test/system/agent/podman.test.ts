/** The commands of the Podman guide, with Podman 5 of Debian 13, or Podman 6 and netavark 2 of Debian experimental. */
import test from 'ava'
import { downloaded } from '../../downloads/catalog.ts'
import { fixture } from '../../fixture.ts'
import { Engine, hostAddress, type Leftovers, outsideAddress } from '../../lab/engine.ts'
import { examplesOf } from '../../lab/install/manual.ts'
import { eventually } from '../../wait.ts'

const version = process.env.PODMAN_VERSION ?? '5'
const [hostAddress6, outsideAddress6] = ['2001:db8::1', '2001:db8::2']

/** Podman's programs run with the libraries of their release. The runtime and conmon are this machine's. */
const prepare = String.raw`
mkdir -p /run/bin /run/image/bin /run/local
cp "$(command -v busybox)" /run/image/bin/
wrap() { printf '#!/bin/sh\nexec %s "$@"\n' "$2" >/run/bin/$1; chmod 755 /run/bin/$1; }
libraries=$(echo $1/usr/lib/*-linux-gnu)
load="$(echo $libraries/ld-linux*) --library-path $libraries"
wrap podman "$load $1/usr/bin/podman --root=/run/podman --runroot=/run/podman-run --storage-driver=vfs"
wrap podman-remote "$load $1/usr/bin/podman --url unix:///run/api.sock"
wrap netavark "$load $1/usr/lib/podman/netavark"
wrap aardvark-dns "$load $1/usr/lib/podman/aardvark-dns"
echo "<html>" >/run/image/index.html
cp "$2" /run/node
wrap midonet "/run/node $3/bundle/cli.js"
wrap midonet-netavark "/run/node $3/bundle/netavark.js"
mount --bind /run/local /usr/local
mount -t tmpfs none /etc/containers
echo '{"default":[{"type":"insecureAcceptAnything"}]}' >/etc/containers/policy.json
# Podman 6 requires cgroup v2.
[ ${version} = 5 ] || [ -e /sys/fs/cgroup/cgroup.controllers ] || mount -t cgroup2 none /sys/fs/cgroup
printf '%s\n' '[containers]' 'default_ulimits=[]' 'pids_limit=0' '[network]' 'network_backend="netavark"' \
  'network_config_dir="/run/networks"' '[engine]' 'cgroup_manager="cgroupfs"' 'runtime="runc"' \
  'events_logger="file"' 'lock_type="file"' 'helper_binaries_dir=["/run/bin"]' >/run/containers.conf
ip address add ${hostAddress6}/64 dev eth0 nodad
ip -n outside address add ${outsideAddress6}/64 dev eth0 nodad
echo nameserver ${outsideAddress} >/run/resolv.conf
mount --bind /run/resolv.conf /etc/resolv.conf
`

/** The DNS server of the host, which knows one name. */
const upstream = `
const { respondToQuery } = await import('${new URL('../../../driver/dns/server.js', import.meta.url)}')
const socket = (await import('node:dgram')).createSocket('udp4').bind(53, '${outsideAddress}')
const names = new Map([['example.test', ['192.0.2.80']]])
socket.on('message', (query, { port, address }) => socket.send(respondToQuery(query, names), port, address))
`

let engine: Engine
let before: Leftovers
test.after.always('the Podman machine is taken down', () => engine?.close())

const run = (script: string) =>
  engine.run(
    'sh',
    '-ec',
    `export PATH=/run/bin:$PATH CONTAINERS_CONF=/run/containers.conf PODMAN_IGNORE_CGROUPSV1_WARNING=1\n${script}`,
  )

async function sh(script: string): Promise<string> {
  const { code, stdout, stderr } = await run(script)
  if (code === 0) return stdout
  throw new Error(`${script}\n${stdout}${stderr}`)
}

const busybox = () =>
  `--cap-add=NET_RAW --cgroup-parent=${engine.cgroup} --rootfs /run/image /bin/busybox`
const server = () => `${busybox()} sh -c 'busybox httpd -p 81; exec busybox httpd -f'`
const start = (name: string, flags: string) =>
  sh(`podman run -d --name ${name} ${flags} ${server()}`)
const create = (flags: string) => run(`podman network create -d midonet ${flags}`)
const fetch = (address: string, port: number) =>
  engine.fetchWithin(1, address, port, 'ip', 'netns', 'exec', 'outside')

const tablesOf = (container: string) =>
  sh(`nsenter -n -t $(podman inspect -f {{.State.Pid}} ${container}) nft list tables`)

/** Returns the addresses that a container receives for a DNS query. */
async function lookUp(container: string, query: string): Promise<readonly string[]> {
  const { stdout } = await run(`podman exec ${container} /bin/busybox nslookup -timeout=2 ${query}`)
  // nslookup repeats the query for each search domain, and each network adds one.
  const found = [...stdout.matchAll(/^Name:.*\nAddress: (\S+)/gm)].map(
    ([, address = '']) => address,
  )
  return [...new Set(found)].sort()
}

/** Runs the guide, which leaves the network `shop` and the container `web`. */
const guide = fixture(async () => {
  engine = await Engine.open()
  await engine.startAgent()
  before = await engine.leftovers()
  const built = new URL('../../../', import.meta.url).pathname
  const words = [
    downloaded(version === '5' ? 'podman-trixie' : 'podman-experimental'),
    process.execPath,
    built,
  ]
  const { code, stderr } = await engine.run('sh', '-ec', prepare, 'sh', ...words)
  if (code !== 0) throw new Error(stderr)
  engine.spawn('ip', 'netns', 'exec', 'outside', '/run/node', '--input-type=module', '-e', upstream)
  for (const { commands } of examplesOf('docs/how-to/podman.md'))
    await sh(commands.replace('IMAGE', server()).replace('BUSYBOX', busybox()))
})

test.serial('Podman publishes ports in both families, behind a security group', async (t) => {
  await guide()
  t.regex(await sh('podman --version'), new RegExp(`version ${version}\\.`))
  for (const address of [hostAddress, hostAddress6]) {
    await eventually(t, async () => (await fetch(address, 8080)).stdout, /html/i)
    t.is((await fetch(address, 8081)).code, 124, 'the group denies port 81')
  }
  t.regex(await sh('podman port web'), /81\/tcp -> 0.0.0.0:8081/)
  await start('six', `--network shop -p [${hostAddress6}]:8086:80`)
  t.teardown(() => sh('podman rm -f -t 0 six'))
  await eventually(t, async () => (await fetch(hostAddress6, 8086)).stdout, /html/i)
  t.regex((await fetch(hostAddress, 8086)).stderr, /refused/)
})

test.serial('names follow the containers, and other names do not need the agent', async (t) => {
  await guide()
  await start('db', '--network shop:alias=sql,ip=10.3.0.9,ip=fd00:3::9')
  const addresses = ['10.3.0.9', 'fd00:3::9']
  const id = (await sh('podman ps -q -f name=db')).trim()
  for (const query of ['db', 'SQL', 'db.dns.podman', id, `db ${outsideAddress6}`])
    t.deepEqual(await lookUp('web', query), addresses, query)
  t.regex((await engine.midonet('trace', 'db', 'web:80')).stdout, /db.*web/s)
  await engine.stopAgent('KILL')
  t.deepEqual(await lookUp('web', '-type=a example.test'), ['192.0.2.80'])
  await engine.startAgent()
  await eventually(t, () => lookUp('web', 'db'), addresses)
  await sh('podman network disconnect shop db')
  await eventually(t, () => tablesOf('db'), '')
  t.deepEqual(await lookUp('web', '-type=a db'), [])
  await sh('podman network connect --alias again --ip 10.3.0.10 shop db')
  t.deepEqual(await lookUp('web', '-type=a again'), ['10.3.0.10'])
  await sh('podman rm -f -t 0 db')
  t.deepEqual((await engine.status()).problems, [])
})

test.serial('names stay within a network, which can be internal or without DNS', async (t) => {
  await guide()
  t.like(await create('--internal --subnet 10.7.0.0/24 inner'), { code: 0 })
  t.like(await create('--disable-dns --subnet 10.8.0.0/24 mute'), { code: 0 })
  t.teardown(() => sh('podman network rm -f -t 0 inner mute'))
  await start('vault', '--network inner --dns 127.0.0.11')
  await start('both', '--network inner --network shop')
  await start('quiet', '--network mute')
  t.deepEqual(await lookUp('vault', 'both'), ['10.7.0.3'])
  t.deepEqual(await lookUp('both', 'vault'), ['10.7.0.2'])
  t.deepEqual(await lookUp('both', '-type=a web'), ['10.3.0.2'])
  t.deepEqual(await lookUp('both', '-type=a example.test'), ['192.0.2.80'])
  t.deepEqual(await lookUp('web', '-type=a vault'), [])
  t.is(await tablesOf('quiet'), '')
})

test.serial("a container also resolves the names on one of Podman's bridges", async (t) => {
  await guide()
  await sh('podman network create --subnet 10.11.0.0/24 plain')
  t.teardown(() => sh('podman network rm -f -t 0 plain'))
  await start('neighbor', '--network plain')
  await start('mixed', '--network plain --network shop')
  t.deepEqual(await lookUp('mixed', '-type=a neighbor'), ['10.11.0.2'])
  t.deepEqual(await lookUp('mixed', '-type=a web'), ['10.3.0.2'])
})

test.serial('the options of a network and of a container reach the topology', async (t) => {
  await guide()
  const options = [
    'router=tenant',
    'provider=edge',
    'mtu=1400',
    'ingress-rate=10mbit',
    'security-groups=web',
  ]
  const flags = options.map((option) => `-o org.midonet.${option}`).join(' ')
  t.like(await create(`--subnet 10.9.0.0/24 ${flags} rich`), { code: 0 })
  t.teardown(() => sh('podman network rm -f -t 0 rich'))
  const own = 'org.midonet.egress-rate=2mbit,org.midonet.allowed-addresses=10.9.0.50+10.10.0.0/24'
  await start('limited', `--network rich:${own}`)
  const endpoint = (await engine.objects('endpoint')).find(
    (endpoint) => endpoint.address === '10.9.0.2/24',
  )
  t.like(endpoint, { securityGroups: ['web'], allowedAddresses: ['10.9.0.50/32', '10.10.0.0/24'] })
  const policies = JSON.stringify(await engine.objects('qosPolicy'))
  for (const kbps of [10_000, 2_000]) t.regex(policies, new RegExp(`"kbps":${kbps}\\b`))
  const routers = (await engine.objects('router')).map(({ name }) => name)
  t.true(routers.includes('tenant') && routers.includes('edge'), String(routers))
  t.regex(await sh('podman exec limited /bin/busybox ip link show eth0'), /mtu 1400/)
})

test.serial(
  'a network policy names containers and DNS names, and sets the DNS server',
  async (t) => {
    await guide()
    await engine.outside('ip', 'address', 'add', '192.0.2.80/32', 'dev', 'lo')
    await sh(
      'podman network create -d midonet --subnet 10.8.0.0/24 -o org.midonet.egress=none jail',
    )
    await start('store', "--network 'jail:org.midonet.ingress=agent:80'")
    await start('agent', "--network 'jail:org.midonet.egress=store:80 example.test/icmp'")
    await start('free', "--network 'jail:org.midonet.egress=any'")
    t.teardown(() => sh('podman rm -f -t 0 store agent free'))
    const passes = async (from: string, command: string) =>
      (await run(`podman exec ${from} /bin/busybox ${command}`)).code === 0
    await eventually(t, () => passes('agent', 'nc -w 2 store 80 -e /bin/busybox true'), true)
    t.false(await passes('agent', 'nc -w 2 store 81 -e /bin/busybox true'))
    t.false(await passes('free', 'nc -w 2 store 80 -e /bin/busybox true'))
    t.false(await passes('agent', `ping -c 1 -W 1 ${outsideAddress}`))
    t.true(await passes('agent', 'ping -c 1 -W 5 example.test'))
    t.deepEqual(await lookUp('store', '-type=a example.test'), [])
    t.deepEqual(await lookUp('free', '-type=a example.test'), ['192.0.2.80'])
  },
)

test.serial(
  'the ports and the default route follow a container from network to network',
  async (t) => {
    await guide()
    await sh(
      'podman network create -d midonet --internal --disable-dns --subnet 10.5.0.0/24 closed',
    )
    for (const at of [1, 2])
      await sh(`podman network create -d midonet --subnet 10.1${at}.1.0/24 back${at}`)
    t.teardown(() => sh('podman network rm -f -t 0 closed back1 back2'))
    const started = await run(
      `podman run -d --name front --network closed --network shop --network back1 -p 8088:80 ${server()}`,
    )
    t.like(started, { code: 0 }, started.stderr)
    t.notRegex(started.stderr, /netavark before/)
    for (const change of [
      '',
      'connect back2',
      'disconnect shop',
      'connect shop',
      'disconnect back1',
      'disconnect back2',
    ]) {
      if (change !== '') await sh(`podman network ${change} front`)
      t.regex((await fetch(hostAddress, 8088)).stdout, /html/i, change)
      await sh(`podman exec front /bin/busybox ping -c 1 -W 5 ${outsideAddress}`)
    }
    t.deepEqual((await engine.status()).problems, [])
  },
)

// Podman 5 passes only the last address of a subnet.
if (version !== '5')
  test.serial('a second address on one network is rejected', async (t) => {
    await guide()
    const { code, stderr } = await run(
      `podman run --rm --network shop:ip=10.3.0.50,ip=10.3.0.51 ${busybox()} true`,
    )
    t.not(code, 0)
    t.regex(stderr, /only one address in 10.3.0.0.24/)
  })

/** Sends one ping as the first packet of a container. Returns `open`, `closed`, or the error of the start. */
async function firstPing(flags: string, address = outsideAddress, root = busybox()) {
  const ping = `/bin/busybox ping -c 1 -W 2 ${address} >/dev/null && echo open || echo closed`
  const { stdout, stderr } = await run(`podman run --rm ${flags} ${root} sh -c '${ping}'`)
  return stdout.trim() || stderr
}

/** Loads an image without layers, because Podman cannot unpack one with the libraries of another release. */
async function imageWith(name: string, Labels: object): Promise<string> {
  const config = { os: 'linux', config: { Labels }, rootfs: { type: 'layers', diff_ids: [] } }
  const manifest = [{ Config: 'config.json', RepoTags: [`localhost/${name}:1`], Layers: [] }]
  await sh(`cd $(mktemp -d -p /run)
echo '${JSON.stringify(config)}' >config.json
echo '${JSON.stringify(manifest)}' >manifest.json
tar -c *.json -f image.tar; podman load -i image.tar`)
  return busybox().replace('--rootfs /run/image', `-v /run/image/bin:/bin localhost/${name}:1`)
}

const noEgress = '--label org.midonet.egress=none'

test.serial('labels apply from the first packet, and a nearly right one is refused', async (t) => {
  await guide()
  t.is(await firstPing('--network shop --label a=b'), 'open')
  t.is(await firstPing(`--network shop ${noEgress}`), 'closed')
  t.is(await firstPing(`--network shop:org.midonet.egress=any ${noEgress}`), 'open')
  t.is(await firstPing(`--network shop ${noEgress} --label org.midonet.observe=true`), 'open')
  t.regex(
    await firstPing('--network shop --label midonet.egress=none'),
    /did you mean org.midonet.egress/,
  )
  t.regex(
    await firstPing('--network shop --label org.midonet.egress=http://a.example'),
    /write a.example:80/,
  )
  await start(
    'grouped',
    '--network shop -p 8090-8091:80-81 --label org.midonet.security-groups=web',
  )
  t.teardown(() => sh('podman rm -f -t 0 grouped'))
  for (const step of ['true', 'podman restart -t 0 grouped']) {
    await sh(step)
    await eventually(t, async () => (await fetch(hostAddress, 8090)).stdout, /html/i)
    t.is((await fetch(hostAddress, 8091)).code, 124, step)
  }
})

test.serial("labels apply to a container from Podman's API, which Compose uses", async (t) => {
  await guide()
  const serving = run(
    'echo $$ >/run/api.pid; exec podman system service -t 120 unix:///run/api.sock',
  )
  t.teardown(() => sh('kill $(cat /run/api.pid)').then(() => serving))
  await eventually(t, async () => (await run('test -S /run/api.sock')).code, 0)
  await sh(`podman-remote run -d --name served --network shop ${noEgress} ${server()}`)
  const ping = await run(`podman exec served /bin/busybox ping -c 1 -W 2 ${outsideAddress}`)
  await sh('podman rm -f -t 0 served')
  t.regex(ping.stdout, /100% packet loss/)
})

test.serial('containers that start at the same time all get their labels', async (t) => {
  await guide()
  const starts = Array.from({ length: 6 }, () => firstPing(`--network shop ${noEgress}`))
  t.deepEqual(await Promise.all(starts), Array(6).fill('closed'))
})

test.serial("a list refuses another driver's network, and covers MidoNet's others", async (t) => {
  await guide()
  await sh(`podman network create --subnet 10.12.0.0/24 lan
podman network create -d midonet --subnet 10.13.0.0/24 spare`)
  t.teardown(() => sh('podman network rm -f -t 0 lan spare'))
  const listed = '--network shop:org.midonet.egress=none'
  for (const flags of [`--network lan --network shop ${noEgress}`, `${listed} --network lan`])
    t.regex(await firstPing(flags), /cannot apply on lan.*--label org.midonet.unfiltered=lan/)
  t.regex(await firstPing(`${listed} --network podman`), /cannot apply on podman/)
  t.is(
    await firstPing(`${listed} --network lan --label org.midonet.unfiltered=lan`, '10.12.0.1'),
    'open',
  )
  await start('peer', '--network spare:ip=10.13.0.9')
  t.is(await firstPing('--network shop --network spare', '10.13.0.9'), 'open')
  t.is(await firstPing(`${listed} --network spare`, '10.13.0.9'), 'closed')
  t.is(await firstPing(`${listed} --network spare:org.midonet.egress=any`, '10.13.0.9'), 'open')
  await start('later', `--network shop ${noEgress}`)
  await sh('podman network connect spare later')
  t.like(await run('podman exec later /bin/busybox ping -c 1 -W 2 10.13.0.9'), { code: 1 })
})

test.serial("an image's labels only restrict", async (t) => {
  await guide()
  await sh('podman network create -d midonet --subnet 10.14.0.0/24 -o org.midonet.egress=none cell')
  t.teardown(() => sh('podman network rm -f -t 0 cell'))
  const ping = (flags: string, image: string) => firstPing(flags, outsideAddress, image)
  t.is(
    await ping('--network shop', await imageWith('shy', { 'org.midonet.egress': 'none' })),
    'closed',
  )
  const wide = await imageWith('wide', { 'org.midonet.egress': 'any' })
  t.regex(await ping('--network cell', wide), /comes from the image/)
  const sly = await imageWith('sly', {
    'org.midonet.observe': 'true',
    'org.midonet.unfiltered': 'podman',
  })
  t.is(await ping('--network cell', sly), 'closed')
  t.regex(await ping('--network cell --network podman', sly), /cannot apply on podman/)
  t.is(await ping('--network cell --label org.midonet.egress=any', sly), 'open')
  const grouped = await imageWith('grouped', { 'org.midonet.security-groups': 'web' })
  t.regex(await ping('--network shop', grouped), /org.midonet.security-groups.*image/)
})

test.serial('a network that requires a policy refuses a container without a list', async (t) => {
  await guide()
  const options = '-o org.midonet.require-policy=true -o org.midonet.ingress=none'
  t.like(await create(`--subnet 10.11.0.0/24 ${options} strict`), { code: 0 })
  t.teardown(() => sh('podman network rm -f -t 0 strict'))
  const runOn = (flags: string) => run(`podman run --rm --network ${flags} ${busybox()} true`)
  t.regex((await runOn('strict')).stderr, /no list of its own/)
  t.like(await runOn(`strict ${noEgress}`), { code: 0 })
  t.like(await runOn('strict:org.midonet.egress=none'), { code: 0 })
})

test.serial('invalid options are rejected when the network is created', async (t) => {
  await guide()
  for (const [option, message] of [
    ['routr=a', /option routr is unknown/],
    ['org.midonet.security-groups=wbe', /security group wbe does not exist; create it/],
    ['org.midonet.security-groups=a/b', /org.midonet.security-groups: must be/],
    ['org.midonet.egress-rate=fast', /org.midonet.egress-rate: .*is not a rate/],
    ['org.midonet.allowed-addresses=all', /org.midonet.allowed-addresses: .*is not an address/],
    ['org.midonet.egress=http://a.example', /org.midonet.egress: .*write a.example:80/],
    ['org.midonet.mtu=big', /org.midonet.mtu: /],
  ] as const)
    t.regex((await create(`--subnet 10.4.0.0/24 -o ${option} bad`)).stderr, message)
  const alias = await run(`podman run --rm --network shop:alias=a/b ${busybox()} true`)
  t.regex(alias.stderr, /container name or alias: must be/)
})

test.serial('removing the containers leaves nothing behind', async (t) => {
  await guide()
  await sh('podman rm -f -t 0 --all')
  await eventually(t, () => engine.leftovers(), before)
  t.deepEqual(await engine.objects('dockerName'), [])
})
