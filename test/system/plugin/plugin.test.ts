/** The managed plugin on a real Docker Engine: installation, networks, and restarts of the plugin and of Docker. */
import test, { type ExecutionContext } from 'ava'
import { command } from '../../bench/connection-pairs.ts'
import { isLong } from '../../effort.ts'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import { captureDuring } from '../../lab/docker/capture.ts'
import {
  enablePlugin,
  otherVersion,
  pluginName,
  publishPlugin,
  readyStatus,
  reboot,
  startPlugin,
  upgradePlugin,
  useBareEngine,
} from '../../lab/docker/plugin-machine.ts'
import {
  assertNoLoss,
  openConnection,
  startPings,
  trackedTo,
} from '../../lab/docker/plugin-traffic.ts'
import { type Engine, hostAddress, image, outsideAddress } from '../../lab/engine.ts'
import { newerNft } from '../../lab/install/release.ts'
import { eventually } from '../../wait.ts'

const local = 'MIDONET_SCOPE=local'
/** One network for each of the plugin's two driver names. */
const networks = [
  { network: 'plain', driver: 'midonet', subnet: '10.1.0.0/24' },
  { network: 'tag', driver: pluginName, subnet: '10.2.0.0/24' },
] as const
const containers = ['plain1', 'plain2', 'tag1', 'tag2']

async function createContainers(engine: Engine): Promise<void> {
  for (const { network, driver, subnet } of networks) {
    const options = ['--driver', driver, '--subnet', subnet, '-o', `org.midonet.router=${network}`]
    await engine.mustDocker('network', 'create', ...options, network)
    // After Docker was killed, it stops such containers and starts them again.
    for (const number of [1, 2])
      await engine.sleeper(`${network}${number}`, network, '--restart=always', '--stop-timeout=0')
  }
}

/** A machine with the plugin, both networks and their containers. */
async function usePlugin(t: ExecutionContext): Promise<Engine> {
  const engine = await useBareEngine(t)
  await startPlugin(engine, builtPlugin(), local)
  await createContainers(engine)
  return engine
}

/** The networks whose first container reaches the second. */
async function connected(engine: Engine): Promise<readonly string[]> {
  const found: string[] = []
  for (const { network } of networks)
    if (await engine.reaches(`${network}1`, await engine.address(`${network}2`, network)))
      found.push(network)
  return found
}

/** Asserts that Docker did not wait for the plugin at its start, and that the containers work again. */
async function assertRecovered(t: ExecutionContext, engine: Engine): Promise<void> {
  t.is(engine.waitsForPlugins, 0)
  t.is(await engine.mustDocker('plugin', 'inspect', '-f', '{{.Enabled}}', pluginName), 'true')
  const running = async () =>
    (await engine.mustDocker('ps', '-f', 'status=running', '--format', '{{.Names}}'))
      .split('\n')
      .sort()
  await eventually(t, running, containers)
  await eventually(t, () => connected(engine), ['plain', 'tag'])
  await eventually(t, () => engine.reaches('plain1', outsideAddress), true)
}

