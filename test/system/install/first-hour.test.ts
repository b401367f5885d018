/** From the README's quick start to a locked-down application, on a bare Debian with its own Compose. */
import test from 'ava'
import { MockUpstream } from '../../lab/dns-upstream.ts'
import { BareMachine } from '../../lab/install/bare-machine.ts'
import { cloneTree } from '../../lab/install/clone.ts'
import { commandsOf } from '../../lab/install/manual.ts'
import { followTutorial } from '../../lab/install/tutorial.ts'

const [up] = commandsOf('README.md', 'Quick start')[0]?.split('\n') ?? []
const [installation = ''] = commandsOf('docs/tutorial/lock-down.md', 'Prepare the host')

/** Takes the place of Docker Hub, of the host's DNS server and of example.com. */
const internet = `docker tag "$(docker inspect -f '{{.Config.Image}}' midonet-red1)" busybox
ip netns add far; ip link add near type veth peer name eth0 netns far
ip address add 44.1.0.2/24 dev near; ip link set near up; ip route replace default via 44.1.0.1
ip -n far address add 44.1.0.1/24 dev eth0; ip -n far link set eth0 up
mkdir /run/far; cd /run/far; echo far >index.html
nsenter --net=/run/netns/far busybox httpd -h /run/far
echo nameserver 44.1.0.1 >/etc/resolv.conf`

for (const suite of ['trixie', 'bookworm'] as const)
  test.serial(`the first tutorial follows the quick start on Debian ${suite}`, async (t) => {
    t.timeout(29 * 60_000)
    const machine = new BareMachine()
    t.teardown(() => machine.close())
    await machine.start(suite, suite === 'trixie' ? 'systemd' : 'none')
    cloneTree(`${machine.root}/root/tree`)
    t.regex(await machine.sh(`cd tree; ${up}`), /continue with docs.tutorial.lock-down.md/)
    t.notRegex(await machine.sh(installation), /\(failed\)/)
    await machine.goOffline()
    t.is(await machine.sh(internet), '')
    const upstream = new MockUpstream({ 'example.com': ['44.1.0.1'] })
    t.teardown(() => upstream.close())
    await upstream.listen('44.1.0.1', 53, `/proc/${machine.pid}/root/run/netns/far`)
    await followTutorial(t, (script) => machine.sh(script))
    t.regex(await machine.sh('midonet status'), /no problems/)
  })
