/**
 * The commands of the VPN guide. A VXLAN device stands in for WireGuard, which not every kernel has. The outside
 * namespace is both the VPN server and the Internet, so a packet that leaks would get a reply.
 */
import test, { type ExecutionContext } from 'ava'
import { fixture } from '../../fixture.ts'
import { proxyDns } from '../../lab/docker/policy.ts'
import {
  engine,
  fetchFrom,
  listening,
  network,
  outsideAddress6,
  removeAll,
  shell,
} from '../../lab/docker/shared-engine.ts'
import { hostAddress, outsideAddress } from '../../lab/engine.ts'
import { Sockets } from '../../lab/traffic/sockets.ts'
import { eventually, waitFor } from '../../wait.ts'
import { follow } from './follow.ts'

const page = 'docs/how-to/vpn.md'
const server = '203.0.113.1'
const internet = ['198.51.100.1', '2001:db8:1::1']

/** Creates an end of the tunnel. Its source port is fixed, so that replies pass NAT. */
const tunnel = (remote: string, host: number) => `
  ip link add wg0 address 02:00:00:00:00:0${host} type vxlan id 8 remote ${remote} dstport 51820
  nft "add table ip ports; add chain ip ports out { type filter hook output priority raw; }"
  nft add rule ip ports out udp dport 51820 udp sport set 51820
  ip link set wg0 addrgenmode none
  ip link set wg0 up
  ip address add 10.8.0.${host}/24 dev wg0
  ip address add fd00:8::${host}/64 dev wg0 nodad`

/**
 * The host's resolver is on the LAN, and Docker of another release has a mount namespace of its own. VXLAN replies only
 * to its own port, so the host must forget a tunnel before the next one starts.
 */
const setUp = fixture(async () => {
  await shell(`ip -6 route add default via ${outsideAddress6}
    for address in ${server} ${internet.join(' ')}; do ip -n outside address add $address dev lo; done
    ip netns exec outside sh -ec '${tunnel(`${hostAddress} local ${server}`, 1)}'
    ip -n outside address add ${internet[1]} dev wg0 nodad
    sysctl -w net.netfilter.nf_conntrack_udp_timeout=2 net.netfilter.nf_conntrack_udp_timeout_stream=2
    echo nameserver ${outsideAddress} >/run/resolv.conf
    nsenter -t $(cat /run/docker.pid) -m busybox mount --bind /run/resolv.conf /etc/resolv.conf`)
})

/** Starts the DNS server, which knows no name. Returns the addresses of its clients so far. */
async function serveDns(t: ExecutionContext): Promise<ReadonlySet<string>> {
  const sockets = new Sockets(await engine.namespaceOf('outside'))
  t.teardown(() => sockets.close())
  const [socket, clients] = [await sockets.datagrams(53), new Set<string>()]
  socket.on('message', (query, { address, port }) => {
    clients.add(address)
    query.writeUInt16BE(0x8183, 2)
    socket.send(query, port, address)
  })
  return clients
}

/** Captures the host's uplink. The result returns what it has sent since the last call, except the tunnel and ND. */
async function captureUplink(t: ExecutionContext): Promise<() => Promise<readonly string[]>> {
  const discovery = 'dst net ff02::/16 or (icmp6 and ip6[40] >= 135 and ip6[40] <= 136)'
  const filter = `not (arp or (dst ${server} and (udp dst port 51820 or icmp)) or src port 8080 or ${discovery})`
  const script = `timeout 600 tcpdump -Z root --immediate-mode -ltn -Q out -i eth0 '${filter}' 2>&1 & read -r _; kill $!`
  const child = engine.spawn('sh', '-c', script)
  t.teardown(() => void child.stdin?.end())
  let output = ''
  child.stdout?.on('data', (text) => {
    output += text
  })
  await waitFor('the capture to start', () => output, /listening on.*\n/)
  output = ''
  return async () => {
    // This ping proves that the capture works and has caught up.
    await shell(`busybox ping -c 1 -s 333 ${outsideAddress}`)
    await waitFor('the end marker', () => output, /length 341\n/)
    const lines = output.split('\n').filter((line) => line !== '' && !line.endsWith('length 341'))
    output = ''
    return lines
  }
}

/** Sends ICMP, TCP and DNS to the Internet and the LAN. Returns the number of pings that were answered. */
async function attempt(container: string): Promise<number> {
  const script = `for to in ${[...internet, outsideAddress, outsideAddress6].join(' ')}; do
      ping -c 2 -i 0.3 -W 1 $to >/dev/null && echo answered &
      timeout 2 nc $to 443 </dev/null &
    done
    timeout 2 nslookup secret.example. >/dev/null & wait; echo done`
  const { stdout, stderr } = await engine.exec(container, 'sh', '-c', script)
  if (!stdout.includes('done')) throw new Error(stderr)
  return stdout.split('answered').length - 1
}

/** Starts a container whose lookups the DNS proxy sends. The agent looks its first name up by itself. */
function startListed(on: string): Promise<unknown> {
  const list = '--label=org.midonet.egress=listed.example:80 secret.example:80'
  return engine.sleeper('listed', on, '--restart=always', ...proxyDns, '--dns=10.8.0.1', list)
}