test.serial(
  'the plugin is installed from a registry, connects containers, and is removed',
  async (t) => {
    const engine = await useBareEngine(t)
    // As under systemd, the plugin then sees the namespaces of containers that start later.
    await engine.run('mount', '--make-shared', '/run')
    const plugin = (...words: string[]) => engine.mustDocker('plugin', ...words)
    const reference = await publishPlugin(engine, builtPlugin())
    const refused = await engine.docker('plugin', 'install', reference)
    const asked = refused.stdout + refused.stderr
    for (const what of ['network: [host]', 'mount: [/run]', 'mount: [/proc/sys/net]'])
      t.true(asked.includes(what), asked)
    t.regex(asked, /capabilities: \[CAP_NET_ADMIN CAP_NET_RAW CAP_SYS_ADMIN( CAP_SYS_RESOURCE)?\]/)
    await plugin('install', '--grant-all-permissions', '--alias', pluginName, reference, local)
    t.like((await readyStatus(engine)).datapath, {
      kind: 'ebpf',
      why: 'the default; MIDONET_DATAPATH=ovs selects Open vSwitch',
    })

    await createContainers(engine)
    t.deepEqual(await connected(engine), ['plain', 'tag'])
    t.true(await engine.reaches('plain1', outsideAddress))
    // A named set of a newer nft crashes the nft of Debian 12, but must not crash the plugin's.
    const newer = async (script: string) =>
      t.like(await engine.run(...newerNft(), script), { code: 0 })
    await newer('table inet newer { set blocked { type ipv4_addr; }; }')
    await engine.mustDocker(
      ...['run', '-d', '--name', 'web', '--network', 'plain', '--publish', '8080:80', image],
      ...['sh', '-c', 'echo web >/www/index.html; httpd -f -p 80 -h /www'],
    )
    const fetch = () => engine.fetch(hostAddress, 8080, 'ip', 'netns', 'exec', 'outside')
    await eventually(t, async () => (await fetch()).stdout, 'web\n')
    // The host's older programs can read what the plugin has written.
    await newer('delete table inet newer')
    t.regex((await engine.run('nft', 'list', 'ruleset')).stdout, /tcp dport 8080 counter/)
    t.like(await engine.run('iptables', '-S'), { code: 0, stderr: '' })

    const { origin } = new URL((await engine.midonet('console', '--no-open')).stdout)
    t.regex((await engine.run('busybox', 'wget', '-qO-', origin)).stdout, /<title>MidoNet/)
    const status = await engine.run('/var/lib/midonet/midonet', 'status', '--verbose')
    t.regex(status.stdout, /Node\.js 24\..*plain1/s, status.stderr)
    const capture = { command: '/var/lib/midonet/midonet', words: 'web -c 20', filter: 'tcp' }
    const { packets } = await captureDuring(engine, capture, async () => {
      for (let round = 0; round < 3; round++) await fetch()
    })
    t.regex(packets, /GET \/ HTTP.*200 OK/s)
    const doctor = await engine.run('/var/lib/midonet/midonet', 'doctor')
    t.regex(
      doctor.stdout,
      /^ok +firewall.*^not tried +stream.*no problems found\n$/ms,
      doctor.stderr,
    )
    t.is(doctor.code, 0)
    // The plugin sees the host's firewall and the inside of containers.
    await engine.run(
      'nft',
      'table inet admin { chain fw { type filter hook forward priority 0; policy drop; }; }',
    )
    await engine.run(
      'nsenter',
      '-n',
      '-t',
      await engine.pidOf('web'),
      'ip',
      'route',
      'del',
      'default',
    )
    const problems = async () => (await engine.midonet('doctor')).stdout
    await eventually(t, problems, /table inet admin drops.*web: its default route was removed/s)
    const cleaned = await engine.midonet('agent', '--clean')
    t.regex(cleaned.stderr, /the agent is listening on .* docker plugin disable/)

    await engine.mustDocker('rm', '-f', 'web', ...containers)
    t.regex((await engine.midonet('events', 'web')).stdout, /container disconnect web/)
    await engine.mustDocker('network', 'rm', 'plain', 'tag')
    const left = async () =>
      Object.entries(await engine.leftovers()).filter(([, count]) => count > 0)
    await eventually(t, left, [])
    await plugin('disable', pluginName)
    await plugin('rm', pluginName)
    t.is(await plugin('ls', '-q'), '')
  },
)

test.serial('traffic continues while the plugin is disabled', async (t) => {
  const engine = await usePlugin(t)
  t.regex((await engine.docker('plugin', 'disable', pluginName)).stderr, /in use/)
  const address = await engine.address('plain2', 'plain')
  t.deepEqual(await connected(engine), ['plain', 'tag'])
  const pings = await startPings(engine, 'plain1', address)
  await engine.mustDocker('plugin', 'disable', '--force', pluginName)
  await pings.waitForReplies(50)
  t.deepEqual(await connected(engine), ['plain', 'tag'])
  await engine.mustDocker('plugin', 'set', pluginName, 'DEBUG=midonet:main,midonet:driver')
  await enablePlugin(engine)
  await engine.sleeper('plain3', 'plain')
  t.true(await engine.reaches('plain3', address))
  await assertNoLoss(t, pings)
  t.is(await engine.address('plain2', 'plain'), address)
})

test.serial('containers return after Docker is killed and started again', async (t) => {
  const engine = await usePlugin(t)
  await engine.stopDocker('KILL')
  await engine.startDocker()
  await assertRecovered(t, engine)
})

if (isLong) {
  test.serial('Docker and the plugin do not wait for each other after a reboot', async (t) => {
    const engine = await usePlugin(t)
    for (let round = 0; round < 2; round++) {
      await reboot(engine)
      await assertRecovered(t, engine)
    }
  })

  test.serial('an upgrade keeps a connection from a security group to a VIP', async (t) => {
    const engine = await usePlugin(t)
    const reference = await publishPlugin(engine, otherVersion(t, builtPlugin(), '0.99.0'))
    const [address, member] = ['203.0.113.7', await engine.address('plain2', 'plain')]
    await command(engine, [
      ...['chain create name closed', 'load-balancer create name front router plain'],
      'load-balancer front create pool name all',
      `load-balancer front pool all create member address ${member} protocol-port 7100`,
      `load-balancer front pool all create vip address ${address} protocol-port 7100`,
    ])
    await engine.sleeper('client', 'name=plain,driver-opt=org.midonet.security-groups=closed')
    const route = { client: 'client', address, server: 'plain2', serverPort: 7100 }
    const connection = await openConnection(engine, route)
    const tracked = await trackedTo(engine, 7100)
    const owners = tracked.map((line) => /established,,kept=(\w+,\w+)=/.exec(line)?.[1])
    t.deepEqual(owners.sort(), ['datapath,port', 'datapath,router', 'datapath,router'])

    const pings = await startPings(engine, 'plain1', member)
    await upgradePlugin(engine, reference)
    t.is((await enablePlugin(engine)).version, '0.99.0')
    t.deepEqual(await connected(engine), ['plain', 'tag'])
    await assertNoLoss(t, pings)
    t.deepEqual(await trackedTo(engine, 7100), tracked)
    await t.notThrowsAsync(connection.roundTrip)
  })
}
