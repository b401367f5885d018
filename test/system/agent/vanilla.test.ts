/**
 * Workloads other than containers: host interfaces that are bound to ports and restored afterwards, and a
 * namespace that joins a Docker network through DHCP.
 */

import test, { type ExecutionContext } from 'ava'
import { main } from '../../lab/bundle.ts'
import { portrait } from '../../lab/docker/portrait.ts'
import { Engine, image } from '../../lab/engine.ts'
import { startRouter } from '../../lab/gateway/bgp-world.ts'
import { eventually } from '../../wait.ts'

let engine: Engine

test.before(async () => {
  engine = await Engine.start()
  const made = ['network', 'create', '--driver', 'midonet', '--subnet', '10.5.0.0/24']
  await engine.mustDocker(...made, '--ip-range', '10.5.0.0/25', 'net')
  await engine.sleeper('web', 'net')
})
test.after.always('close the machine', async () => {
  await engine?.close()
})
test.afterEach.always('show the log and the counters of the agent', async (t) => {
  if (t.passed) return
  t.log(engine?.log('node'))
  t.log((await engine.midonet('status', '--json')).stdout, await engine.sh('ip -s link'))
})

/** Runs one command of `midonet cli` and returns its output. */
async function cli(t: ExecutionContext, command: string): Promise<string> {
  const { code, stdout, stderr } = await engine.midonet('cli', '-e', command)
  t.is(code, 0, `${command}: ${stderr}`)
  return stdout.trim()
}

async function bridgeOf(): Promise<string> {
  const [network] = await engine.objects('network')
  return String(network?.bridge)
}

/** A station in namespace `name` with `address`, whose other end is `interface`. */
const station = (name: string, interfaceName: string, address?: string) => `set -e
ip netns add ${name}
ip link add ${interfaceName} type veth peer name eth0 netns ${name}
ip link set ${interfaceName} up
ip link set ${interfaceName} down
ip -n ${name} link set lo up
ip -n ${name} link set eth0 up
${address === undefined ? '' : `ip -n ${name} addr add ${address} dev eth0`}`

const pings = (name: string, address: string) =>
  `ip netns exec ${name} busybox ping -c 3 -i 0.1 -W 5 ${address} | grep -o ". packets received"`

test.serial('an interface is bound, and restored when it is unbound', async (t) => {
  await engine.sh(station('s1', 'cable1', '10.5.0.201/24'))
  await engine.sh(
    'ip link set cable1 alias "to the rack"; ip -6 addr add fd05::1/64 dev cable1 nodad',
  )
  await engine.sh('ip addr add 192.0.2.9/24 dev cable1')
  const before = await portrait(engine, 'cable1')
  const bridge = await bridgeOf()
  const port = await cli(t, `bridge ${bridge} add port`)
  const bind = ['ctl', '--bind-port', port, 'cable1']
  t.is((await engine.midonet(...bind)).code, 0)
  const web = await engine.address('web', 'net')
  t.is(await engine.sh(pings('s1', web)), '3 packets received\n')
  t.regex(await engine.sh('ip link show cable1'), /PROMISC,UP/)
  t.true(await engine.reaches('web', '10.5.0.201'))

  await engine.stopAgent('KILL')
  await engine.startAgent()
  t.is(await engine.sh(pings('s1', web)), '3 packets received\n')
  t.is((await engine.midonet('ctl', '--unbind-port', port)).code, 0)
  t.is(await portrait(engine, 'cable1'), before)
})

test.serial('a TAP device is bound, and restored when it is unbound', async (t) => {
  await engine.sh('ip tuntap add mode tap tap9; ip link set tap9 up; ip link set tap9 down')
  const [host] = await engine.objects('host')
  const before = await portrait(engine, 'tap9')
  const port = await cli(t, `bridge ${await bridgeOf()} add port`)
  await cli(t, `host ${host?.id} add binding port ${port} interface tap9`)
  t.not(await portrait(engine, 'tap9'), before)
  await cli(t, `host ${host?.id} delete binding port ${port}`)
  t.is(await portrait(engine, 'tap9'), before)
})