const lookUpListed = (...limit: string[]) =>
  engine.exec('listed', ...limit, 'nslookup', '-type=a', 'secret.example.')

/** Returns the assertions of both recipes. */
async function observe(t: ExecutionContext) {
  await setUp()
  t.teardown(removeAll)
  const [clients, leaks] = [await serveDns(t), await captureUplink(t)]
  return {
    leaks,
    async isTunneled(when: string): Promise<void> {
      for (const address of internet)
        await eventually(t, () => engine.reaches('app', address, 1), true)
      t.regex((await engine.exec('app', 'nslookup', 'secret.example.')).stdout, /NXDOMAIN/, when)
      t.regex((await lookUpListed()).stdout, /NXDOMAIN/, when)
      t.deepEqual([...clients], ['10.8.0.2'], when)
      await listening('app', 80)
      await eventually(t, () => fetchFrom('outside', hostAddress, 8080, 2), 'served')
      await attempt('app')
      t.deepEqual(await leaks(), [], when)
    },
    async isBlocked(when: string, container = 'app'): Promise<void> {
      const [answered] = await Promise.all([attempt(container), lookUpListed('timeout', '2')])
      t.deepEqual({ answered, leaks: await leaks() }, { answered: 0, leaks: [] }, when)
    },
  }
}

type Observer = Awaited<ReturnType<typeof observe>>

/** Kills the agent and restarts Docker while the VPN is down. */
async function disrupt(t: ExecutionContext, { isBlocked }: Observer): Promise<void> {
  await isBlocked('the VPN is down')
  await engine.stopAgent('KILL')
  await isBlocked('the agent is killed')
  await engine.startAgent()
  await engine.stopDocker()
  await engine.startDocker()
  await eventually(t, () => engine.pidOf('app').catch(String), /^\d+$/)
  await isBlocked('Docker has restarted')
  await engine.stopAgent('KILL')
  await isBlocked('the agent is killed after the restart')
  await engine.startAgent()
}

async function inVpn(script: string): Promise<void> {
  await shell(`nsenter -t ${await engine.pidOf('vpn')} -n sh -e <<'END'\n${script}\nEND`)
}

/** This is the worst case of an image: it masquerades on every interface, and has no kill switch. */
const masquerade = `nft 'add table inet vpn; add chain inet vpn nat { type nat hook postrouting priority 100; }'
  nft add rule inet vpn nat fib saddr type != local ct direction original masquerade`

const connect = `${tunnel(server, 2)}
  for to in ${server} 10.5.0.0/24; do ip route replace $to via 10.6.0.1; done
  ip route replace fd00:5::/64 via fd00:6::1
  for to in 0.0.0.0/1 128.0.0.0/1 2000::/3; do ip route add $to dev wg0; done`

test.serial('through a VPN container, nothing leaks while the VPN is down', async (t) => {
  const observer = await observe(t)
  const { isBlocked, isTunneled } = observer
  await follow(page, 'Through a VPN container')
  await startListed('private')
  await inVpn(masquerade)
  await isBlocked('the tunnel is not up yet')
  await inVpn(connect)
  await isTunneled('the VPN is up')
  await engine.stopAgent('KILL')
  await inVpn('ip link delete wg0')
  await isBlocked('the tunnel has failed without an agent')
  await engine.startAgent()
  await engine.mustDocker('stop', 'vpn')
  await disrupt(t, observer)
  await eventually(t, () => engine.pidOf('vpn').catch(String), /^\d+$/)
  await inVpn(`${masquerade}\n${connect}`)
  await isTunneled('the VPN is up again')
  await shell('/usr/bin/docker rm -f vpn; /usr/bin/docker network rm exit')
  await isBlocked('the network of the VPN container is removed')
})

test.serial('through a VPN interface, nothing leaks while the VPN is down', async (t) => {
  const observer = await observe(t)
  const { isBlocked, isTunneled, leaks } = observer
  const up = () => shell(tunnel(server, 2)).then(() => follow(page, 'Add the routes'))
  await follow(page, 'Through a VPN interface of the host')
  await follow(page, 'Create the network')
  await startListed('tunneled')
  await isBlocked('the tunnel is not up yet')
  await up()
  await isTunneled('the VPN is up')
  await eventually(t, async () => (await engine.status()).problems, [])
  await shell('ip link delete wg0')
  await disrupt(t, observer)
  await up()
  await isTunneled('the VPN is up again')
  await shell('ip link delete wg0')

  await network(
    'twin',
    '--ipam-driver=midonet',
    '--subnet=10.7.0.0/24',
    '--ipv6',
    '--subnet=fd00:7::/64',
  )
  await engine.sleeper('translated', 'tunneled', '--dns=10.8.0.1')
  await isBlocked('the network is in NAT mode', 'translated')

  await engine.sleeper('careless', 'tunneled')
  await attempt('careless')
  const { Version } = await engine.askDocker<{ Version: string }>('/version')
  const hasLeaked = (await leaks()).some((line) => line.includes('secret.example'))
  t.is(hasLeaked, Number.parseInt(Version, 10) >= 28, 'the warning about --dns is accurate')

  await shell('nft delete table inet vpn')
  t.is(await attempt('app'), 4, 'without the kill switch, the traffic leaves')
  t.regex((await leaks()).join('\n'), /> 2001:db8:1::1\.443/)
})
