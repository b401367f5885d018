/** The commands of the Podman guide, with Podman 5 and netavark of Debian 13. */
import test from 'ava'
import { downloaded } from '../../downloads/catalog.ts'
import { Engine, hostAddress } from '../../lab/engine.ts'
import { examplesOf } from '../../lab/manual.ts'
import { eventually } from '../../wait.ts'

/** Both programs run with the libraries of their release. The runtime and conmon are this machine's. */
const prepare = String.raw`
mkdir -p /run/bin /run/image/bin /run/local
cp "$(command -v busybox)" /run/image/bin/
wrap() { printf '#!/bin/sh\nexec %s "$@"\n' "$2" >/run/bin/$1; chmod 755 /run/bin/$1; }
libraries=$(echo $1/usr/lib/*-linux-gnu)
load="$(echo $libraries/ld-linux*) --library-path $libraries"
wrap podman "$load $1/usr/bin/podman --root=/run/podman --runroot=/run/podman-run --storage-driver=vfs"
wrap netavark "$load $1/usr/lib/podman/netavark"
cp "$2" /run/node
wrap midonet "/run/node $3/cli.js"
wrap midonet-netavark "/run/node $3/cli/netavark.js"
mount --bind /run/local /usr/local
printf '%s\n' '[containers]' 'default_ulimits=[]' '[network]' 'network_backend="netavark"' \
  'network_config_dir="/run/networks"' '[engine]' 'cgroup_manager="cgroupfs"' 'runtime="runc"' \
  'events_logger="file"' 'lock_type="file"' 'helper_binaries_dir=["/run/bin"]' >/run/containers.conf
`

test('Podman 5 runs a container with ports, IPv6 and a security group', async (t) => {
  const engine = await Engine.open()
  t.teardown(() => engine.close())
  await engine.startAgent()
  const before = await engine.leftovers()
  const built = new URL('../../../', import.meta.url).pathname
  const words = [downloaded('podman-trixie'), process.execPath, built]
  t.like(await engine.run('sh', '-ec', prepare, 'sh', ...words), { code: 0 })
  const run = (script: string) =>
    engine.run(
      'sh',
      '-ec',
      `export PATH=/run/bin:$PATH CONTAINERS_CONF=/run/containers.conf\n${script}`,
    )
  const sh = async (script: string) => {
    const { code, stdout, stderr } = await run(script)
    t.is(code, 0, `${script}: ${stderr}`)
    return stdout
  }
  const rootfs = `--cap-add=NET_RAW --cgroup-parent=${engine.cgroup} --rootfs /run/image /bin/busybox`
  const server = `${rootfs} sh -c 'busybox httpd -p 81; exec busybox httpd -f'`
  t.regex(await sh('podman --version'), /version 5\./)
  for (const { commands } of examplesOf('docs/how-to/podman.md'))
    await sh(commands.replace('IMAGE', server))
  const fetch = (port: number) =>
    engine.fetchWithin(1, hostAddress, port, 'ip', 'netns', 'exec', 'outside')
  await eventually(t, async () => (await fetch(8080)).stdout, /html/i)
  t.is((await fetch(8081)).code, 124, 'the group denies port 81')
  t.like(await engine.objects('endpoint'), [{ publications: [{ port: 80 }, { port: 81 }] }])
  t.regex(await sh('podman port web'), /81\/tcp -> 0.0.0.0:8081/)
  await sh('podman exec web /bin/busybox ping -c 1 -W 5 fd00:3::1')
  const typo = await run('podman network create -d midonet --subnet 10.4.0.0/24 -o routr=a bad')
  t.regex(typo.stderr, /option routr is unknown/)
  await sh('podman rm -f -t 0 web')
  await eventually(t, () => engine.leftovers(), before)
})
