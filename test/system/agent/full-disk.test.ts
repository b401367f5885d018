/** An agent whose state directory is on a full or read-only disk, through restarts, kills and a reboot. */

import test, { type ExecutionContext } from 'ava'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { Disk } from '../../lab/disk.ts'
import { hostNamespaceOf, lookUp, MockUpstream, setResolvers } from '../../lab/dns-upstream.ts'
import { Engine, image, outsideAddress } from '../../lab/engine.ts'
import { timers } from '../../lab/timers.ts'
import { Sockets } from '../../lab/traffic/sockets.ts'
import { eventually } from '../../wait.ts'

const server = '127.0.0.53'
const listed = ['--dns', dnsProxyAddress, '--label', 'org.midonet.egress=*.example.com:80']

interface Host {
  readonly engine: Engine
  readonly disk: Disk
  /** Checks that the container `app` resolves a new name and reaches its address, but not an unlisted one. */
  readonly checkService: () => Promise<void>
}

/** Starts a host with the container `app`. */
async function startHost(t: ExecutionContext): Promise<Host> {
  const disk = new Disk()
  t.teardown(() => disk.close())
  const settings = {
    MIDONET_STATE_DIR: disk.dir,
    ...timers({ reconcile: 1_000, confirm: 500, grace: 500 }),
  }
  const engine = await Engine.start([], settings, (engine) => setResolvers(engine, server))
  t.teardown(async () => {
    if (!t.passed) t.log(engine.log('node'))
    await engine.close()
  })
  const upstream = new MockUpstream()
  await upstream.listen(server, 53, hostNamespaceOf(engine))
  await engine.outside('ip', 'address', 'add', '44.1.0.0/16', 'dev', 'lo')
  await engine.mustDocker('network', 'create', '-d', 'midonet', 'net')
  await engine.sleeper('app', 'net', '--restart', 'always', '--stop-timeout', '0', ...listed)
  const namespace = await engine.namespaceOf('app')
  const [outside, inside] = [
    new Sockets(await engine.namespaceOf('outside')),
    new Sockets(namespace),
  ]
  t.teardown(() => {
    for (const closable of [upstream, outside, inside]) closable.close()
  })
  await outside.serve(80)
  const checkService = async () => {
    const number = upstream.records.size
    const [name, address] = [`n${number}.example.com`, `44.1.${number}.1`]
    upstream.records.set(name, [address])
    t.deepEqual((await lookUp(namespace, '127.0.0.11', name)).addresses, [address])
    t.true(await (await inside.connect(address, 80)).echoes())
    await t.throwsAsync(inside.connect(outsideAddress, 80))
  }
  return { engine, disk, checkService }
}

async function codesOf(engine: Engine): Promise<readonly string[]> {
  return (await engine.status()).problemDetails.map(({ code }) => code)
}

/** Starts a published container on a network of its own. */
async function startWeb(engine: Engine): Promise<void> {
  const drivers = ['-d', 'midonet', '--ipam-driver', 'midonet']
  await engine.mustDocker('network', 'create', ...drivers, '--subnet', '10.7.0.0/24', 'front')
  await engine.sleeper('web', 'front', '--stop-timeout', '0', '-p', '8080:80', ...listed)
}

async function removeWeb(engine: Engine): Promise<void> {
  for (const command of ['stop web', 'rm web', 'network rm front'])
    await engine.mustDocker(...command.split(' '))
}

const faults = [
  { fault: 'full', cause: /no space left/i, apply: (disk: Disk) => disk.fill(0) },
  { fault: 'read-only', cause: /read-only file system/i, apply: (disk: Disk) => disk.readOnly() },
] as const

for (const { fault, cause, apply } of faults)
  test.serial(`an agent starts on a ${fault} disk, and only removes containers`, async (t) => {
    const { engine, disk, checkService } = await startHost(t)
    const before = await engine.leftovers()
    await startWeb(engine)
    await engine.stopAgent()
    apply(disk)
    await engine.startAgent()
    await checkService()
    for (const { code, stderr } of [
      await engine.docker('run', '--rm', '--network', 'net', image, 'true'),
      await engine.docker('network', 'create', '-d', 'midonet', 'more'),
      await engine.midonet('cli', '-e', 'bridge create name spare'),
    ]) {
      t.not(code, 0)
      t.regex(stderr, cause)
    }

    await removeWeb(engine)
    await eventually(t, () => engine.leftovers(), before)
    t.notRegex(await engine.sh('nft list ruleset; ss -Hltn'), /\b8080\b/)
    await eventually(t, () => codesOf(engine), ['store-write-failed'])

    // The next agent reads the removed objects from the disk again.
    await engine.stopAgent('KILL')
    await engine.startAgent()
    await checkService()
    await eventually(t, () => engine.leftovers(), before)

    disk.free()
    await eventually(t, () => codesOf(engine), [])
    await engine.stopAgent('KILL')
    await engine.startAgent()
    t.deepEqual(await engine.leftovers(), before)
    await startWeb(engine)
    await checkService()
  })

test.serial(
  'a host that reboots with a full disk starts its containers once there is room',
  async (t) => {
    const { engine, disk } = await startHost(t)
    const before = await engine.leftovers()
    await startWeb(engine)
    await engine.stopAgent()
    disk.fill(0)
    await engine.startAgent()
    await removeWeb(engine)
    await engine.reboot()
    disk.fill(0)
    await engine.startAgent()
    await engine.startDocker()
    const running = () => engine.mustDocker('ps', '--format', '{{.Names}}')
    t.is(await running(), '')
    t.true((await codesOf(engine)).includes('store-write-failed'))

    disk.free()
    await eventually(t, running, 'app')
    await eventually(t, () => engine.leftovers(), before)
    t.true(await engine.isBlocked('app', outsideAddress))
    await eventually(t, () => codesOf(engine), [])
  },
)