test.serial('a namespace joins a Docker network by DHCP', async (t) => {
  await engine.sh(station('s3', 'cable3'))
  await engine.sh('ip -n s3 link set eth0 address 02:00:00:00:05:03')
  const bridge = await bridgeOf()
  const [host] = await engine.objects('host')
  const port = await cli(t, `bridge ${bridge} add port`)
  await cli(t, `host ${host?.id} add binding port ${port} interface cable3`)
  await cli(t, `bridge ${bridge} add dhcp subnet 10.5.0.0/24 gw 10.5.0.1`)
  const [subnet] = await engine.objects('dhcpSubnet')
  await cli(
    t,
    `bridge ${bridge} dhcp ${subnet?.id} add host name s3 mac 02:00:00:00:05:03 address 10.5.0.203`,
  )
  await engine.sh(`cat >/run/udhcpc.sh <<'END'
#!/bin/sh
[ "$1" = bound ] || exit 0
ip addr add $ip/$mask dev $interface
ip route add default via $router
END
     chmod +x /run/udhcpc.sh
     ip netns exec s3 busybox udhcpc -i eth0 -n -q -f -t 5 -T 1 -s /run/udhcpc.sh`)
  t.regex(await engine.sh('ip -n s3 addr show eth0'), /10\.5\.0\.203\/24/)
  t.regex(await engine.sh('ip -n s3 route'), /default via 10\.5\.0\.1/)
  t.is(await engine.sh(pings('s3', await engine.address('web', 'net'))), '3 packets received\n')
  // This traffic leaves through the uplink of the network's router.
  t.is(await engine.sh(pings('s3', '192.0.2.1')), '3 packets received\n')
  const ran = ['run', '--rm', '--network', 'net', image, 'ping', '-c', '1', '-W', '5', '10.5.0.203']
  t.regex(await engine.mustDocker(...ran), /1 packets received/)
})

test.serial(
  'a container behind a BGP router is reachable from outside and has egress through SNAT',
  async (t) => {
    const [outside, web] = ['198.51.100.1', await engine.address('web', 'net')]
    await engine.sh(`set -e
     ip netns add r1; ip -n r1 link set lo up; ip -n r1 addr add ${outside}/24 dev lo
     ip link add gns3out type veth peer name eth0 netns r1
     ip -n r1 addr add 10.0.1.2/30 dev eth0; ip -n r1 link set eth0 up`)
    const peers = [{ address: '10.0.1.1', asn: 100 }]
    const settings = { asn: 3, routerId: outside, networks: ['198.51.100.0/24'], peers }
    await startRouter(engine, 'r1', settings)
    const [network] = await engine.objects('network')
    const router = `router ${network?.router}`
    const [host] = await engine.objects('host')
    const port = await cli(t, `${router} add port address 10.0.1.1 net 10.0.1.0/30`)
    await cli(t, `host ${host?.id} add binding port ${port} interface gns3out`)
    await cli(t, `${router} set asn 100`)
    await cli(t, `${router} add bgp-peer asn 3 address 10.0.1.2 connect-retry 1`)
    await cli(t, `${router} add bgp-network net 10.5.0.0/24`)
    const learned = async () => String((await engine.objects('learnedRoute')).length)
    await eventually(t, learned, '1')
    const routes = () => engine.sh('ip -n r1 route')
    await eventually(t, routes, /10\.5\.0\.0\/24 .*via 10\.0\.1\.1/)
    t.is(await engine.sh(pings('r1', `-I ${outside} ${web}`)), '3 packets received\n')
    // With SNAT, the outside sees only the router's address.
    const [out, back] = [
      await cli(t, 'chain create name out'),
      await cli(t, 'chain create name in'),
    ]
    await cli(t, `chain ${out} add rule pos 1 flow return-flow type accept`)
    await cli(t, `chain ${out} add rule pos 2 type snat target 10.0.1.1:1024-65535`)
    await cli(t, `chain ${back} add rule dst 10.0.1.1 type rev_snat`)
    await cli(t, `${router} port ${port} set outfilter ${out} infilter ${back}`)
    const seen = engine.sh(
      'ip netns exec r1 timeout 60 tcpdump -nli eth0 -c 1 icmp 2>/run/tcpdump.log',
    )
    await eventually(
      t,
      async () => (await engine.run('cat', '/run/tcpdump.log')).stdout,
      /listening on/,
    )
    t.true(await engine.reaches('web', outside))
    t.regex(await seen, /10\.0\.1\.1 > 198\.51\.100\.1/)
    t.is(await engine.sh(pings('r1', `-I ${outside} ${web}`)), '3 packets received\n')
    await cli(t, `${router} delete port ${port}`)
    const left = () => engine.sh('ls /run/netns | grep midonet-bgp || true')
    await eventually(t, left, '')
  },
)

test.serial(
  "--clean with another run directory, as in a chroot, leaves the agent's state",
  async (t) => {
    const elsewhere = ['MIDONET_RUN_DIR=/run/chroot', 'MIDONET_STATE_DIR=/run/chroot/state']
    const { code, stderr } = await engine.run(
      'env',
      ...elsewhere,
      process.execPath,
      main,
      '--clean',
    )
    t.is(code, 1)
    t.regex(stderr, /an agent with another run directory is using this network namespace/)
  },
)

test.serial('--clean restores bound interfaces', async (t) => {
  await engine.sh(station('s4', 'cable4', '10.5.0.204/24'))
  const before = await portrait(engine, 'cable4')
  const port = await cli(t, `bridge ${await bridgeOf()} add port`)
  t.is((await engine.midonet('ctl', '--bind-port', port, 'cable4')).code, 0)
  t.not(await portrait(engine, 'cable4'), before)
  await engine.stopAgent()
  t.teardown(() => engine.startAgent())
  t.is((await engine.midonet('agent', '--clean')).code, 0)
  t.is(await portrait(engine, 'cable4'), before)
})
