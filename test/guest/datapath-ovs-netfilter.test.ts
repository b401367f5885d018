/** Runs in a guest (test/vm): netfilter-specific connection tracking cases that the shared suites omit. */

import { readFileSync } from 'node:fs'
import test, { type ExecutionContext } from 'ava'
import { type Connections, DatapathError, type Upcall } from '../../datapath/datapath.ts'
import { flag } from '../../datapath/linux/netlink.ts'
import { removeConnections } from '../../datapath/ovs/ct/clean.ts'
import { writeEntry } from '../../datapath/ovs/ct/entry.ts'
import { ConntrackTable, tableMessage } from '../../datapath/ovs/ct/table.ts'
import { zoneRange } from '../../datapath/ovs/ct/zones.ts'
import { Module, removeDatapath } from '../../datapath/ovs/module.ts'
import { writeU16 } from '../../packet/bytes.ts'
import { checksum } from '../../packet/checksum.ts'
import { connectionFlags, idleMs } from '../../packet/connection-life.ts'
import { readField } from '../../packet/flow-key.ts'
import { fragmentFrame } from '../../packet/fragment.ts'
import { tcpAck, tcpFin, tcpSyn } from '../../packet/tcp.ts'
import { parseKey } from '../../packet/text.ts'
import { keyOf, Net, some, type World } from '../datapath/net.ts'
import { Peers } from '../datapath/segment.ts'
import { CtNet } from '../datapath/suite-ct.ts'
import {
  type Ends,
  echo,
  errorAbout,
  TrackedNet,
  tcp,
  turned,
  udp,
} from '../datapath/suite-track.ts'
import { hexOf } from '../packet/captures.ts'
import { type Expected, eventually } from '../wait.ts'
import { restore, restoreForAllKinds } from './ovs-world.ts'

const [a, b, c] = [0, 1, 2]
const there: Ends = { src: '10.0.0.1', dst: '10.0.0.2', srcPort: 40_000, dstPort: 443 }
const back = turned(there)
const from = (srcPort: number): Ends => ({ ...there, srcPort })
const module = new Module('midonet')

function tableOf({ datapath }: World): Connections {
  if (datapath.connections === undefined) throw new DatapathError('EOPNOTSUPP', 'it has no table')
  return datapath.connections
}

/** Lets the table be counted until `read` gives the expected value. */
function countUntil<T>(t: ExecutionContext, world: World, read: () => T, expected: Expected<T>) {
  const countAndRead = () => {
    tableOf(world).sweep()
    return read()
  }
  return eventually(t, countAndRead, expected)
}

function fragmentsOf(ends: Ends): readonly Uint8Array[] {
  const long = new Uint8Array(3_000)
  long.set(udp(ends))
  writeU16(long, 16, long.length - 14)
  writeU16(long, 18, ends.srcPort)
  writeU16(long, 24, 0)
  writeU16(long, 24, checksum(long.subarray(14, 34)))
  writeU16(long, 38, long.length - 34)
  return fragmentFrame(long, 1_100) ?? []
}

test.serial(
  'equivalent flows share hidden flows, which are removed with the last user',
  async (t) => {
    const net = new Net(restore())
    const { datapath } = net.world
    const ids = [1, 2, 3].map((port) =>
      net.install(
        some(udp(from(port)), net.port(b), ['inPort', 'tpSrc']),
        net.actions('check_reply(zone=900,mark=7,else=drop),$c'),
      ),
    )
    t.deepEqual([[...datapath.flows()].length, datapath.counters().flows], [3, 3])
    t.is(module.flows().length, 3 + 2 + 1, 'with one fork, and one zone note')
    for (const id of ids) datapath.remove(id)
    await countUntil(t, net.world, () => module.flows().length, 0)
  },
)

test.serial('zones whose kernel numbers would collide stay separate', (t) => {
  const world = restoreForAllKinds()
  const zones = [0, 1, 2].map((index) => 901 + index * zoneRange.count)
  for (const [index, zone] of zones.entries())
    new TrackedNet(world, zone).passes('there', udp(from(index + 1)))
  world.datapath.close()
  const connections = tableOf(world.reopen())
  for (const [index, zone] of zones.entries()) {
    const verdicts = [1, 2, 3].map((port) => connections.verdict(udp(turned(from(port))), zone, 7))
    t.deepEqual([verdicts.indexOf('reply'), verdicts.lastIndexOf('reply')], [index, index])
  }
})

