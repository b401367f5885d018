/** The managed plugin on both datapaths. It runs in a guest, whose kernel has the Open vSwitch module. */
import { execFileSync, spawnSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import test, { type ExecutionContext } from 'ava'
import { latestPlugin } from '../../compat/releases.ts'
import { downloaded } from '../../downloads/catalog.ts'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import {
  enablePlugin,
  pluginName,
  publishPlugin,
  rootfsOf,
  settingOf,
  upgradePlugin,
  useBareEngine,
  withoutRootfs,
} from '../../lab/docker/plugin-machine.ts'
import {
  assertNoLoss,
  inside,
  openConnection,
  startPings,
} from '../../lab/docker/plugin-traffic.ts'
import { type Engine, EngineError, outsideAddress } from '../../lab/engine.ts'
import { eventually, waitFor } from '../../wait.ts'

const isModuleLoaded = () => existsSync('/sys/module/openvswitch')

async function useMachine(t: ExecutionContext): Promise<Engine> {
  t.timeout(25 * 60_000)
  // The datapath of an earlier test holds the module until the kernel has freed its namespace.
  const unload = () => {
    spawnSync('busybox', ['rmmod', 'openvswitch'])
    return isModuleLoaded()
  }
  await waitFor('the module to unload', unload, false)
  // Docker gives containerd only seconds to start, too short for reading it from the host's files.
  execFileSync('containerd', ['--version'])
  return useBareEngine(t)
}

function create(engine: Engine, folder: string): Promise<string> {
  return withoutRootfs(folder, (empty) => engine.mustDocker('plugin', 'create', pluginName, empty))
}

/**
 * Enables the plugin with the files of a folder, and returns the kind of its datapath. A copy would take
 * minutes in a guest, so the files are mounted; Docker unmounts them when it disables the plugin.
 */
async function enable(engine: Engine, folder: string): Promise<string> {
  // Docker waits only 12 s for the plugin's socket, too short for the emulator's first start of Node.
  const script = `mount --bind $0 $1
$1/usr/bin/node --check $1/opt/midonet/build/main.js`
  const paths = [`${folder}/rootfs`, await rootfsOf(engine)]
  const { code, stderr } = await engine.run('sh', '-ec', script, ...paths)
  if (code !== 0) throw new EngineError(`cannot prepare the plugin of ${folder}: ${stderr}`)
  return (await enablePlugin(engine)).datapath.kind
}

/** Starts `one`, in a security group that accepts nothing, and `two`. Returns the address of `two`. */
async function createContainers(engine: Engine): Promise<string> {
  await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet', '10.1.0.0/24', 'red')
  await engine.put(['chain', { id: 'closed', name: 'closed' }])
  await engine.sleeper('one', 'name=red,driver-opt=org.midonet.security-groups=closed')
  await engine.sleeper('two', 'red')
  return engine.address('two', 'red')
}

/**
 * On Open vSwitch the agent answers ARP requests, and in a guest it is away for minutes instead of
 * seconds. Neighbour entries must therefore last longer.
 */
async function prolongNeighbours(engine: Engine): Promise<void> {
  const script = `for folder in /proc/sys/net/ipv4/neigh/*; do
  echo 1800 >$folder/delay_first_probe_time
done`
  for (const prefix of [[], await inside(engine, 'one'), await inside(engine, 'two')])
    await engine.run('env', ...prefix, 'sh', '-c', script)
}

test.serial('a new installation runs on eBPF, and one setting changes the datapath', async (t) => {
  const engine = await useMachine(t)
  await create(engine, builtPlugin())
  t.is(await enable(engine, builtPlugin()), 'ebpf')
  const targets = [await createContainers(engine), outsideAddress]
  const assertForwards = async () => {
    for (const to of targets) await eventually(t, () => engine.reaches('one', to), true)
  }
  await assertForwards()
  t.false(isModuleLoaded())

  for (const kind of ['ovs', 'ebpf']) {
    await engine.mustDocker('plugin', 'disable', '--force', pluginName)
    await engine.mustDocker('plugin', 'set', pluginName, `MIDONET_DATAPATH=${kind}`)
    t.is(await enable(engine, builtPlugin()), kind)
    await assertForwards()
    const { stdout: ports } = await engine.run('ip', '-o', 'link')
    t.is(/ mn\w+@.* master midonet /.test(ports), kind === 'ovs', ports)
  }
})

test.serial(
  'a host on Open vSwitch stays there when the latest release is replaced under traffic',
  async (t) => {
    const engine = await useMachine(t)
    await create(engine, downloaded(latestPlugin))
    await engine.mustDocker('plugin', 'set', pluginName, 'MIDONET_DATAPATH=auto')
    t.is(await enable(engine, downloaded(latestPlugin)), 'ovs')
    const reference = await withoutRootfs(builtPlugin(), (empty) => publishPlugin(engine, empty))
    const address = await createContainers(engine)
    await prolongNeighbours(engine)
    const route = { client: 'one', address, server: 'two', serverPort: 7100 }
    const connection = await openConnection(engine, route)
    const targets = [address, outsideAddress]
    const streams = await Promise.all(targets.map((to) => startPings(engine, 'one', to)))

    await upgradePlugin(engine, reference)
    t.is(await enable(engine, builtPlugin()), 'ovs')
    t.is(await settingOf(engine, 'MIDONET_DATAPATH'), 'auto')
    await t.notThrowsAsync(connection.roundTrip)

    // Removing and creating the plugin resets its settings.
    await engine.mustDocker('plugin', 'disable', '--force', pluginName)
    await engine.mustDocker('plugin', 'rm', pluginName)
    await create(engine, builtPlugin())
    t.is(await enable(engine, builtPlugin()), 'ovs')
    t.is(await settingOf(engine, 'MIDONET_DATAPATH'), 'keep')
    await t.notThrowsAsync(connection.roundTrip)

    await engine.sleeper('three', 'red')
    for (const to of targets) await eventually(t, () => engine.reaches('three', to), true)
    await assertNoLoss(t, ...streams)
  },
)
