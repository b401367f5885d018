/**
 * Tests of DHCP, path MTU, trace requests and QoS with real sockets. Network namespaces are the endpoints.
 *
 *   a: eth0 ═ va ── bridge red ── router ── bridge blue ── vb ═ eth0 :b
 *                   MTU 1500                MTU 1400
 */

import { writeFileSync } from 'node:fs'
import type { TestFn } from 'ava'
import { waitFor } from '../../wait.ts'
import { ping } from '../stage/station.ts'
import { type Machine, type Named, Stage, StageError } from '../stage.ts'

export interface SuiteOptions {
  readonly datapath: string
  readonly open: () => Promise<Machine>
  /** True if the datapath supports meters and the machine is fast enough to test them. */
  readonly meters: boolean
}

/** The udhcpc script, which configures the interface and prints the lease. */
const leaseScript = `#!/bin/sh
case "$1" in
  deconfig) ip link set "$interface" up ;;
  nak) echo "nak" ;;
  bound|renew)
    ip addr flush dev "$interface"
    ip addr add "$ip/$mask" dev "$interface"
    [ -z "$mtu" ] || ip link set "$interface" mtu "$mtu"
    echo "address $ip/$mask dns $dns mtu $mtu name $hostname routes $staticroutes"
    set -- $staticroutes
    while [ -n "$1" ]; do ip route replace "$1" via "$2" onlink dev "$interface"; shift 2; done ;;
esac
`

const red = { gateway: '10.1.0.1', mac: '02:00:00:00:00:f1' }
const blue = { gateway: '10.2.0.1', mac: '02:00:00:00:00:f2' }
const stations = { a: '02:00:00:00:00:0a', b: '02:00:00:00:00:0b' } as const

export class ServiceStage extends Stage {
  #port = 7000

  constructor(machine: Machine, datapath: string) {
    super(machine, datapath)
    writeFileSync(`${this.dir}/lease`, leaseScript, { mode: 0o755 })
  }

  lease(station: keyof typeof stations): Promise<string> {
    const wants = '-O staticroutes -O mtu -O hostname'
    return this.in(
      station,
      `busybox udhcpc -i eth0 -f -q -n -t 60 -T 1 ${wants} -s ${this.dir}/lease`,
    )
  }

  furnish(): Promise<void> {
    return furnish(this)
  }

  /** Gives both stations their addresses, routes and MTUs by DHCP. @throws StageError */
  async configure(): Promise<void> {
    for (const station of ['a', 'b'] as const) {
      const output = await this.lease(station)
      if (!output.includes('address ')) throw new StageError(`station ${station}: ${output}`)
    }
  }

  /** Applies a QoS policy to the traffic of station a, or none. */
  async setQos(policy: object | undefined): Promise<void> {
    if (policy !== undefined) await this.put('qosPolicy', { id: 'qos', ...policy })
    await this.ask('PATCH', '/v1/port/a', { qosPolicy: policy === undefined ? null : 'qos' })
  }

  /** The bytes that arrived in a test of an iperf3 client with these options in station a. */
  async transfer(options: string): Promise<{ readonly bytes: number; readonly seconds: number }> {
    // A new server each time: between two clients, iperf3 closes its listening socket for a moment.
    const port = ++this.#port
    this.spawn('ip', 'netns', 'exec', 'b', 'iperf3', '-s', '-1', '-p', `${port}`)
    await waitFor('iperf3 to listen', () => this.in('b', `ss -Hltn sport = ${port}`), /LISTEN/)
    const output = await this.in('a', `iperf3 -J -c 10.2.0.10 -p ${port} ${options}`)
    if (!output.endsWith('}\n')) throw new StageError(`iperf3 ${options}: ${output}`)
    const { end } = JSON.parse(output)
    return end.sum_received ?? end.sum
  }
}

async function furnish(stage: ServiceStage): Promise<void> {
  for (const [index, [name, mac]] of Object.entries(stations).entries()) {
    await stage.addStation(name)
    await stage.sh(`ip link add v${name} type veth peer name eth0 netns ${name}`)
    await stage.sh(`ip link set v${name} up; ip -n ${name} link set eth0 address ${mac} up`)
    await stage.sh(`ip -n ${name} link set lo up`)
    await stage.place(`v${name}`, index)
  }
  await stage.startAgent()
  const operations: unknown[] = []
  const put = (kind: string, value: Named) =>
    operations.push({ op: 'put', kind, id: value.id, value })
  put('router', { id: 'r', adminUp: true })
  for (const [bridge, station, link, mtu] of [
    ['red', 'a', red, 1500],
    ['blue', 'b', blue, 1400],
  ] as const) {
    const net = link.gateway.replace(/1$/, '0/24')
    put('bridge', { id: bridge, adminUp: true, mtu })
    const own = { id: station, kind: 'bridge', bridge, adminUp: true }
    put('port', own)
    const host = await stage.hostOf(`v${station}`).id()
    put('binding', { id: station, host, interface: `v${station}` })
    const inner = { id: `${bridge}-r`, kind: 'bridge', bridge, adminUp: true, peer: `r-${bridge}` }
    put('port', inner)
    const outer = { id: `r-${bridge}`, kind: 'router', router: 'r', adminUp: true, peer: inner.id }
    put('port', { ...outer, mac: link.mac, addresses: [`${link.gateway}/24`] })
    const subnet = { id: bridge, bridge, enabled: true, subnet: net, gateway: link.gateway }
    const routes = [{ dst: '10.9.0.0/16', gateway: link.gateway.replace(/1$/, '9') }]
    put('dhcpSubnet', { ...subnet, dnsServers: ['10.1.0.53'], routes })
    const address = link.gateway.replace(/1$/, '10')
    const client = { id: station, subnet: bridge, mac: stations[station], name: `web-${station}` }
    put('dhcpHost', { ...client, address })
  }
  await stage.ask('POST', '/v1/transaction', { operations })
}