test.serial('replies pass while no agent runs, and the next agent keeps flows and counts', (t) => {
  const tracked = new TrackedNet(restoreForAllKinds(), 902)
  const { world } = tracked.net
  t.true(tracked.passes('there', udp(there)))
  t.true(tracked.passes('back', udp(back)))
  const shown = ({ datapath }: World) =>
    [...datapath.flows()]
      .map(({ id, key, mask, actions, stats }) => [id, key, mask, actions, stats.packets] as const)
      .toSorted(([x], [y]) => x - y)
  tableOf(world).sweep()
  const [before, inKernel] = [shown(world), module.flows().length]
  world.datapath.close()
  const next = new Net(world.reopen())
  t.deepEqual(shown(next.world), before)
  tableOf(next.world).sweep()
  t.true(module.flows().length <= inKernel, 'the forks of the agent before are gone')
  for (const isRunning of [true, false]) {
    if (!isRunning) next.world.datapath.close()
    for (const packet of [udp(back), udp({ ...back, srcPort: 1 })]) next.send(b, packet)
    t.deepEqual(next.take(), [[c, hexOf(udp(back))]])
  }
  world.reopen()
})

test.serial('an upcall from a reply check has the key of the enclosing flow', (t) => {
  const net = new Net(restore())
  const ip = `in_port(${net.port(b)}),eth_type(0x0800),ipv4(proto=17)`
  net.install(parseKey(ip), net.actions('ct(zone=903,nat),recirc(4)'))
  const check = net.actions('check_reply(zone=904,mark=7,else=userspace),$c')
  net.install(parseKey(`recirc_id(4),ct_state(0x21/0x29),${ip}`), check)
  net.send(b, udp(back))
  const [{ reason, key } = t.fail('it is lost')] = net.receive()
  t.deepEqual([reason, readField(key, 'recirculation')], ['action', 4])
  t.is(readField(key, 'ctState'), 0x21)
  net.world.datapath.execute(udp(back), undefined, net.port(b), check)
  t.deepEqual([net.take(), net.receive()], [[], []], 'sent by the agent it does not come back')
})

test.serial('reply checks work in sequence, after tags and inside a length check', (t) => {
  const net = new Net(restoreForAllKinds())
  const any = (port: number) => some(udp(there), net.port(port), ['inPort'])
  const check = (zone: number) => `check_reply(zone=${zone},mark=7,else=drop)`
  const checks = `${check(905)},push_vlan(vid=7,pcp=0),${check(906)},pop_vlan,set(ipv4(ttl=9))`
  net.install(any(b), net.actions(`check_pkt_len(size=200,gt(drop),le(${checks})),$c`))
  const passed = [905, 906].map((zone) => {
    net.install(any(a), net.actions(`track(zone=${zone},mark=7)`))
    net.send(a, udp(there))
    net.send(b, udp(back))
    return net.take().length
  })
  t.deepEqual(passed, [0, 1])
})

test.serial('later fragments follow the first fragment, whichever flows they match', (t) => {
  const net = new Net(restore())
  const [track, check] = ['track(zone=907,mark=7),$c', 'check_reply(zone=907,mark=7,else=drop),$c']
  const passed = (port: number, ends: Ends, first: string, later: string): number => {
    const fragments = fragmentsOf(ends)
    for (const [index, fragment] of fragments.entries()) {
      const match = some(fragment, net.port(port), ['inPort', 'ipProto', 'ipFrag'])
      net.install(match, net.actions(index === 0 ? first : later))
      net.send(port, fragment)
    }
    return net.take().length
  }
  t.is(passed(b, back, check, check), 0, 'no request was sent')
  t.is(passed(b, back, check, track), 2, 'without the first they are of no use')
  t.is(passed(a, there, track, check), 3)
  t.is(passed(b, back, check, check), 3)
  t.is(passed(b, back, check, '$c'), 3)
  t.is(passed(a, from(1), 'drop', check), 0)
  t.deepEqual(net.receive(), [])
})

test.serial('a datagram that ct has reassembled is fragmented again', (t) => {
  const net = new Net(restoreForAllKinds())
  const { datapath } = net.world
  const snat = net.actions('ct(commit,zone=908,nat(src=10.0.9.9)),recirc(1)')
  net.install(some(udp(there), net.port(a), ['inPort']), snat)
  for (const fragment of fragmentsOf(there)) net.send(a, fragment)
  const onward = net.actions('check_pkt_len(size=1114,gt(drop),le($c))')
  const upcalls = datapath.receive(10, ({ packet, offload, keyComplete }: Upcall) => {
    t.deepEqual([packet.length, keyComplete], [3_000, true])
    datapath.execute(packet, offload, net.port(a), onward)
  })
  t.is(upcalls, 1)
  t.deepEqual(
    net.take().map(([, hex]) => hex.length / 2),
    fragmentsOf(there).map(({ length }) => length),
  )
})

