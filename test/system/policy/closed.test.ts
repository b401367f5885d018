/** Containers with a list on the networks of other drivers, judged by the packets that arrive. */
import { MockUpstream, setResolvers } from '../../lab/dns-upstream.ts'
import {
  addRemoteAddresses,
  countArrivals,
  httpScript,
  proxyDns,
  remote,
} from '../../lab/docker/policy.ts'
import {
  engine,
  fetchFrom,
  network,
  outsideAddress6,
  shell,
  startScript,
  tryFrom,
  webServer,
  withSetup,
} from '../../lab/docker/shared-engine.ts'
import { hostAddress, image, outsideAddress } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

const scenario = withSetup(async () => {
  await addRemoteAddresses()
  await network('red')
  await engine.mustDocker('network', 'create', 'front')
  const subnets = [
    '--subnet=192.0.2.0/24',
    '--ip-range=192.0.2.128/25',
    `--gateway=${outsideAddress}`,
  ]
  const subnets6 = [
    '--ipv6',
    '--subnet=2001:db8::/64',
    '--ip-range=2001:db8::100/120',
    `--gateway=${outsideAddress6}`,
  ]
  await engine.mustDocker(
    'network',
    'create',
    '-d',
    'macvlan',
    '-o',
    'parent=eth0',
    ...subnets,
    ...subnets6,
    'lan',
  )
  await webServer('neighbor', 'front')
})

const label = (key: string, value: string) => ['--label', `org.midonet.${key}=${value}`]
const closed = [...label('ingress', 'none'), ...label('egress', 'none')]
const problems = async () => (await engine.status()).problemDetails ?? []
const codes = async () => (await problems()).map(({ code }) => code)
const output = async (...words: string[]) => Object.values(await engine.midonet(...words)).join()
const fails = /timeout|unreachable/

/** Broadcasts a frame from each interface of a container, through a packet socket that skips its qdisc and tc. */
async function sendFrames(container: string): Promise<void> {
  const script = `import socket
for _, name in socket.if_nameindex():
    raw = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    raw.setsockopt(263, 20, 1)  # PACKET_QDISC_BYPASS
    try: raw.sendto(b'\\xff' * 6 + b'\\x02' * 6 + b'\\x88\\xb5' + bytes(50), (name, 0))
    except OSError: pass`
  await engine.sh('nsenter -t "$0" -n python3 -c "$1"', await engine.pidOf(container), script)
}

scenario(
  'a container with a list and a bridge does not start, and each remedy works',
  async (t) => {
    await startScript(t, 'outside', httpScript('outside', 80))
    const arrivals = await countArrivals('leaks', `ip daddr ${remote.public}`)
    const start = async (
      name: string,
      [first = '', second = '']: string[],
      ...options: string[]
    ) => {
      const script = `wget -q http://${remote.public}/; exec sleep 1000`
      const create = [
        'create',
        '--stop-timeout=0',
        '--name',
        name,
        '--network',
        first,
        ...proxyDns,
        ...closed,
      ]
      await engine.mustDocker(...create, ...options, image, 'sh', '-c', script)
      await engine.mustDocker('network', 'connect', second, name)
      return (await engine.docker('start', name)).stderr
    }
    t.regex(
      await start('first', ['red', 'front']),
      /cannot apply on front.*org.midonet.unfiltered: front/,
    )
    t.regex(await start('second', ['front', 'red']), /cannot apply on front/)
    await engine.mustDocker('network', 'disconnect', 'front', 'first')
    await engine.mustDocker('start', 'first')
    t.is(await arrivals(), 0)
    t.is(await start('open', ['red', 'front'], ...label('unfiltered', 'front')), '')
    t.is(await fetchFrom('open', await engine.address('neighbor', 'front')), 'neighbor')
    t.regex(await output('policy', 'show', 'open'), /open on front: open on purpose/)
    t.regex(await output('inspect', 'open'), /leaves it open on front/)
    t.deepEqual(await codes(), [])
  },
)

for (const on of ['front', 'lan'])
  scenario(
    `a later interface on ${on} is closed to packet sockets too, and opens with the end of the list`,
    async (t) => {
      await startScript(t, 'outside', httpScript('outside', 80))
      const [place, device] = on === 'lan' ? ['outside', 'eth0'] : ['neighbor', 'eth0']
      const listener = `require('child_process').spawn('python3', ['-uc', \`import socket, select, sys
raw = socket.socket(socket.AF_PACKET, socket.SOCK_RAW); raw.bind(('${device}', 0x88b5)); print('ready')
while sys.stdin not in select.select([raw, sys.stdin], [], [])[0]: raw.recv(99); print('frame')\`], { stdio: ['pipe', 1, 2] })`
      const frames = await startScript(t, place, listener)
      const lists = ['ingress', 'egress'].map((key) => `driver-opt=org.midonet.${key}=none`)
      await webServer('app', `name=red,${lists}`, ...proxyDns)
      await engine.mustDocker('network', 'connect', on, 'app')
      await eventually(t, codes, ['interface-closed'])
      t.regex(
        (await problems())[0]?.message ?? '',
        new RegExp(`no egress at all.*network disconnect ${on} app$`),
      )
      t.regex(await output('flows', 'app'), /its interface on network \w+ is closed/)
      await sendFrames('app')
      const address = await engine.address('app', on)
      t.regex(await tryFrom('app', outsideAddress), fails)
      t.regex(await tryFrom(place, address), fails)
      t.deepEqual(frames(), ['ready'])

      await engine.stopAgent()
      await engine.startAgent()
      await eventually(t, codes, ['interface-closed'])
      t.regex(await tryFrom('app', outsideAddress), fails)

      await engine.mustDocker('network', 'disconnect', 'red', 'app')
      await eventually(t, codes, [])
      await eventually(t, () => tryFrom('app', remote.public), 'outside')
      if (on === 'lan') t.is(await fetchFrom('app', remote.public6), 'outside')
      await sendFrames('app')
      await eventually(t, frames, ['ready', 'frame'])
    },
  )

scenario(
  'a container with only other networks is closed, with its lookups, at each start',
  async (t) => {
    await startScript(t, 'outside', httpScript('outside', 80))
    const upstream = new MockUpstream({ 'plain.example': [remote.public] })
    t.teardown(() => upstream.close())
    await upstream.listen('127.0.0.53', 53, `/proc/${engine.pid}/ns/net`)
    await setResolvers(engine, '127.0.0.53')
    await webServer('plain', 'front', '-p', '8081:80')
    await webServer('app', 'front', '-p', '8080:80', ...closed)
    await webServer('wired', 'lan', '--label', 'midonet.ingress=none')
    const restart = () => engine.mustDocker('restart', '-t', '0', 'app', 'wired')
    const withoutAgent = () =>
      engine
        .stopAgent()
        .then(restart)
        .then(() => engine.startAgent())
    for (const step of [() => {}, restart, withoutAgent]) {
      await step()
      await eventually(t, codes, ['label-invalid', 'interface-closed', 'interface-closed'])
      for (const name of ['app', 'wired']) t.regex(await tryFrom(name, remote.public), fails)
      t.not(await tryFrom('outside', hostAddress, 8080), 'app')
      t.regex(await tryFrom('outside', await engine.address('wired', 'lan')), fails)
      for (const name of ['plain', 'app', 'wired'])
        await engine.exec(name, 'nslookup', `${name}.example`)
      t.deepEqual([...new Set(upstream.names)], ['plain.example'])
    }
    t.is(await fetchFrom('outside', hostAddress, 8081), 'plain')
    await shell('docker rm -f app wired')
    await eventually(t, codes, [])
  },
)
