/** A forwarder on a kernel datapath with many real interfaces: bursts of first packets, and large floods. */
import { execFileSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import type { ExecutionContext, TestFn } from 'ava'
import { tunnelDevices } from '../../../core/worker/tunnel.ts'
import type { Datapath } from '../../../datapath/datapath.ts'
import { NetlinkSocket } from '../../../datapath/linux/netlink.ts'
import { openLinks, routeProtocol } from '../../../datapath/linux/rtnetlink.ts'
import { Forwarder } from '../../../forwarder/forwarder.ts'
import { formatMac } from '../../../packet/address.ts'
import { floodBit } from '../../../simulator/device/tunnel-key.ts'
import { host, type Item, put, Topology } from '../../forwarder/world.ts'
import { frame } from '../../packet/frame.ts'
import { eventually } from '../../wait.ts'
import { enterFreshNetwork, TapPort } from '../datapath/tap-port.ts'
import { slowness } from '../slowness.ts'

const mac = (n: number) => formatMac(0x0200_0000_0000 + n)
const range = (length: number) => Array.from({ length }, (_, n) => n)
const bridge = put('bridge', { id: 'br', adminUp: true })

function portOn(owner: string, id: string, station?: number): readonly Item[] {
  const stations = station === undefined ? [] : [{ mac: mac(station), addresses: [] }]
  const key = owner === host ? {} : { tunnelKey: station ?? 0 }
  return [
    put('port', { id, kind: 'bridge', bridge: 'br', adminUp: true, stations }),
    put('binding', { id, host: owner, interface: id, ...key }),
  ]
}

/** Starts an agent's forwarder. `clock.aheadMs` moves its time forward. */
function start(t: ExecutionContext, datapath: Datapath, items: readonly Item[]) {
  const links = new NetlinkSocket(routeProtocol)
  t.teardown(() => links.close())
  const clock = { aheadMs: 0 }
  const now = () => performance.now() + clock.aheadMs
  const forwarder = new Forwarder({ datapath, host, now, epoch: 1, tunnels: tunnelDevices(links) })
  forwarder.apply(new Topology().put(...items))
  forwarder.adopt()
  return { forwarder, clock }
}

/** Returns the names of the rtnetlink requests that `work` makes. */
function requestsDuring(work: () => void): readonly string[] {
  const { query } = NetlinkSocket.prototype
  const names: string[] = []
  NetlinkSocket.prototype.query = function (name, ...rest) {
    names.push(name)
    return query.call(this, name, ...rest)
  }
  try {
    work()
  } finally {
    NetlinkSocket.prototype.query = query
  }
  return names
}

/** Declares the test of bursts. `open` opens the datapath in the thread's network namespace. */
export function testBursts(test: TestFn, open: () => Datapath): void {
  test.serial('bursts of first packets lose only their own, and are a problem', (t) => {
    t.timeout(60_000 * slowness)
    enterFreshNetwork()
    const noisy = range(6).map((n) => new TapPort(`noisy${n}`))
    const [quiet, server] = [new TapPort('quiet'), new TapPort('server')]
    const datapath = open()
    t.teardown(() => datapath.close())
    const { forwarder, clock } = start(t, datapath, [
      bridge,
      ...[...noisy, quiet].flatMap(({ name }) => portOn(host, name)),
      ...portOn(host, 'server', 1),
    ])
    t.deepEqual(forwarder.status().problems, [])
    // Each source address is a new flow. The agent reads nothing meanwhile, as on an overloaded host.
    const packet = frame(`eth(src=${mac(0)},dst=${mac(1)}),eth_type(0x88b5)`)
    const send = (tap: TapPort, source: number) => {
      new DataView(packet.buffer, packet.byteOffset).setUint32(8, source)
      tap.send(packet)
    }
    for (const [at, tap] of noisy.entries())
      for (const n of range(at === 0 ? 20_000 : 2_000)) send(tap, ((at + 1) << 16) + n)
    for (const n of range(4)) send(quiet, 0x7f_0000 + n)
    const sources: number[] = []
    const requests = requestsDuring(() => {
      while (sources.length < 1_000 && forwarder.round(64) > 0)
        sources.push(...server.take().map((sent) => sent.frame[9] ?? 0))
    })
    t.is(sources.filter((source) => source === 0x7f).length, 4, 'among the first 1,000 of 30,000')
    t.deepEqual(requests, [])
    const [problem, ...others] = forwarder.status().problems
    t.deepEqual(others, [])
    t.true(problem?.code === 'upcalls-lost' && problem.count > 0, JSON.stringify(problem))
    const blamed = problem?.code === 'upcalls-lost' ? problem.ports : []
    t.true(blamed.includes('noisy0') && !blamed.includes('quiet'), blamed.join())
    clock.aheadMs = 61_000
    t.deepEqual(forwarder.status().problems, [])
  })
}

/** The size of a network, and the family of the underlay. */
export interface FloodSize {
  readonly ports: number
  readonly hosts: number
  readonly family: 4 | 6
}

/** Creates the interfaces. Two senders are TAP devices, and all other hosts are behind the TAP device `under`. */
function buildNetwork({ ports, hosts, family }: FloodSize) {
  enterFreshNetwork()
  const senders = [new TapPort('send0'), new TapPort('send1')] as const
  const underlay = new TapPort('under')
  const links = openLinks()
  const veths = range(ports - senders.length)
  for (const n of veths) {
    links.createVeth({ name: `port${n}`, peerName: `peer${n}`, mtu: 1500 })
    links.setUp(`peer${n}`)
  }
  const address = (n: number) => (family === 4 ? `172.16.${n >> 8}.${n & 255}` : `fd00::${n}`)
  if (family === 6) writeFileSync('/proc/sys/net/ipv6/conf/under/disable_ipv6', '0')
  links.addAddress('under', `${address(1)}/16`)
  links.close()
  const others = range(hosts).map((n) => ({ id: `h${n}`, address: address(n + 2), key: 5_000 + n }))
  const neighbors = others.map(
    (neighbor) => `neighbor add ${neighbor.address} lladdr ${mac(9)} dev under\n`,
  )
  execFileSync('ip', ['-batch', '-'], { input: neighbors.join('') })
  const items = [
    bridge,
    put('tunnelZone', { id: 'zone', encapsulation: 'vxlan' }),
    ...[{ id: host, address: address(1) }, ...others].flatMap(({ id, address: own }) => [
      put('host', { id, name: id }),
      put('hostAlive', { id, since: '2026-01-01T00:00:00Z' }),
      put('zoneMember', { id: `zone_${id}`, zone: 'zone', host: id, address: own }),
    ]),
    ...senders.flatMap(({ name }, n) => portOn(host, name, n + 1)),
    ...veths.flatMap((n) => portOn(host, `port${n}`, n + 10)),
    ...others.flatMap(({ id, key }) => portOn(id, `remote-${id}`, key)),
  ]
  return { senders, underlay, items }
}

/** Returns the distinct numbers of packets that the peers of the veths have received. */
function receivedByPeers(): readonly number[] {
  const lines = readFileSync('/proc/thread-self/net/dev', 'utf8')
  const counts = [...lines.matchAll(/peer\d+:\s*\d+\s+(\d+)/g)].map(([, packets]) =>
    Number(packets),
  )
  return [...new Set(counts)]
}

/** Returns the number of flood copies on the underlay, and of their distinct destinations and keys. */
function tunneled(underlay: TapPort, family: 4 | 6): readonly number[] {
  const [dstAt, udpAt] = family === 4 ? [30, 34] : [38, 54]
  const copies = underlay.take().flatMap(({ frame: sent }) => {
    const bytes = Buffer.from(sent)
    const isVxlan = bytes.length > udpAt + 16 && bytes.readUInt16BE(udpAt + 2) === 4789
    const key = isVxlan ? bytes.readUIntBE(udpAt + 12, 3) : 0
    const isBroadcast = isVxlan && bytes[udpAt + 16] === 0xff && (key & floodBit) !== 0
    return isBroadcast ? [{ dst: bytes.toString('hex', dstAt, udpAt), key }] : []
  })
  const distinct = (field: 'dst' | 'key') => new Set(copies.map((copy) => copy[field])).size
  return [copies.length, distinct('dst'), distinct('key')]
}

/** Declares the test of a flood. `open` opens the datapath in the thread's network namespace. */
export function testFlood(test: TestFn, open: () => Datapath, size: FloodSize): void {
  const { ports, hosts, family } = size
  const title = `a broadcast to ${ports} ports and ${hosts} hosts over IPv${family} stays in the kernel`
  test.serial(title, async (t) => {
    t.timeout(300_000 * slowness)
    const { senders, underlay, items } = buildNetwork(size)
    let datapath = open()
    t.teardown(() => datapath.close())
    const { forwarder } = start(t, datapath, items)
    let sent = 0
    const broadcast = async (from: 0 | 1, handle: () => unknown = () => {}) => {
      const header = `eth(src=${mac(from + 1)},dst=ff:ff:ff:ff:ff:ff),eth_type(0x0800)`
      senders[from].send(
        frame(
          `${header},ipv4(src=10.0.0.${from + 1},dst=10.0.255.255,proto=17,ttl=1),udp(src=1,dst=2)`,
        ),
      )
      handle()
      await eventually(t, receivedByPeers, [++sent])
      t.deepEqual(tunneled(underlay, family), [hosts, hosts, hosts])
      t.deepEqual(
        senders.map((tap) => tap.take().length),
        from === 0 ? [0, 1] : [1, 0],
      )
    }
    for (const from of [0, 1] as const) await broadcast(from, () => t.is(forwarder.round(64), 1))
    t.like(forwarder.status(), { refused: {}, executeFailures: 0, pendingPorts: 0 })
    for (const from of [0, 1] as const) await broadcast(from, () => t.is(forwarder.round(64), 0))
    datapath.close()
    await broadcast(0)
    datapath = open()
    const next = start(t, datapath, items).forwarder
    await broadcast(1, () => t.is(next.round(64), 0, 'the next agent has adopted the flow'))
  })
}