test.serial('flows distinguish DNAT from SNAT', (t) => {
  const net = new Net(restoreForAllKinds())
  const states = (bits: string) => parseKey(`recirc_id(1),ct_state(${bits}/0xc8),eth_type(0x0800)`)
  const ids = [net.install(states('0x80'), net.to(b)), net.install(states('0x40'), net.to(c))]
  const ways = ['dst', 'src'].map((side, index) => {
    const nat = net.actions(`ct(commit,zone=909,nat(${side}=10.0.9.9)),recirc(1)`)
    net.install(some(udp(there), net.port(a), ['inPort']), nat)
    net.send(a, udp(from(index + 1)))
    return net.take()[0]?.[0]
  })
  t.deepEqual(ways, [b, c])
  const read = [...net.world.datapath.flows()].find(({ id }) => id === ids[0])
  t.deepEqual(read && [read.key, read.mask].map((part) => readField(part, 'ctState')), [0x80, 0xc8])
})

test.serial('later packets from the origin are translated too', (t) => {
  const ct = new CtNet(restoreForAllKinds(), 910)
  const led = { ...there, dst: '10.0.9.9' }
  ct.through('commit,nat(dst=10.0.9.9)', udp(there))
  const unanswered = { state: 'new', packet: hexOf(udp(there)) }
  t.deepEqual(ct.through('nat', udp(there)), unanswered, 'before a reply only with commit')
  t.is(ct.through('commit,nat(dst=10.0.9.8)', udp(there))?.packet, hexOf(udp(led)))
  ct.through('nat', udp(turned(led)))
  const error = ct.through('nat', errorAbout(udp(back)) ?? udp(back))
  t.deepEqual(error, {
    state: 'related dstNat',
    packet: hexOf(errorAbout(udp(turned(led))) ?? udp(back)),
  })
})

test.serial('connections have MidoNet’s timeouts and are picked up mid-stream', (t) => {
  const tracked = new TrackedNet(restoreForAllKinds(), 911)
  const connections = tableOf(tracked.net.world)
  const lives = (way: 'there' | 'back', packet: Uint8Array, ms: number): void => {
    t.true(tracked.passes(way, packet))
    const leftMs = connections.find(packet, tracked.zone)?.leftMs ?? 0
    t.true(leftMs <= ms && leftMs > ms - 10_000, `${leftMs} of ${ms} ms`)
  }
  lives('there', udp(there), idleMs.udpNew)
  lives('there', echo(there, true), idleMs.icmp)
  lives('there', tcp(there, tcpSyn), idleMs.tcpNew)
  t.true(tracked.passes('there', tcp(from(1), tcpAck)))
  t.true(tracked.passes('back', tcp(turned(from(1)), tcpAck)))
  t.true(tracked.passes('back', tcp(turned(from(1)), tcpAck | tcpFin)))
  const { replied, finReply, lowBegan } = connectionFlags
  t.is(connections.find(tcp(from(1), tcpAck), tracked.zone)?.flags, lowBegan | replied | finReply)
  const peers = new Peers(from(2))
  lives('there', peers.send('there', 'syn'), idleMs.tcpNew)
  t.true(tracked.passes('back', peers.send('back', 'synAck')))
  t.true(tracked.passes('there', peers.send('there', 'ack')))
  t.true(tracked.passes('there', peers.send('there', 'fin')))
  lives('back', peers.send('back', 'ack'), 3_600_000)
})

test.serial('connections of all kinds survive removal and insertion', (t) => {
  const ct = new CtNet(restoreForAllKinds(), 912)
  const connections = tableOf(ct.net.world)
  const six = { ...there, src: 'fd00::1', dst: 'fd00::2' }
  const cases = [
    ['nat(dst=10.0.9.9:80)', tcp(there, tcpSyn), tcp(there, tcpAck)],
    ['nat(src=10.0.9.9:5)', echo(there, true), echo(there, true)],
    ['nat(src=[fd09::9]:5)', tcp(six, tcpSyn), tcp(six, tcpAck)],
    ['nat(dst=[fd09::9])', echo(six, true), echo(six, true)],
  ] as const
  for (const [nat, first, later] of cases) {
    ct.through(`commit,mark=3,owner=4,${nat}`, first)
    const found = connections.find(first, ct.zone) ?? t.fail(`not found: ${nat}`)
    const answered = { ...found, flags: found.flags | connectionFlags.replied }
    connections.put(answered)
    t.deepEqual({ ...connections.find(first, ct.zone), leftMs: 0 }, { ...answered, leftMs: 0 })
    t.regex(ct.through('nat', later)?.state ?? '', /^established (src|dst)Nat$/)
  }
})

