/** The `ct` connection table of the eBPF datapath, on the running kernel. */

import test from 'ava'
import { type EbpfDatapath, openEbpfDatapath } from '../../../datapath/ebpf/ebpf-datapath.ts'
import { closedMax, portsMax } from '../../../datapath/ebpf/layout.ts'
import { writeU16, writeU32 } from '../../../packet/bytes.ts'
import { provisionalMax } from '../../../packet/connection-life.ts'
import { tpDst, tpPorts } from '../../../packet/key-fields.ts'
import { tcpAck, tcpFin, tcpRst, tcpSyn } from '../../../packet/tcp.ts'
import { parseKey } from '../../../packet/text.ts'
import { MemoryDatapath } from '../../datapath/memory-datapath.ts'
import { memoryWorld } from '../../datapath/memory-world.ts'
import { keyOf, type Net, type World } from '../../datapath/net.ts'
import { anyCtTraffic, CtNet, testCt, testOwnTable } from '../../datapath/suite-ct.ts'
import { testTcp } from '../../datapath/suite-tcp.ts'
import { tcp, turned, udp } from '../../datapath/suite-track.ts'
import { isFullSize, scaled, seed, soakMs } from '../../effort.ts'
import fc from '../../fast-check.ts'
import { cpuChooser, stayOnOneCpu } from '../../lab/datapath/cpu-affinity.ts'
import { enterFreshNetwork, TapPort } from '../../lab/datapath/tap-port.ts'
import { fromHex } from '../../packet/captures.ts'

const numRuns = scaled(100)
const there = { src: '10.0.0.1', dst: '10.0.0.2', srcPort: 40_000, dstPort: 443 }

enterFreshNetwork()
const names = ['mda', 'mdb', 'mdc']
const taps = names.map((name) => new TapPort(name))
let current: EbpfDatapath = openEbpfDatapath()

function worldOf(datapath: EbpfDatapath): World {
  return {
    datapath,
    interfaces: names,
    send: (name, frame) => taps.find((tap) => tap.name === name)?.send(frame),
    take: () => taps.flatMap((tap) => tap.take().map(({ frame }) => ({ name: tap.name, frame }))),
    reopen() {
      current = openEbpfDatapath()
      return worldOf(current)
    },
  }
}

/** The one datapath, without flows and packets under way. */
function restore(): World {
  for (const { id } of [...current.flows()]) current.remove(id)
  while (current.receive(1000, () => {}) > 0);
  return worldOf(current)
}

/** The same with an empty table of this size. */
function withTable(connectionLimit: number): CtNet {
  for (const { number } of current.ports()) current.removePort(number)
  current.close()
  current = openEbpfDatapath({ sizes: { connections: connectionLimit } })
  return new CtNet(worldOf(current))
}

function install(net: Net, port: number, match: string, actions: string): number {
  return net.install(parseKey(`in_port(${net.port(port)})${match}`), net.actions(actions))
}

testCt(test, restore)

test.serial('an ACK commits a connection unless the action needs a SYN', (t) => {
  const cases = [
    ['commit', tcpAck, 'established reply'],
    ['commit,needs_syn', tcpAck, 'new'],
    ['commit,needs_syn', tcpSyn, 'established reply'],
  ] as const
  for (const [words, flags, state] of cases) {
    const ct = new CtNet(restore())
    t.is(ct.through(`${words},origin=1`, tcp(there, flags))?.state, 'new')
    t.like(
      [...current.flows()][0]?.actions?.[0],
      ct.net.actions(`ct(${words},zone=${ct.zone})`)[0] ?? {},
    )
    t.is(ct.through('', tcp(turned(there), flags | tcpAck))?.state, state, `${words} ${flags}`)
  }
})

test.serial('the kernel chooses the member that a trace predicts, also after a change', (t) => {
  const ct = new CtNet(restore())
  const chosen = new Map<string, number[]>()
  for (const count of [2, 4]) {
    const numbers = [1, 2, 3, 4].slice(0, count)
    const table = {
      members: new Map(
        numbers.map((port) => [port, { address: Uint32Array.of(0x0a09_0001, 0, 0, 0), port }]),
      ),
      slots: Uint32Array.from({ length: 1024 }, (_, at) => 1 + (at % count)),
    }
    current.pools?.set(7, table)
    for (const [at, kind] of ['pool', 'sticky'].entries()) {
      const members = Array.from({ length: 40 }, (_, client) => {
        const packet = udp({ ...there, src: `10.0.1.${client}`, srcPort: 40_000 + count + at })
        const key = keyOf(packet, 0)
        const tuple = { src: key.slice(10, 14), dst: key.slice(14, 18), ports: tpPorts(key) }
        const predicted = current.pools?.predict(
          { id: 7, bits: 10, isSticky: at === 1 },
          table,
          tuple,
        )
        const member = tpDst(
          keyOf(fromHex(ct.through(`commit,nat,${kind}=7/10`, packet)?.packet ?? ''), 0),
        )
        t.is<unknown, unknown>(member, predicted)
        return member
      })
      chosen.set(`${kind} ${count}`, members)
    }
  }
  t.is(new Set(chosen.get('pool 4')).size, 4)
  t.deepEqual(chosen.get('sticky 4'), chosen.get('sticky 2'))
  current.pools?.set(7, undefined)
  t.is(ct.through('commit,nat,pool=7/10', udp(there))?.state, 'new')
})

