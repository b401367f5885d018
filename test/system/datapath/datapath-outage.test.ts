/** The connection table of the eBPF datapath when peers or the agent disappear. */
import test from 'ava'
import { type EbpfDatapath, openEbpfDatapath } from '../../../datapath/ebpf/ebpf-datapath.ts'
import { writeU16 } from '../../../packet/bytes.ts'
import { provisionalMax } from '../../../packet/connection-life.ts'
import { tcpSyn } from '../../../packet/tcp.ts'
import type { World } from '../../datapath/net.ts'
import { Peers } from '../../datapath/segment.ts'
import { CtNet } from '../../datapath/suite-ct.ts'
import { TrackedNet, tcp, udp } from '../../datapath/suite-track.ts'
import { enterFreshNetwork, TapPort } from '../../lab/datapath/tap-port.ts'

const there = { src: '10.0.0.1', dst: '10.0.0.2', srcPort: 40_000, dstPort: 443 }

enterFreshNetwork()
const names = ['mda', 'mdb', 'mdc']
const taps = names.map((name) => new TapPort(name))
/** The time by which the agent's clock is ahead of the kernel's. */
let aheadMs = 0
const now = () => Number(process.hrtime.bigint()) / 1e6 + aheadMs
const open = () => openEbpfDatapath({ sizes: { connections: 4 * provisionalMax }, now })
let current: EbpfDatapath = open()

function worldOf(): World {
  return {
    datapath: current,
    interfaces: names,
    send: (name, frame) => taps.find((tap) => tap.name === name)?.send(frame),
    take: () => taps.flatMap((tap) => tap.take().map(({ frame }) => ({ name: tap.name, frame }))),
    reopen: worldOf,
  }
}

test.beforeEach(() => {
  aheadMs = 0
  for (const { id } of [...current.flows()]) current.remove(id)
})

const handshake = [
  ['there', 'syn'],
  ['back', 'synAck'],
  ['there', 'ack'],
] as const

function trackerOf(tracker: 'track' | 'ct') {
  const net = tracker === 'track' ? new TrackedNet(worldOf()) : new CtNet(worldOf())
  const send = (way: 'there' | 'back', packet: Uint8Array) => {
    // A network card fills a short frame, which must not count as data.
    const padded = Uint8Array.from(
      { length: Math.max(60, packet.length) },
      (_, at) => packet[at] ?? 0,
    )
    if (net instanceof TrackedNet) net.passes(way, padded)
    else net.through(way === 'there' ? 'commit,nat(dst=10.0.0.2)' : 'nat', padded)
  }
  const countAfter = (seconds: number) => {
    aheadMs = seconds * 1000
    for (let step = 0; step < 100; step++) current.connections.sweep()
    return [...current.connections.list()].filter(({ zone }) => zone === net.zone).length
  }
  return { send, countAfter }
}

for (const tracker of ['track', 'ct'] as const) {
  test.serial(`${tracker} forgets a connection with unacknowledged data after 300 s`, (t) => {
    const { send, countAfter } = trackerOf(tracker)
    for (const [srcPort, sender] of [undefined, 'there', 'back'].entries()) {
      const peers = new Peers({ ...there, srcPort: 1 + srcPort })
      for (const [way, kind] of handshake) send(way, peers.send(way, kind))
      const late = peers.send('there', 'ack')
      send('back', peers.send('back', 'ack', 100))
      send('there', peers.send('there', 'ack'))
      send('there', late)
      if (sender === 'there' || sender === 'back') send(sender, peers.send(sender, 'ack', 10))
    }
    // An idle table is swept every 30 seconds.
    t.deepEqual([290, 321, 400_000].map(countAfter), [3, 1, 1])
  })

  test.serial(`${tracker} keeps a half-closed connection for an hour if its peer exists`, (t) => {
    const { send, countAfter } = trackerOf(tracker)
    let srcPort = 0
    for (const closer of ['there', 'back'] as const)
      for (const isAcknowledged of [true, false]) {
        const peers = new Peers({ ...there, srcPort: ++srcPort })
        for (const [way, kind] of handshake) send(way, peers.send(way, kind))
        send(closer, peers.send(closer, 'fin', 10))
        const other = closer === 'there' ? 'back' : 'there'
        if (isAcknowledged) send(other, peers.send(other, 'ack'))
      }
    t.deepEqual([290, 321, 3_590, 3_621].map(countAfter), [4, 2, 2, 0])
  })
}

test.serial('a full limit does not outlive the agent', (t) => {
  const net = new TrackedNet(worldOf())
  current.connections.limit(net.zone, 2)
  current.connections.count()
  const opens = (srcPort: number) => net.passes('there', tcp({ ...there, srcPort }, tcpSyn))
  t.deepEqual([1, 2, 3].map(opens), [true, true, false])
  current.close()
  t.true(opens(4))
  current = open()
  current.connections.limit(net.zone, undefined)
})

test.serial('without the agent, short connections never evict an idle one', (t) => {
  t.timeout(600_000)
  const net = new TrackedNet(worldOf())
  const peers = new Peers(there)
  for (const [way, kind] of handshake) net.passes(way, peers.send(way, kind))
  current.close()
  const request = udp(there)
  // These are five times as many as the table has room for.
  for (let index = 0; index < 10 * provisionalMax; index++) {
    writeU16(request, 28, index >>> 15)
    writeU16(request, 34, 1024 + (index & 0x7fff))
    net.net.send(0, request)
    if (index % 256 === 0) net.net.take()
  }
  net.net.take()
  t.true(net.passes('back', peers.send('back', 'ack', 10)))
  current = open()
})