test.serial('a full owner gets new connections only after some have ended', async (t) => {
  const ct = new CtNet(restoreForAllKinds(), 913)
  const { net } = ct
  const connections = tableOf(net.world)
  const owner = 914
  const snat = net.actions(`ct(commit,zone=${ct.zone},owner=${owner},nat(src=10.0.9.9)),$c`)
  net.install(some(udp(there), net.port(a), ['inPort', 'ipProto']), snat)
  const opens = (port: number): boolean => {
    net.send(a, udp(from(port)))
    return net.take().length === 1
  }
  connections.limit(owner, 2)
  t.deepEqual([1, 2].map(opens), [true, true])
  await countUntil(t, net.world, () => connections.use(owner)?.live, 2)
  t.deepEqual([3, 1, 4].map(opens), [false, true, false])
  net.world.datapath.execute(udp(from(5)), undefined, net.port(a), snat)
  t.deepEqual([net.take(), connections.use(owner)], [[], { live: 2, refused: 3 }])
  t.deepEqual([...net.world.datapath.flows()].at(0)?.actions, snat)
  connections.remove(connections.find(udp(from(1)), ct.zone) ?? t.fail('not found'))
  await countUntil(t, net.world, () => connections.use(owner)?.live, 1)
  t.true(opens(3))
  connections.sweep()
  t.is(connections.use(owner)?.refused, 3)
  connections.limit(owner, undefined)
})

test.serial('in a crowded zone a connection counts against its originator', async (t) => {
  const tracked = new TrackedNet(restoreForAllKinds(), 930)
  const { net, zone } = tracked
  const connections = tableOf(net.world)
  const all = [zone, 931, 932] as const
  const opens = (port: number): boolean => tracked.passes('there', udp(from(port)))
  const live = () => all.map((zone) => connections.use(zone)?.live)
  tracked.allowBoth(931, 932)
  for (const zone of all) connections.limit(zone, 2)
  t.deepEqual([1, 2].map(opens), [true, true])
  await countUntil(t, net.world, live, [2, 0, 0])
  t.true(opens(3), 'the zone is full, the owner is not')
  const track = net.actions(`track(zone=${zone},mark=7,owner=931),$c`)
  net.world.datapath.execute(udp(from(4)), undefined, net.port(a), track)
  t.is(net.take().length, 1)
  for (const port of [1, 3, 4, 5]) t.true(tracked.passes('back', udp(turned(from(port)))))
  // Replies change no owner.
  await countUntil(t, net.world, live, [2, 2, 1])
  t.deepEqual([6, 3].map(opens), [false, true])
  t.true(tracked.passes('back', udp(turned(from(7)))))
  for (const zone of all) connections.limit(zone, undefined)
})

test.serial('a large table is counted, and a zone flushed, incrementally', async (t) => {
  const tracked = new TrackedNet(restoreForAllKinds(), 915)
  const { world } = tracked.net
  const connections = tableOf(world)
  const count = 5_000
  tracked.passes('there', udp(there))
  const [packet, track] = [udp(there), tracked.net.actions(`track(zone=${tracked.zone},mark=7)`)]
  for (let port = 1; port < count; port++) {
    writeU16(packet, 34, port)
    world.datapath.execute(packet, undefined, 0, track)
  }
  const listed = () => [...connections.list()].filter(({ zone }) => zone === tracked.zone).length
  t.is(listed(), count)
  await countUntil(
    t,
    world,
    () => connections.count(),
    (counted) => counted >= count,
  )
  connections.flushZone(tracked.zone)
  t.is(listed(), 0)
  await countUntil(
    t,
    world,
    () => connections.count(),
    (counted) => counted < 100,
  )
  t.false(tracked.passes('back', udp(back)))
})

test.serial('foreign entries are preserved, also in a MidoNet zone and during cleanup', (t) => {
  const tracked = new TrackedNet(restoreForAllKinds(), 916)
  const { world } = tracked.net
  tracked.passes('there', udp(there))
  const table = new ConntrackTable()
  const key = keyOf(udp(there), 0)
  const ends = { src: key.slice(10, 14), dst: key.slice(14, 18), ports: 0x0007_0007 }
  const original = { protocol: 17, isIpv6: false, ends, isRequest: undefined }
  const life = { mark: 0, flags: 0, leftMs: 600_000, owner: undefined, isOfCt: false }
  const zone = zoneRange.first + tracked.zone
  const payload = writeEntry({ zone, original, translated: ends, ...life })
  // The label is the last attribute.
  payload.finish().fill(0, -16)
  table.request('create a connection', tableMessage.create, flag.create, payload, [])
  tableOf(world).flushZone(tracked.zone)
  tableOf(world).limit(tracked.zone, undefined)
  world.datapath.close()
  t.teardown(() => world.reopen())
  removeDatapath('midonet')
  removeConnections()
  t.regex(
    readFileSync('/proc/thread-self/net/nf_conntrack', 'utf8'),
    /^[^\n]*sport=7 dport=7 [^\n]*\n$/,
  )
})