/** Declares the tests. */
export function testServices(test: TestFn, { datapath, open, meters }: SuiteOptions): void {
  let stage: ServiceStage
  test.before(async () => {
    stage = new ServiceStage(await open(), datapath)
    await stage.furnish()
  })
  test.after.always(async () => {
    await stage?.close()
  })

  test.serial('a real client gets address, routes, name servers, MTU and name', async (t) => {
    t.regex(
      await stage.lease('a'),
      /address 10\.1\.0\.10\/24 dns 10\.1\.0\.53 mtu 1500 name web-a routes 10\.9\.0\.0\/16 10\.1\.0\.9 0\.0\.0\.0\/0 10\.1\.0\.1/,
    )
    t.regex(await stage.lease('b'), /address 10\.2\.0\.10\/24 .* mtu 1400/)
    const routes = await stage.sh('ip -n a route')
    t.regex(routes, /default via 10\.1\.0\.1/)
    t.regex(await ping(stage, 'a', '10.2.0.10'), /3 packets received/)
  })

  test.serial('an unknown client gets no lease', async (t) => {
    await stage.sh('ip -n b link set eth0 address 02:00:00:00:00:77')
    const said = await stage.in('b', 'busybox udhcpc -i eth0 -f -q -n -t 2 -T 1 -s /bin/true')
    t.regex(said, /no lease, failing/)
    await stage.sh(`ip -n b link set eth0 address ${stations.b}`)
    t.regex(await stage.lease('b'), /address 10\.2\.0\.10/)
  })

  test.serial(
    'path MTU: TCP discovers it, datagrams are fragmented, and GSO packets pass',
    async (t) => {
      await stage.configure()
      t.teardown(() => stage.in('a', 'echo 0 >/proc/sys/net/ipv4/ip_no_pmtu_disc'))
      // Otherwise b would advertise a small MSS.
      await stage.sh('ip -n b link set eth0 mtu 1500')
      // The count excludes the data that is still in the sender's buffer at the end.
      const { bytes } = await stage.transfer('-n 16M')
      t.true(bytes >= 3_000_000, `${bytes} bytes`)
      t.regex(await stage.sh('ip -n a route get 10.2.0.10'), /mtu 1400/)
      await stage.sh('ip -n a route flush cache')
      await stage.in('a', 'echo 1 >/proc/sys/net/ipv4/ip_no_pmtu_disc')
      t.regex(await ping(stage, 'a', '10.2.0.10', 1460), /3 packets received/)
    },
  )

  test.serial('a trace request records the path of real packets', async (t) => {
    await stage.configure()
    const condition = { protocol: { is: 1 }, dst: { is: '10.2.0.10/32' } }
    const device = { kind: 'router', id: 'r' }
    const request = { id: 'pings', device, condition, limit: 1, enabled: true }
    await stage.put('traceRequest', request)
    t.regex(await stage.cli('trace', '--list'), /pings: router r, 1 left of 1/)
    await stage.in('a', 'busybox ping -c 1 -W 30 10.2.0.10')
    const story = await stage.cli('trace', '--show', 'pings')
    t.regex(story, /router r: connected route via port r-blue/)
    t.regex(await stage.cli('trace', '--list'), /at its limit of 1/)
  })

  if (meters) testLimits(test, () => stage)
}

function testLimits(test: TestFn, stageOf: () => ServiceStage): void {
  test.serial(
    'a bandwidth limit applies to UDP and TCP in each direction, also after the agent is killed',
    async (t) => {
      const stage = stageOf()
      await stage.configure()
      const [kbps, burstKb] = [10_000, 3_000]
      t.teardown(() => stage.setQos(undefined))
      await stage.setQos({ bandwidth: { kbps, burstKb }, outboundBandwidth: { kbps, burstKb } })
      // The token bucket's own bound, which load cannot break. The benchmark `qos` has the lower one.
      const isLimited = async (what: string, options = '') => {
        const startMs = performance.now()
        const kb = (8 * (await stage.transfer(`-t 1 ${options}`)).bytes) / 1000
        const allowedKb = 1.05 * (burstKb + (kbps * (performance.now() - startMs)) / 1000)
        t.true(kb > 0 && kb < allowedKb, `${what}: ${kb} kbit passed, ${allowedKb} are allowed`)
      }
      await isLimited('UDP', '-u -b 50M')
      await isLimited('TCP')
      await isLimited('TCP to the port', '-R')
      await stage.stopAgent('KILL')
      await isLimited('TCP without an agent').finally(() => stage.startAgent())
      await isLimited('TCP with the next agent')
      await isLimited('TCP to the port with the next agent', '-R')
    },
  )

  test.serial('ingress packets get a DSCP mark', async (t) => {
    const stage = stageOf()
    await stage.configure()
    t.teardown(() => stage.setQos(undefined))
    await stage.setQos({ dscp: 46 })
    const chain = 'add chain ip t c { type filter hook input priority 0; }'
    // Only the pings count: a TCP stream of another test may still retransmit.
    const rules = `add table ip t; ${chain}; add rule ip t c icmp type echo-request ip dscp ef counter`
    t.is(await stage.in('b', `nft "${rules}"`), '')
    await ping(stage, 'a', '10.2.0.10')
    t.regex(await stage.in('b', 'nft list ruleset'), /dscp ef counter packets 3 /)
  })
}
