/** A machine whose agent is the managed plugin: installation, upgrade and reboot. */
import { cpSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { ExecutionContext } from 'ava'
import type { Status } from '../../../diagnostics/status/status.ts'
import { waitFor } from '../../wait.ts'
import { Engine, EngineError } from '../engine.ts'

/** The plugin's name. With the tag `latest`, Docker would not find the plain name `midonet` by its socket. */
export const pluginName = 'midonet:swarm'

/** The registry that a machine runs for itself; Docker trusts the loopback without TLS. */
export const registry = '127.0.0.1:5000'

/** A machine with Docker and without an agent, for the duration of one test. */
export async function useBareEngine(t: ExecutionContext): Promise<Engine> {
  const engine = await Engine.startBare()
  t.teardown(async () => {
    if (!t.passed) t.log(engine.log('dockerd'))
    await engine.close()
  })
  return engine
}

/** Creates and enables the plugin of a folder, without the cost of `docker plugin create`: see `withoutRootfs`. */
export async function startPlugin(
  engine: Engine,
  folder: string,
  ...settings: readonly string[]
): Promise<void> {
  await withoutRootfs(folder, (empty) => engine.mustDocker('plugin', 'create', pluginName, empty))
  await copyRootfs(engine, folder)
  if (settings.length > 0) await engine.mustDocker('plugin', 'set', pluginName, ...settings)
  await enablePlugin(engine)
}

/**
 * Calls `use` with a copy of a plugin whose root file system is empty; `copyRootfs` fills it once Docker has
 * installed it. Docker would compress 140 MB otherwise, which takes seconds, and minutes in a guest.
 */
export async function withoutRootfs<T>(
  folder: string,
  use: (empty: string) => Promise<T>,
): Promise<T> {
  const empty = mkdtempSync(join(tmpdir(), 'midonet-plugin-'))
  try {
    mkdirSync(join(empty, 'rootfs/opt'), { recursive: true })
    cpSync(join(folder, 'config.json'), join(empty, 'config.json'))
    return await use(empty)
  } finally {
    rmSync(empty, { recursive: true })
  }
}

/** The folder in which Docker keeps the root file system of the installed plugin. */
export async function rootfsOf(engine: Engine): Promise<string> {
  const id = await engine.mustDocker('plugin', 'inspect', '-f', '{{.Id}}', pluginName)
  return `/var/lib/docker/plugins/${id}/rootfs`
}

/** Copies the root file system of a folder into the installed plugin. @throws EngineError */
export async function copyRootfs(engine: Engine, folder: string): Promise<void> {
  const { code, stderr } = await engine.run(
    'cp',
    '-aT',
    join(folder, 'rootfs'),
    await rootfsOf(engine),
  )
  if (code !== 0) throw new EngineError(`cp: ${stderr}`)
}

/** Enables the plugin and waits for its agent. */
export async function enablePlugin(engine: Engine): Promise<Status> {
  await engine.mustDocker('plugin', 'enable', pluginName)
  return readyStatus(engine)
}

/** Waits until the plugin's agent is ready and has opened its datapath. */
export async function readyStatus(engine: Engine): Promise<Status> {
  // Requests fail until the agent listens.
  const read = () => engine.status().catch(String)
  const isReady = (status: Status | string) =>
    typeof status === 'object' && status.ready && status.forwarding?.datapath !== undefined
  await waitFor("the plugin's agent", read, isReady, 60_000)
  return engine.status()
}

/** The value that Docker has stored for a setting of the plugin. */
export async function settingOf(engine: Engine, variable: string): Promise<string | undefined> {
  const format = '{{range .Settings.Env}}{{println .}}{{end}}'
  const settings = await engine.mustDocker('plugin', 'inspect', '-f', format, pluginName)
  return new RegExp(`^${variable}=(.*)$`, 'm').exec(settings)?.[1]
}

/** A copy of a plugin that reports another version, for the duration of one test. */
export function otherVersion(t: ExecutionContext, folder: string, version: string): string {
  const to = mkdtempSync(join(tmpdir(), 'midonet-plugin-'))
  t.teardown(() => rmSync(to, { recursive: true }))
  cpSync(folder, to, { recursive: true, verbatimSymlinks: true })
  const about = { name: 'midonet-docker', version, type: 'module' }
  writeFileSync(join(to, 'rootfs/opt/midonet/package.json'), JSON.stringify(about))
  return to
}

/** Starts Debian's registry inside a machine; it keeps its images in the machine's own /run. */
export async function startRegistry(engine: Engine): Promise<void> {
  const config = `version: 0.1
storage: {filesystem: {rootdirectory: /run/registry}}
http: {addr: '${registry}'}
log: {level: warn}
`
  await engine.run('bash', '-c', `cat >/run/registry.yml <<'.'\n${config}.`)
  engine.spawn('docker-registry', 'serve', '/run/registry.yml').stdout?.resume()
  const connect = () => engine.run('bash', '-c', `</dev/tcp/${registry.replace(':', '/')}`)
  await waitFor('the registry', connect, ({ code }) => code === 0)
}

/** Starts the machine's registry with the plugin of a folder in it. Returns the plugin's reference. */
export async function publishPlugin(engine: Engine, folder: string): Promise<string> {
  const reference = `${registry}/midonet/midonet:1`
  await startRegistry(engine)
  await engine.mustDocker('plugin', 'create', reference, folder)
  await engine.mustDocker('plugin', 'push', reference)
  await engine.mustDocker('plugin', 'rm', reference)
  return reference
}

/** Disables the plugin and upgrades it as the manual describes. The caller enables it. */
export async function upgradePlugin(engine: Engine, reference: string): Promise<void> {
  await engine.mustDocker('plugin', 'disable', '--force', pluginName)
  const options = ['--skip-remote-check', '--grant-all-permissions']
  await engine.mustDocker('plugin', 'upgrade', ...options, pluginName, reference)
}

/** Simulates a power loss: removes processes, links, rules, and everything in /run except the external namespace. */
const lose = `
for folder in /proc/[0-9]*; do
  number=$(basename $folder)
  [ $number = 1 ] || [ $number = $$ ] || kill -9 $number 2>/dev/null
done
sleep 0.5
awk '$2 ~ "^/(run|var/lib/docker)/" && $2 !~ "^/run/netns" { print $2 }' /proc/mounts | sort -r |
  while read -r path; do umount -l "$path"; done
find /run -mindepth 1 -maxdepth 1 ! -name netns -exec rm -rf {} +
mkdir -p /run/lock
for link in $(ls /sys/class/net); do
  [ $link = lo ] || [ $link = eth0 ] || ip link delete $link 2>/dev/null
done
nft flush ruleset
echo 0 >/proc/sys/net/ipv4/ip_forward
`

/** Reboots a host and waits for Docker. */
export async function reboot(engine: Engine): Promise<void> {
  await engine.stopDocker('KILL')
  const { code, stderr } = await engine.run('bash', '-c', lose)
  if (code !== 0) throw new EngineError(`the host did not shut down: ${stderr}`)
  await engine.startDocker()
}
