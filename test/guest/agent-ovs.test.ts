/**
 * Runs in a guest (test/vm): the complete agent on the Open vSwitch datapath. The test acts as Docker on the
 * plugin socket, and containers are network namespaces.
 */
import { spawn } from 'node:child_process'
import test from 'ava'
import { dockerId } from '../driver/agent.ts'
import { isLong } from '../effort.ts'
import { fixture } from '../fixture.ts'
import { Pings } from '../lab/traffic/pings.ts'
import { GuestHost, ping, run } from './guest-host.ts'

// A namespace isolates the agent from the datapaths of the other files in this bundle.
const host = new GuestHost('agent')
const [red, blue] = [dockerId(1), dockerId(2)]

const containers = fixture(async () => {
  await host.start()
  await host.network(red, '10.1.0.0/24')
  await host.network(blue, '10.2.0.0/24')
  await host.container('red1', red, 0x11, '10.1.0.2/24')
  await host.container('red2', red, 0x12, '10.1.0.3/24')
  await host.container('blue1', blue, 0x13, '10.2.0.2/24')
})

test.after.always(async () => {
  await host.stop('SIGTERM')
})

test.serial(
  'containers reach each other on a network, across a router, and the router',
  async (t) => {
    await containers()
    const { datapath } = await host.status()
    t.is(datapath.kind, 'ovs')
    t.regex(datapath.why, /the Open vSwitch module/)
    t.regex(ping('red1', '10.1.0.3'), /3 packets received/)
    t.regex(ping('red1', '10.2.0.2'), /3 packets received/)
    t.regex(ping('blue1', '10.1.0.3'), /3 packets received/)
    t.regex(ping('red1', '10.1.0.1'), /3 packets received/)
    const unused = 'netns exec blue1 busybox ping -c 1 -W 2 10.1.0.77'
    t.regex(run('ip', ...unused.split(' ')), / 0 packets received/)
  },
)

test.serial('flows do the work, not the agent', async (t) => {
  await containers()
  ping('red1', '10.2.0.2', 1)
  const before = (await host.status()).forwarding.forwarder
  t.regex(ping('red1', '10.2.0.2', 10), /10 packets received/)
  const after = (await host.status()).forwarding.forwarder
  // Occasional ARP requests still need the agent.
  t.true(after.packets - before.packets <= 4, `${after.packets - before.packets} packets`)
  t.true(after.flows >= 2)
  t.is(after.lost, 0)
})

// Each start of the command line or of an agent takes an emulated machine many seconds.
if (isLong)
  test.serial('the status names the datapath and its features', async (t) => {
    await containers()
    const text = host.midonet('status', '--verbose')
    t.regex(text, /^datapath ovs: .*\n {2}has meters up to \d+, ct, clone, check_pkt_len/m)
    t.regex(text, /^overruns: 0$/m)
  })

if (isLong)
  test.serial('flows are listed in Open vSwitch notation', async (t) => {
    await containers()
    ping('red1', '10.2.0.2', 1)
    const flows = host.midonet('dpctl', 'dump-flows')
    t.regex(flows, /in_port\(\d+\).*eth_type\(0x0800\).*packets:\d+.*actions:.*set\(eth\(/)
    t.regex(host.midonet('dpctl', 'show'), /midonet.*ovs(.|\n)*port \d+: mn/)
  })

if (isLong)
  test.serial('meters and interfaces can be added and removed manually', async (t) => {
    await containers()
    const dpctl = (...words: readonly string[]): string => host.midonet('dpctl', ...words)
    const meter = 'meter=4711,kbps,band=type=drop,rate=1000,burst_size=600'
    t.is(dpctl('add-meter', meter), '')
    t.is(dpctl('dump-meters'), `${meter} packets:0 dropped:0`)
    t.is(dpctl('del-meter', 'meter=4711'), '')
    t.is(dpctl('dump-meters'), '')
    t.regex(dpctl('add-if', 'tun0,type=vxlan,dst_port=4790'), /^port \d+: tun0$/)
    t.regex(run('ip', '-n', 'agent', '-d', 'link', 'show', 'tun0'), /vxlan external .*dstport 4790/)
    t.regex(dpctl('dump-ports'), /^port \d+: tun0$/m)
    t.is(dpctl('del-if', 'tun0'), '')
    t.notRegex(dpctl('dump-ports'), /tun0/)
    t.regex(dpctl('add-if', 'tun0,type=ipip'), /add-if requires an interface/)
  })

if (isLong)
  test.serial('a manual flow cannot use the options of ct that the module lacks', async (t) => {
    await containers()
    const flow = 'in_port(1),eth_type(0x0800),ipv4(dst=192.0.2.77,proto=6,frag=no)'
    for (const action of ['ct(commit,needs_syn)', 'ct(pool=1/4)', 'clone(ct(origin=2))'])
      t.regex(host.midonet('dpctl', 'add-flow', flow, action), /ovs datapath does not support/)
    t.notRegex(host.midonet('dpctl', 'dump-flows'), /192\.0\.2\.77/)
  })

if (isLong)
  test.serial(
    'no packet is lost when the agent is killed, and the next agent adopts its flows',
    async (t) => {
      await containers()
      // The module cannot reply to ARP, so neighbor entries must not expire during the test.
      for (const name of ['red1', 'blue1'])
        for (const key of ['base_reachable_time_ms', 'delay_first_probe_time'])
          run('ip', 'netns', 'exec', name, 'sysctl', '-w', `net.ipv4.neigh.eth0.${key}=600000`)
      t.regex(ping('red1', '10.2.0.2'), /3 packets received/)
      const pinging = spawn('ip', 'netns exec red1 busybox ping -i 1 -c 900 10.2.0.2'.split(' '), {
        stdio: ['ignore', 'pipe', 'inherit'],
      })
      t.teardown(() => pinging.kill())
      const pings = new Pings(pinging)
      await pings.waitForReplies(2)
      await host.stop('SIGKILL')
      await pings.waitForReplies(2)
      await host.start()
      await pings.waitForReplies(2)
      await pings.assertNoLoss(t)
      const { flows } = (await host.status()).forwarding.forwarder
      t.true(flows >= 2, `${flows} flows adopted`)
    },
  )