test.serial('a full table of affinities is reported, and loses those of removed pools', (t) => {
  const { pools } = current
  for (let client = 0; pools?.isFull === false; client++)
    pools.addAffinity({ pool: 8, client: Uint32Array.of(client, 0, 0, 0), member: 1 })
  t.is([...(pools?.affinities() ?? [])].length, 65_536)
  pools?.sweep(3_600_000)
  t.deepEqual([pools?.isFull, [...(pools?.affinities() ?? [])].length], [false, 0])
})

testOwnTable(test, restore)
testTcp(test, restore)

test.serial(`ct treats random packets like the reference table (SEED=${seed})`, (t) => {
  t.timeout(600_000)
  const states = new Set<string | undefined>()
  const property = fc.property(anyCtTraffic, (steps) => {
    const ours = new CtNet(restore())
    const plain = new CtNet(memoryWorld(new MemoryDatapath()))
    for (const { words, packet } of steps) {
      const [got, expected] = [ours, plain].map((network) => network.through(words, packet))
      if (JSON.stringify(got) !== JSON.stringify(expected))
        throw new Error(`${words}: ${JSON.stringify({ got, expected })}`)
      states.add(got?.state)
    }
  })
  const wanted = [undefined, 'established reply dstNat', 'related reply srcNat']
  const missing = () => wanted.filter((state) => !states.has(state))
  // The cases of one seed can miss a rare state, so those of the next seeds are added until all have occurred.
  for (let more = 0; more < 5 && missing().length > 0; more++)
    fc.assert(property, {
      numRuns,
      seed: seed + more,
      // An emulated machine needs more than the usual time.
      interruptAfterTimeLimit: Math.max(soakMs / 2, 300_000),
    })
  t.deepEqual(missing(), [])
})

test.serial('a connection from an endpoint to itself keeps its port, in both tables', (t) => {
  const self = { src: '10.0.0.1', dst: '10.0.0.1', srcPort: 2, dstPort: 2 }
  for (const ct of [new CtNet(restore()), new CtNet(memoryWorld(new MemoryDatapath()))]) {
    ct.through('commit', tcp(self, tcpSyn))
    ct.through('', tcp(self, tcpAck | tcpRst))
    t.is(ct.through('commit,nat(src=10.0.0.1:1-2)', tcp(self, tcpSyn))?.state, 'new')
  }
})

test.serial('a translation whose reply entry was evicted is created again', (t) => {
  const ct = new CtNet(restore())
  const snat = 'commit,nat(src=10.0.9.9:5)'
  const reply = tcp(turned({ ...there, src: '10.0.9.9', srcPort: 5 }), tcpSyn | tcpAck)
  ct.through(snat, tcp(there, tcpSyn))
  const found = current.connections.find(reply, ct.zone) ?? t.fail('not found')
  // Only the reply's key of this other connection exists.
  const elsewhere = found.key.map((word, at) => (at === 1 ? word + 1 : word))
  current.connections.remove({ ...found, key: elsewhere })
  t.is(ct.through('nat', reply)?.state, 'invalid')
  for (const _ of [1, 2]) ct.through(snat, tcp(there, tcpSyn))
  t.is(ct.through('nat', reply)?.state, 'established reply dstNat')
})

test.serial('limits of ports that went while no agent ran make room for new ones', (t) => {
  for (let zone = 1; zone <= 2 * portsMax + 1; zone++) current.connections.limit(zone, 5)
  t.is(current.connections.use(2 * portsMax + 1), undefined)
  current.close()
  worldOf(current).reopen()
  current.connections.limit(2 * portsMax + 1, 5)
  t.like(current.connections.use(2 * portsMax + 1), { live: 0, refused: 0 })
})

