/** Containers in gVisor, whose own network stack takes over the container's interface. */
import test from 'ava'
import { Engine, hostAddress, image } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

test('a policy confines a gVisor container, and its port is published', async (t) => {
  const engine = await Engine.start(['--add-runtime', 'runsc=/usr/bin/runsc'])
  t.teardown(() => engine.close())
  await engine.mustDocker('network', 'create', '-d', 'midonet', 'app')
  // The first port loads the programs. An emulated verifier takes longer than the driver waits.
  const startMs = performance.now()
  await eventually(t, async () => (await engine.midonet('dpctl', 'show')).stdout, / mn/)
  t.log(`the first port took ${Math.round(performance.now() - startMs)} ms`)
  const serve = (name: string, ...flags: string[]) =>
    engine.mustDocker('run', '-d', '--name', name, ...flags, image, 'httpd', '-f', '-h', '/etc')
  for (const name of ['api', 'db']) await serve(name, '--network', 'app')
  await engine.run('sh', '-c', 'echo nameserver 169.254.0.53 >/run/resolv.conf')
  await serve(
    'job',
    ...['--runtime', 'runsc', '-p', '8080:80', '-v', '/run/resolv.conf:/etc/resolv.conf:ro'],
    ...[
      '--dns',
      '169.254.0.53',
      '--network',
      'name=app,driver-opt=org.midonet.egress=api:80 allowed.test:80',
    ],
  )
  t.regex((await engine.docker('exec', 'job', 'busybox', 'dmesg')).stdout, /gVisor/)
  const fetches = async (name: string) => {
    const url = `http://${await engine.address(name, 'app')}/hostname`
    return (
      (await engine.docker('exec', 'job', 'busybox', 'timeout', '20', 'wget', '-qO-', url)).code ===
      0
    )
  }
  await eventually(t, () => fetches('api'), true)
  t.false(await fetches('db'))
  t.regex(
    (await engine.fetchWithin(60, hostAddress, 8080, 'ip', 'netns', 'exec', 'outside')).stdout,
    /html/i,
  )
  await engine.docker('exec', 'job', 'busybox', 'nslookup', 'denied.test')
  await eventually(
    t,
    async () => (await engine.midonet('flows', '--dropped')).stdout,
    /job +denied\.test/,
  )
  t.regex((await engine.midonet('doctor')).stdout, /gVisor containers cannot reach/)
})
