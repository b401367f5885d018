/** A VLAN interface of the host as a port. It runs in a guest, because some kernels lack 802.1Q. */
import test from 'ava'
import { portrait } from '../../lab/docker/portrait.ts'
import { Engine } from '../../lab/engine.ts'

/** The station `tagged` is behind the VLAN interface trunk.7, and `plain` behind the interface cable. */
const setUp = `for name in tagged plain; do ip netns add $name; done
ip link add name trunk up type veth peer name eth0 netns tagged
ip link add name cable up type veth peer name eth0 netns plain
ip link add link trunk name trunk.7 up type vlan id 7
ip link set trunk.7 down
ip -n tagged link set eth0 up
ip -n tagged link add link eth0 name eth0.7 up type vlan id 7
ip -n tagged address add 10.5.0.1/24 dev eth0.7
ip -n plain address add 10.5.0.2/24 dev eth0
ip -n plain link set eth0 up`

test('a VLAN interface carries traffic as a port, and is restored when it is unbound', async (t) => {
  const engine = await Engine.open()
  t.teardown(() => engine.close())
  const must = async (running: ReturnType<Engine['run']>) => {
    const { code, stdout, stderr } = await running
    t.is(code, 0, stdout + stderr)
    return stdout.trim()
  }
  await must(engine.run('sh', '-ec', setUp))
  await engine.startAgent()
  const before = await portrait(engine, 'trunk.7')
  await must(engine.midonet('cli', '-e', 'bridge create name lan'))
  const bind = async (name: string) => {
    const port = await must(engine.midonet('cli', '-e', 'bridge lan add port'))
    await must(engine.midonet('ctl', '--bind-port', port, name))
    return port
  }
  await bind('cable')
  const port = await bind('trunk.7')
  await must(
    engine.run(
      'ip',
      'netns',
      'exec',
      'tagged',
      'busybox',
      'ping',
      '-c',
      '1',
      '-W',
      '30',
      '10.5.0.2',
    ),
  )
  t.not(await portrait(engine, 'trunk.7'), before)
  await must(engine.midonet('ctl', '--unbind-port', port))
  t.is(await portrait(engine, 'trunk.7'), before)
})
