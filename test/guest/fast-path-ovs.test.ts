/** Runs in a guest (test/vm): the fast path between the kernel module's datapath and a device. */

import test from 'ava'
import { dockerId } from '../driver/agent.ts'
import { Sockets } from '../lab/sockets.ts'
import { eventually } from '../wait.ts'
import { GuestHost, run } from './guest-host.ts'

const host = new GuestHost()
const [web, outside] = [new Sockets('/run/netns/web'), new Sockets('/run/netns/outside')]

test.after.always(async () => {
  for (const one of [web, outside]) one.close()
  await host.stop('SIGTERM')
})

test.serial('a container of the module reaches the outside by the fast path', async (t) => {
  t.timeout(600_000)
  const made = `ip netns add outside; ip link add eth0 up type veth peer name eth0 netns outside
    ip address add 192.0.2.1/24 dev eth0; ip route add default via 192.0.2.2
    ip -n outside address add 192.0.2.2/24 dev eth0; ip -n outside link set eth0 up`
  t.is(run('sh', '-ec', made), '')
  process.env.MIDONET_FAST_PATH = 'on'
  await host.start()
  t.is((await host.status()).datapath.kind, 'ovs')
  await host.network(dockerId(1), '10.1.0.0/24')
  await host.container('web', dockerId(1), 0x11, '10.1.0.2/24')
  await eventually(t, () => run('tc', 'filter', 'show', 'dev', 'eth0', 'ingress'), /midonet-fast/)

  await outside.serve(443)
  // The fast path opens after its filter is attached. Until then the host translates a connection,
  // and keeps its source port.
  const connect = () => web.connect('192.0.2.2', 443)
  const talk = await eventually(
    t,
    connect,
    ({ seenAs, socket }) => seenAs !== `192.0.2.1:${socket.localPort}`,
  )
  t.true(await talk.echoes(Buffer.alloc(200_000, 'midonet')))
  t.regex(host.midonet('dpctl', 'dump-conntrack'), /dport=443.*established.*kept=fast-path/)
})
