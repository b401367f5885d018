/** What Ubuntu does differently, with stand-ins: Docker's snap, its apt, and AppArmor's profiles of FRR. */
import { chmodSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { openFrr } from '../../../bgp/frr.ts'
import { project } from '../../../packaging/project.ts'
import {
  createUpstream,
  daemonFlags,
  problemCodes,
  resolves,
  useUpstream,
  withProxy,
  writeSettings,
} from '../../lab/docker/daemon-dns.ts'
import { withPolicy } from '../../lab/docker/policy.ts'
import { Engine, outsideAddress } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

const read = (path: string) => readFileSync(join(project, path), 'utf8')

async function must(engine: Engine, script: string, ...words: string[]): Promise<string> {
  const { code, stdout, stderr } = await engine.run('sh', '-ec', script, 'sh', ...words)
  if (code !== 0) throw new Error(`${stdout}${stderr}`)
  return stdout
}

/** Starts a dockerd whose mounts the host does not see, as in a snap. */
async function startConfined(t: ExecutionContext, flags: readonly string[]): Promise<Engine> {
  const upstream = createUpstream()
  const engine = await Engine.start([...daemonFlags, ...flags], {}, async (engine) => {
    await useUpstream(engine, upstream)
    await writeSettings(engine, withProxy)
    await must(
      engine,
      `mkdir /run/real /run/snap.docker; touch /run/real/dockerd; mount --bind "$(command -v dockerd)" /run/real/dockerd
      printf %s "$1" >/run/real/wrapper; chmod +x /run/real/wrapper
      mount --bind /run/real/wrapper "$(command -v dockerd)"`,
      '#!/bin/sh\nexec unshare --mount --propagation slave /run/real/dockerd "$@"\n',
    )
  })
  t.teardown(async () => {
    if (!t.passed) t.log(engine.log('node'))
    upstream.close()
    await engine.close()
  })
  return engine
}

test.serial("the agent finds the settings and the containers of Docker's snap", async (t) => {
  const flags = ['--exec-root=/run/snap.docker', '--pidfile=/run/snap.docker/docker.pid']
  const engine = await startConfined(t, flags)
  await engine.sleeper('plain', 'bridge')
  await eventually(t, () => resolves(engine, 'plain'), true)
  await engine.mustDocker('network', 'create', '-d', 'midonet', 'shop')
  await engine.sleeper('app', withPolicy('shop', { egress: 'listed.example.test' }))
  t.true(await resolves(engine, 'app', 'listed.example.test'))
  t.false(await resolves(engine, 'app'))
  t.deepEqual(await problemCodes(engine), [])
  const sandbox = await engine.mustDocker('inspect', '-f', '{{.NetworkSettings.SandboxKey}}', 'app')
  t.not((await engine.run('nsenter', `--net=${sandbox}`, 'true')).code, 0, 'the mount is hidden')

  await engine.mustDocker('exec', '-d', 'app', 'ping', '-c', '100', '-i', '0.2', outsideAddress)
  t.regex((await engine.midonet('capture', '--count', '1', 'app')).stderr, /^1 packets captured/m)

  // Closing an interface of another driver needs the container's namespace.
  await engine.mustDocker('network', 'create', 'forgotten')
  await engine.sleeper('loose', withPolicy('forgotten', { egress: 'none' }))
  await eventually(t, () => problemCodes(engine), ['interface-closed', 'options-ignored'])
  t.true(await engine.isBlocked('loose', outsideAddress))
})

test.serial('the settings of a dockerd whose process is not found are unknown', async (t) => {
  const engine = await startConfined(t, ['--pidfile=/run/elsewhere.pid'])
  await engine.sleeper('plain', 'bridge')
  await eventually(t, () => problemCodes(engine), ['dns-forwarder-off'])
  await engine.stopAgent()
  await engine.startAgent('022', { MIDONET_DNS_FORWARDER: 'on' })
  t.true(await resolves(engine, 'plain'))
  await eventually(t, () => problemCodes(engine), ['dns-upstream-unknown'])
  await engine.stopAgent()
  await engine.startAgent('022', { MIDONET_DNS_FORWARDER: 'on', MIDONET_DNS_SERVERS: '127.0.0.53' })
  t.deepEqual(await problemCodes(engine), [])
})

test('the agent starts before the snap at boot', (t) => {
  for (const unit of ['packaging/debian/midonet.service', 'docs/how-to/install.md'])
    t.regex(read(unit), /^Before=.*\bsnap\.docker\.dockerd\.service\b/m)
})

/** Returns a machine on which each of `programs` is a script, which first logs its call. */
async function withStandIns(t: ExecutionContext, programs: Readonly<Record<string, string>>) {
  const engine = await Engine.open()
  t.teardown(() => engine.close())
  await must(
    engine,
    `for folder in /usr/sbin /usr/local/bin /var/log /etc/apt; do mount -t tmpfs tmpfs $folder; done
    mkdir -p /run/bin /etc/apt/apt.conf.d`,
  )
  for (const [name, script] of Object.entries(programs)) {
    const text = `#!/bin/sh\necho "${name} $*" >>/run/calls\n${script}\n`
    await must(engine, `printf %s "$1" >/run/bin/${name}; chmod +x /run/bin/${name}`, text)
  }
  return {
    run: (...words: string[]) => engine.run('env', 'PATH=/run/bin:/usr/bin:/bin', ...words),
    calls: async (pattern: RegExp) =>
      (await must(engine, 'cat /run/calls')).split('\n').filter((line) => pattern.test(line)),
  }
}

test.serial('the quick start uses a stopped snap, and restarts no service', async (t) => {
  const { run, calls } = await withStandIns(t, {
    snap: 'case $1 in start) touch /run/started ;; stop) rm /run/started ;; esac',
    // The demo ends at its first network.
    docker: '[ -e /run/started ] && [ "$2" != create ]',
    'dpkg-query': '[ "$2" = nftables ] || [ "$1" = -W ] || echo "Status: install ok installed"',
    'apt-get': 'echo "needrestart is suspended: $NEEDRESTART_SUSPEND" >>/run/calls',
    ...Object.fromEntries(['node', 'npm', 'nft', 'ip', 'sleep'].map((name) => [name, ''])),
  })
  await run('cp', join(project, 'quickstart'), '/run/')
  t.regex((await run('/run/quickstart')).stderr, /the network red could not be created/)
  t.regex((await run('/run/quickstart', '--down')).stdout, /the host is restored/)
  t.deepEqual(await calls(/^(snap st|apt-get install|needrestart)/), [
    'needrestart is suspended: 1',
    'apt-get install -y --no-install-recommends -o DPkg::Lock::Timeout=300 nftables',
    'needrestart is suspended: 1',
    'snap start docker.dockerd',
    'snap stop docker.dockerd',
  ])
})

test.serial("the package reloads AppArmor's profiles of FRR, and no others", async (t) => {
  const { run, calls } = await withStandIns(t, {
    ...Object.fromEntries(['getent', 'deb-systemd-helper', 'aa-enabled'].map((name) => [name, ''])),
    apparmor_parser: 'exit 1',
  })
  const script = `mount -t tmpfs tmpfs /etc; mkdir -p /etc/apparmor.d/abstractions; cd /etc/apparmor.d
    echo 'include <abstractions/frr>' | tee bgpd >bfdd; echo 'include <abstractions/base>' >other
    sh "$0" configure`
  const postinst = join(project, 'packaging/debian/postinst')
  const { code, stderr } = await run('unshare', '--mount', 'sh', '-ec', script, postinst)
  t.is(code, 0, stderr)
  t.regex(stderr, /AppArmor has not reloaded \S+bgpd.*systemctl reload apparmor/)
  t.deepEqual(
    (await calls(/^apparmor_parser --replace/)).map((call) => basename(call)),
    ['bfdd', 'bgpd'],
  )
})

test.serial("the rules for AppArmor cover each file that FRR's daemons get", async (t) => {
  const parent = mkdtempSync(join(tmpdir(), 'midonet-frr-'))
  t.teardown(() => rmSync(parent, { recursive: true }))
  chmodSync(parent, 0o711)
  const folder = join(parent, 'router')
  const allowed = read('packaging/debian/apparmor-frr').match(
    /(?<=^@\{run\}\/midonet\/bgp\/\*)\S+/gm,
  )
  const started: string[] = []
  const daemon = openFrr({
    namespace: '/unused',
    folder,
    start: async (_, [, program = '', ...words]) => {
      const name = basename(program)
      started.push(name)
      const files = words.filter((word) => word.startsWith(folder))
      // The daemon names its socket in the folder of --vty_socket.
      const used = files.map((file) => file.slice(folder.length) || `/${name}.vty`)
      const own = allowed?.map((rule) => rule.replace('@{profile_name}', name)) ?? []
      t.true(used.length >= 4)
      t.deepEqual(
        used.filter((file) => !own.includes(file)),
        [],
      )
      return { code: 0, stdout: '', stderr: '' }
    },
  })
  await daemon.restart()
  t.deepEqual(started, ['zebra', 'bgpd', 'bfdd'])
})