test.serial('a silent connection outlasts any number of short ones, without the agent', (t) => {
  t.timeout(600_000)
  const ct = withTable(4 * closedMax)
  const { net, zone } = ct
  const snat = 'commit,nat(src=10.0.9.9:1024-65535)'
  current.connections.sweep()
  ct.through(`${snat},owner=1`, udp(there))
  for (const { id } of [...current.flows()]) current.remove(id)
  install(net, 1, '', `ct(${snat},zone=${zone}),recirc(1)`)
  const passed = install(net, 1, ',recirc_id(1),ct_state(0x40/0x50)', 'drop')
  const packets = [tcp(there, tcpSyn), tcp(there, tcpAck | tcpRst)]
  // Three times as many as the server's port has sources.
  const count = 200_000
  for (let index = 0; index < count; index++)
    for (const packet of packets) {
      writeU16(packet, 28, index >>> 15)
      writeU16(packet, 34, 1024 + (index & 0x7fff))
      net.send(1, packet)
    }
  t.is(net.stats(passed)[0], 2 * count, 'none was refused')
  const answer = udp(turned({ ...there, src: '10.0.9.9' }))
  t.is(ct.through('nat', answer)?.state, 'established reply dstNat')
})

test.serial('a closing connection is not evicted by the ring slot of its predecessor', (t) => {
  t.timeout(120_000)
  stayOnOneCpu(t)
  const ct = withTable(8 * closedMax)
  const { net, zone } = ct
  const snat = 'commit,nat(src=10.0.9.9:1024-65535)'
  const back = turned({ ...there, src: '10.0.9.9' })
  const openAndClose = (): void => {
    ct.through(snat, tcp(there, tcpSyn))
    ct.through('nat', tcp(back, tcpSyn | tcpAck))
    ct.through('nat', tcp(back, tcpFin | tcpAck))
    ct.through(snat, tcp(there, tcpFin | tcpAck))
  }
  /** Each takes two places among the closed ones. */
  const closeOthers = (count: number): void => {
    for (const { id } of [...current.flows()]) current.remove(id)
    install(net, 1, '', `ct(${snat},zone=${zone}),recirc(1)`)
    install(net, 1, ',recirc_id(1)', 'drop')
    const packets = [tcpSyn, tcpAck | tcpRst].map((flags) => tcp({ ...there, dstPort: 80 }, flags))
    for (let index = 0; index < count; index++)
      for (const packet of packets) {
        writeU16(packet, 34, 1024 + index)
        net.send(1, packet)
      }
    for (const { id } of [...current.flows()]) current.remove(id)
  }
  const lastAck = () => ct.through('nat', tcp(back, tcpAck))?.state
  openAndClose()
  closeOthers(closedMax / 2 - 1)
  openAndClose()
  t.is(lastAck(), 'established reply dstNat')
  closeOthers(closedMax / 2)
  t.is(lastAck(), 'new', 'in its own turn it goes')
})

test.serial('SYN floods on two CPUs stay within the bound on half-open connections', async (t) => {
  const count = 200_000
  const { net, zone } = withTable(4 * count)
  const flow = install(net, 0, '', `ct(commit,zone=${zone}),recirc(1)`)
  install(net, 0, ',recirc_id(1)', 'drop')
  const flood = (at: number) => taps[0]?.flood(tcp(there, tcpSyn), 0x0b00_0000 + at * count, count)
  await Promise.all([0, 1].map(flood))
  t.true((net.stats(flow)[0] ?? 0) >= 2 * count)
  // A connection has two entries. A CPU that pauses for a whole turn of the ring can still share its slot.
  const excess = current.connections.count() - provisionalMax / 2
  t.true(Math.abs(excess) <= 8, `${excess} beyond the bound`)
})

test.serial('a table that is filled to its limit loses no connection', (t) => {
  t.timeout(900_000)
  const count = isFullSize ? 1_000_000 : 50_000
  // Each is translated, and so takes two places.
  const { net, zone } = withTable(2 * count)
  // Half-open connections without an owner would evict each other.
  install(net, 0, '', `ct(commit,zone=${zone},owner=1,nat(dst=10.0.9.9)),recirc(1)`)
  install(net, 1, '', `ct(zone=${zone},nat),recirc(1)`)
  const asked = install(net, 0, ',recirc_id(1),ct_state(0x81/0x91)', 'drop')
  const answered = install(net, 1, ',recirc_id(1),ct_state(0x4a/0x5a)', 'drop')
  const packets = [tcp(there, tcpSyn), tcp(turned({ ...there, dst: '10.0.9.9' }), tcpSyn | tcpAck)]
  const useCpu = cpuChooser(t)
  for (const [port, packet] of packets.entries())
    for (let index = 0; index < count; index++) {
      // The first CPU keeps part of a batch, which the sweeps must not add to the table's count.
      if (index <= 4) useCpu(index < 4 ? 1 : 0)
      // Without this sign of an agent, half-open connections would evict each other too.
      if (index % 1_000 === 0) current.connections.sweep()
      writeU32(packet, port === 0 ? 26 : 30, 0x0b00_0000 + index)
      net.send(port, packet)
    }
  t.deepEqual([net.stats(asked)[0], net.stats(answered)[0]], [count, count])
  t.is(current.connections.count(), count)
})
