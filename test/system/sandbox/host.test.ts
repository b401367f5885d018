/** Jobs on hosts with a firewall or a small MTU, and the access of Docker's group. */
import { once } from 'node:events'
import test from 'ava'
import { fixture } from '../../fixture.ts'
import { eventually } from '../../wait.ts'
import { asUser, SandboxWorld } from './world.ts'

let world: SandboxWorld
const start = fixture(async () => {
  world = await SandboxWorld.start()
})

test.after.always(() => world?.close())
test.afterEach.always((t) => {
  if (!t.passed) t.log(world?.engine.log('node'))
})

test.serial("a job passes a firewall that admits Docker's addresses", async (t) => {
  await start()
  // These are the rules of "ufw allow from 172.16.0.0/12" and of ufw-docker.
  await world.must(`ip -n outside address add 10.77.0.1/32 dev lo
    iptables -A INPUT -s 172.16.0.0/12 -j ACCEPT; iptables -A INPUT -p tcp --syn -j DROP
    iptables -I DOCKER-USER -d 10.0.0.0/8 -p tcp --syn -j DROP; iptables -I DOCKER-USER -s 172.16.0.0/12 -j RETURN
    echo host >index.html; busybox timeout 120 busybox httpd -fp 8000 >&- 2>&- &`)
  const job = 'busybox timeout 10 wget -qO- intranet.example.com host.docker.internal:8000'
  t.is(
    await world.must(`midonet run --allow 'intranet.example.com:80 host:8000' -- --init ${job}`),
    'outside\nhost',
  )
})

test.serial('a job downloads over a link with a smaller MTU, without any ICMP error', async (t) => {
  await start()
  await world.must(`ip link set $(ip route get 44.1.0.1 | grep -o 'dev [^ ]*') mtu 1400`)
  const job =
    "busybox sh -c 'timeout 10 wget -qO- packages.example.com/large | wc -c; cat /sys/class/net/eth0/mtu'"
  t.is(await world.must(`midonet run --allow packages.example.com:80 -- ${job}`), '1000000\n1400')
})

test.serial(
  "the denials of a network's removed containers are listed under its name",
  async (t) => {
    await start()
    await world.must(`docker network create -d midonet -o org.midonet.egress=none builds
    docker run --rm --network builds --dns 169.254.0.53 busybox wget -q 44.1.0.1 || :`)
    await eventually(t, () => world.must('midonet flows --denied builds'), /44\.1\.0\.1/)
  },
)

test.serial('the output files belong to the user of sudo', async (t) => {
  await start()
  await world.must('SUDO_UID=1000 SUDO_GID=1001 midonet run --report report -- busybox true')
  t.is(await world.must('stat -c %u:%g report'), '1000:1001')
})

test.serial(
  "the group of Docker's socket has access only while it is equivalent to root",
  async (t) => {
    await start()
    const { engine } = world
    const listed = () =>
      world.must(
        'find /run/midonet /run/docker/plugins /var/lib/midonet -group 4242 -perm -020 | sort',
      )
    const granted = '/run/midonet/agent.sock\n/run/midonet/jobs'
    const hasAccess = async () =>
      !(await world.sh(`${asUser} midonet ps`)).stderr.includes('permission denied')
    await engine.stopAgent()
    await engine.stopDocker()
    await world.must('rm -r /run/midonet')
    await engine.startAgent('077')
    await engine.startDocker(['--group', '4242'])
    await eventually(t, listed, granted)
    for (const command of [
      'run -- busybox true',
      'ps',
      'flows',
      'policy show',
      'cli -e bridge list',
    ])
      t.like(await world.sh(`${asUser} midonet ${command}`), { code: 0 }, command)

    await world.must('chmod g-w /run/docker.sock')
    await eventually(t, hasAccess, false)
    await world.must('chmod g+w /run/docker.sock; rm /run/midonet/agent.sock')
    await eventually(t, listed, granted)

    await engine.stopAgent()
    await engine.startAgent('022', { MIDONET_GROUP_ACCESS: 'off' })
    await eventually(t, listed, '')
    t.false(await hasAccess())
    await engine.stopAgent()
    await engine.startAgent('022', {})
    await eventually(t, hasAccess, true)

    const script = `require('http').createServer((_, reply) => reply.end('{"Implements":["authz"],"Allow":true}'))
    .listen('/run/docker/plugins/guard.sock', () => console.log('up'))`
    const plugin = engine.spawn(process.execPath, '-e', script)
    await once(plugin.stdout ?? plugin, 'data')
    await engine.stopDocker()
    await engine.startDocker(['--group', '4242', '--authorization-plugin', 'guard'])
    await eventually(t, listed, '')
    t.false(await hasAccess())
  },
)
