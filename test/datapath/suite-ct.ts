/** The shared tests of the actions `ct`, `hash` and `recirculate`. */
import type { ExecutionContext, TestFn } from 'ava'
import { readU16, writeU16 } from '../../packet/bytes.ts'
import { checksum } from '../../packet/checksum.ts'
import { ctStates } from '../../packet/ct.ts'
import { readField } from '../../packet/flow-key.ts'
import { fragmentFrame } from '../../packet/fragment.ts'
import { tcpAck, tcpFin, tcpRst, tcpSyn } from '../../packet/tcp.ts'
import { parseKey } from '../../packet/text.ts'
import fc from '../fast-check.ts'
import { fromHex, hexOf } from '../packet/captures.ts'
import { keyOf, Net, some, type World } from './net.ts'
import { anyPacket, type Ends, echo, errorAbout, tcp, turned, udp } from './suite-track.ts'

const [a, b] = [0, 1]
/** The client, its SNAT address and the DNAT target, for both IP versions. */
const families = [
  { src: '10.0.0.1', dst: '10.0.0.2', other: '10.0.9.9', range: '10.0.9.9' },
  { src: 'fd00::1', dst: 'fd00::2', other: 'fd09::9', range: '[fd09::9]' },
] as const
const there: Ends = { ...families[0], srcPort: 40_000, dstPort: 443 }

let zones = 1_000

/** A packet after `ct`. */
interface Seen {
  /** Names of `ctStates`, but for `tracked`. */
  readonly state: string
  readonly packet: string
}

/** Sends packets through `ct` in a dedicated zone, and returns the resulting upcalls. */
export class CtNet {
  readonly net: Net
  readonly zone: number

  constructor(world: World, zone = ++zones) {
    this.net = new Net(world)
    this.zone = zone
  }

  /** `words` are those of `ct` besides the zone. Undefined when the packet is dropped. */
  through(words: string, packet: Uint8Array): Seen | undefined {
    const { net } = this
    const actions = net.actions(`ct(${words}${words && ','}zone=${this.zone}),recirc(1)`)
    net.install(some(packet, net.port(a), ['inPort', 'ethType']), actions)
    net.send(a, packet)
    const [upcall] = net.receive()
    if (upcall === undefined) return undefined
    const bits = readField(upcall.key, 'ctState') ^ ctStates.tracked
    const names = Object.entries(ctStates).flatMap(([name, bit]) => (bits & bit ? [name] : []))
    return { state: names.join(' '), packet: upcall.packet }
  }

  /** The source port that a packet gets. */
  portOf(words: string, packet: Uint8Array): number | undefined {
    const seen = this.through(words, packet)
    return seen && readField(keyOf(fromHex(seen.packet), 0), 'tpSrc')
  }
}

function seen(state: string, packet: Uint8Array | undefined): Seen {
  return { state, packet: hexOf(packet ?? new Uint8Array()) }
}

/** Declares the tests. */
export function testCt(test: TestFn, open: () => World): void {
  testStates(test, open)
  testTranslation(test, open)
  testIcmp(test, open)
  testPorts(test, open)
  testTable(test, open)
  testRecirculation(test, open)
}

function testStates(test: TestFn, open: () => World): void {
  test.serial('ct distinguishes new from established, and replies from requests', (t) => {
    const ct = new CtNet(open())
    const back = turned(there)
    const state = (words: string, packet: Uint8Array) => ct.through(words, packet)?.state
    t.is(state('', udp(there)), 'new')
    t.is(state('', udp(back)), 'new', 'nothing was committed')
    t.is(state('commit', udp(there)), 'new')
    t.is(state('', udp(there)), 'new')
    t.is(state('', udp(back)), 'established reply')
    t.is(state('', udp(there)), 'established')
    t.is(new CtNet(ct.net.world).through('', udp(back))?.state, 'new', 'another zone')
  })

  test.serial('a packet that cannot start a connection is invalid and unchanged', (t) => {
    const ct = new CtNet(open())
    const strays = [tcp(there, tcpRst), tcp(there, tcpAck | tcpFin), echo(there, false)]
    for (const packet of [...strays, errorAbout(udp(there)) ?? udp(there)])
      t.deepEqual(ct.through('commit,nat(src=10.0.9.9)', packet), seen('invalid', packet))
  })
}

function testTranslation(test: TestFn, open: () => World): void {
  for (const { range, other, ...ends } of families) {
    const asked = { ...there, ...ends }

    test.serial(`SNAT is applied, and reversed for replies: ${ends.src}`, (t) => {
      const ct = new CtNet(open())
      const given = { ...asked, src: other, srcPort: 5 }
      const snat = `commit,nat(src=${range}:5)`
      t.deepEqual(ct.through(snat, udp(asked)), seen('new srcNat', udp(given)))
      const answer = ct.through('nat', udp(turned(given)))
      t.deepEqual(answer, seen('established reply dstNat', udp(turned(asked))))
      t.deepEqual(ct.through(snat, udp(asked)), seen('established srcNat', udp(given)))
      t.deepEqual(ct.through('', udp(asked)), seen('established', udp(asked)), 'without nat')
    })

    test.serial(`DNAT is applied and stays the same for the connection: ${ends.src}`, (t) => {
      const ct = new CtNet(open())
      const led = { ...asked, dst: other, dstPort: 80 }
      const first = ct.through(`commit,nat(dst=${range}:80)`, tcp(asked, tcpSyn))
      t.deepEqual(first, seen('new dstNat', tcp(led, tcpSyn)))
      const answer = ct.through('nat', tcp(turned(led), tcpSyn | tcpAck))
      t.deepEqual(answer, seen('established reply srcNat', tcp(turned(asked), tcpSyn | tcpAck)))
      const again = ct.through(`commit,nat(dst=${range}:81)`, tcp(asked, tcpSyn))
      t.is(again?.packet, hexOf(tcp(led, tcpSyn)))
    })
  }

  test.serial('fragments are translated like the first one', (t) => {
    const ct = new CtNet(open())
    const long = new Uint8Array(1_000)
    long.set(udp(there))
    writeU16(long, 16, long.length - 14)
    writeU16(long, 24, 0)
    writeU16(long, 24, checksum(long.subarray(14, 34)))
    writeU16(long, 38, long.length - 34)
    writeU16(long, 40, 0)
    const fragments = fragmentFrame(long, 300) ?? []
    // Netfilter reassembles them first.
    const all = fragments.flatMap(
      (fragment) => ct.through('commit,nat(src=10.0.9.9:5)', fragment) ?? [],
    )
    t.true(all.length === fragments.length || all[0]?.packet.length === 2 * long.length)
    for (const { state, packet } of all) {
      t.is(state, 'new srcNat')
      t.is(readField(keyOf(fromHex(packet), 0), 'ipSrc'), 0x0a00_0909)
      t.is(checksum(fromHex(packet).subarray(14, 34)), 0)
    }
  })
}

function testIcmp(test: TestFn, open: () => World): void {
  for (const { range, other, ...ends } of families) {
    const asked = { ...there, ...ends }
    const given = { ...asked, src: other, srcPort: 5 }
    const snat = `commit,nat(src=${range}:5)`

    test.serial(`an echo gets an id of the range: ${ends.src}`, (t) => {
      const ct = new CtNet(open())
      const answerTo = (ends: Ends) => echo({ ...turned(ends), srcPort: ends.srcPort }, false)
      t.is(ct.through(snat, echo(asked, true))?.packet, hexOf(echo(given, true)))
      t.is(ct.through('nat', answerTo(given))?.packet, hexOf(answerTo(asked)))
    })

    test.serial(`an error is related, and what it quotes is translated: ${ends.src}`, (t) => {
      const ct = new CtNet(open())
      const makers = [udp, (ends: Ends) => tcp(ends, tcpSyn), (ends: Ends) => echo(ends, true)]
      for (const make of makers) {
        ct.through(snat, make(asked))
        const error = errorAbout(make(given)) ?? make(given)
        const got = ct.through('nat', error)
        t.regex(got?.state ?? '', /^related reply/)
        t.is(got?.packet, hexOf(errorAbout(make(asked)) ?? error))
      }
    })
  }
}

function testPorts(test: TestFn, open: () => World): void {
  const from = (host: number, srcPort = 40_000): Ends => ({
    ...there,
    src: `10.0.1.${host}`,
    srcPort,
  })

  test.serial('a connection keeps its port if it can, and no two share one', (t) => {
    const ct = new CtNet(open())
    const snat = 'commit,nat(src=10.0.9.9:40000-40003)'
    const ports = [1, 2, 3, 4].map((host) => ct.portOf(snat, udp(from(host))))
    t.is(ports[0], 40_000)
    t.deepEqual(ports.toSorted(), [40_000, 40_001, 40_002, 40_003])
    t.is(ct.through(snat, udp(from(5))), undefined, 'none is left')
    t.is(ct.portOf(snat, udp({ ...from(5), dstPort: 444 })), 40_000, 'to another server')
  })

  for (const srcPort of [900, 40_000])
    test.serial(`connections from port ${srcPort} that meet at one server are kept apart`, (t) => {
      const direct = ['commit,nat', from(1, srcPort)] as const
      const through = (dst: string) =>
        [`commit,nat(dst=${there.dst}:${there.dstPort})`, { ...from(1, srcPort), dst }] as const
      const all = [direct, through('10.0.9.8'), through('10.0.9.9')]
      for (const order of [all, all.toReversed()]) {
        const ct = new CtNet(open())
        const ports = order.map(([words, ends]) => ct.portOf(words, udp(ends)) ?? 0)
        t.is(ports[0], srcPort)
        t.true(
          ports.every((port) => port < 1024 === srcPort < 1024),
          `${ports}`,
        )
        for (const [at, [words, ends]] of order.entries()) {
          const reply = ct.through('nat', udp(turned(from(1, ports[at]))))
          t.is(reply?.packet, hexOf(udp(turned(ends))))
          t.is(reply?.state.includes('srcNat'), ends.dst !== there.dst, 'a reply of a VIP')
          t.is(ct.portOf(words, udp(ends)), ports[at])
        }
      }
    })

  test.serial('sources get addresses of the whole range', (t) => {
    const ct = new CtNet(open())
    const addresses = Array.from({ length: 40 }, (_, host) => {
      const got = ct.through('commit,nat(src=10.0.9.1-10.0.9.2:1-999)', udp(from(host + 1)))
      return readU16(fromHex(got?.packet ?? ''), 28)
    })
    t.deepEqual([...new Set(addresses)].toSorted(), [0x0901, 0x0902])
  })

  test.serial('a new SYN reuses the port of a closed connection', (t) => {
    const ct = new CtNet(open())
    const back = turned({ ...there, src: '10.0.9.9', srcPort: 5 })
    for (let round = 0; round < 3; round++) {
      t.is(ct.portOf('commit,nat(src=10.0.9.9:5)', tcp(from(1), tcpSyn)), 5)
      ct.through('nat', tcp(back, tcpAck | tcpRst))
    }
  })
}

function testTable(test: TestFn, open: () => World): void {
  const given = { ...there, src: '10.0.9.9', srcPort: 5 }
  const back = udp(turned(given))
  const opened = (t: ExecutionContext, words = '') => {
    const ct = new CtNet(open())
    ct.through(`commit,${words}nat(src=10.0.9.9:5)`, udp(there))
    return { ct, connections: ct.net.world.datapath.connections ?? t.fail('it has no table') }
  }

  test.serial('the agent can find, remove and insert a translated connection', (t) => {
    const { ct, connections } = opened(t, 'owner=77,')
    const found = connections.find(back, ct.zone) ?? t.fail('not found')
    const same = (connection: typeof found | undefined) => ({ ...connection, leftMs: 0 })
    t.is(found.owner, 77)
    t.is(found.translated?.ports, 5 | (443 << 16))
    t.deepEqual(same(connections.find(udp(there), ct.zone)), same(found))
    t.deepEqual([...connections.list()].filter(({ zone }) => zone === ct.zone).map(same), [
      same(found),
    ])
    connections.remove(found)
    t.is(ct.through('nat', back)?.state, 'new')
    connections.put(found)
    t.is(ct.through('nat', back)?.packet, hexOf(udp(turned(there))))
  })

  test.serial('flushing a zone removes its connections and those that it owns', (t) => {
    const owner = ++zones
    const all = [opened(t, `owner=${owner},`), opened(t), opened(t)] as const
    const { connections } = all[2]
    for (const zone of [owner, all[1].ct.zone]) {
      connections.flushZone(zone)
      connections.limit(zone, undefined)
    }
    const found = all.map(({ ct }) => connections.find(back, ct.zone) !== undefined)
    t.deepEqual(found, [false, false, true])
  })
}

/** Cases for datapaths with their own table. Netfilter counts by zone only, and keeps closed ports. */
export function testOwnTable(test: TestFn, open: () => World): void {
  test.serial('a closed connection’s port goes to another source, an open one’s does not', (t) => {
    const ct = new CtNet(open())
    const snat = 'commit,nat(src=10.0.9.9:5)'
    const other = { ...there, src: '10.0.1.2' }
    const back = turned({ ...there, src: '10.0.9.9', srcPort: 5 })
    t.is(ct.portOf(snat, tcp(there, tcpSyn)), 5)
    ct.through('nat', tcp(back, tcpAck | tcpRst))
    t.is(ct.portOf(snat, tcp(other, tcpSyn)), 5)
    const accepted = tcpSyn | tcpAck
    t.is(ct.through('nat', tcp(back, accepted))?.packet, hexOf(tcp(turned(other), accepted)))
    t.is(ct.through(snat, tcp(there, tcpSyn)), undefined)
  })

  test.serial('an owner’s limit counts its open connections of all zones', (t) => {
    const owner = ++zones
    const ct = new CtNet(open())
    const connections = ct.net.world.datapath.connections ?? t.fail('it has no table')
    ct.through('commit,nat(src=10.0.9.9:5)', udp(there))
    connections.sweep()
    connections.limit(owner, 2)
    const opens = (srcPort: number) =>
      ct.through(`commit,owner=${owner}`, tcp({ ...there, srcPort }, tcpSyn)) !== undefined
    t.deepEqual([1, 2, 3].map(opens), [true, true, false])
    ct.through('', tcp(turned({ ...there, srcPort: 1 }), tcpAck | tcpRst))
    t.deepEqual([3, 4].map(opens), [true, false])
    t.like(connections.use(owner), { live: 2, refused: 2 })
    connections.limit(owner, undefined)
  })
}

function testRecirculation(test: TestFn, open: () => World): void {
  const install = (net: Net, match: string, actions: string) =>
    net.install(parseKey(`in_port(${net.port(a)}),eth_type(0x0800)${match}`), net.actions(actions))

  test.serial('a recirculated packet meets only flows of its number and state', (t) => {
    const { net, zone } = new CtNet(open())
    install(net, '', `set(ipv4(ttl=9)),ct(commit,zone=${zone},nat(src=10.0.9.9)),recirc(1)`)
    install(net, ',recirc_id(1),ct_state(0x40/0x50),ipv4(src=10.0.9.9)', 'recirc(2)')
    net.send(a, udp(there))
    const [upcall] = net.receive()
    t.is(upcall && readField(upcall.key, 'recirculation'), 2)
    install(net, ',recirc_id(2)', '$b')
    net.send(a, udp(there))
    const [[port, frame] = []] = net.take()
    t.is(port, b)
    t.is(frame, upcall?.packet)
    t.deepEqual(net.receive(), [])
  })

  test.serial('a packet that recirculates endlessly is dropped', (t) => {
    const net = new Net(open())
    install(net, '', 'recirc(1)')
    install(net, ',recirc_id(1)', 'recirc(1)')
    net.send(a, udp(there))
    t.deepEqual([net.take(), net.receive()], [[], []])
  })

  test.serial('an executed packet causes an upcall after recirculation', (t) => {
    const { net, zone } = new CtNet(open())
    for (const inPort of [net.port(a), 0]) {
      const actions = net.actions(`ct(commit,zone=${zone},nat(src=10.0.9.9)),recirc(3)`)
      net.world.datapath.execute(udp(there), undefined, inPort, actions)
      net.world.datapath.wait(30_000)
      const [{ key, packet } = t.fail('it is lost')] = net.receive()
      t.deepEqual([key[0], readField(key, 'recirculation')], [inPort, 3])
      t.is(packet, hexOf(udp({ ...there, src: '10.0.9.9' })))
    }
  })

  test.serial('hash spreads connections, and flows match its highest bits', (t) => {
    const net = new Net(open())
    install(net, '', 'hash(l4),recirc(1)')
    install(net, ',recirc_id(1),dp_hash(0/0x80)', '$b')
    install(net, ',recirc_id(1),dp_hash(0x80/0x80)', '$c')
    const wayOf = (srcPort: number) => {
      net.send(a, udp({ ...there, srcPort }))
      return net.take()[0]?.[0]
    }
    const ports = Array.from({ length: 200 }, (_, index) => 32_768 + 2 * index)
    const ways = ports.map(wayOf)
    t.deepEqual(ports.map(wayOf), ways)
    const toB = ways.filter((way) => way === b).length
    t.true(toB > 65 && toB < 135, `${toB} of 200`)
  })

  test.serial('the next agent reads such flows as they were written', (t) => {
    const world = open()
    const net = new Net(world)
    const lists = [
      'set(ipv4(ttl=9)),ct(commit,zone=70000,owner=80000,nat(src=10.0.9.1-10.0.9.3:5-9)),recirc(1)',
      'ct(zone=70001,nat),hash(l4),recirc(2)',
    ]
    for (const [index, text] of lists.entries()) install(net, `,recirc_id(${index + 5})`, text)
    world.datapath.close()
    const flows = [...world.reopen().datapath.flows()]
    const read = flows.toSorted((x, y) => (x.key[3] ?? 0) - (y.key[3] ?? 0))
    t.deepEqual(
      read.map(({ actions }) => actions),
      lists.map((text) => net.actions(text)),
    )
  })
}

const anyWords = fc.constantFrom(
  ...['', 'nat', 'nat', 'nat', 'commit', 'commit,nat'],
  ...['src', 'dst'].flatMap((side) =>
    ['10.0.0.1', '10.0.0.2:1-2', '10.0.0.1-10.0.0.2:2', '[fd00::2]', '[fd00::1]-[fd00::2]:1-2'].map(
      (range) => `commit,nat(${side}=${range})`,
    ),
  ),
)

/** Packets among so few endpoints that their connections and translations collide. */
export const anyCtTraffic = fc.array(fc.record({ words: anyWords, packet: anyPacket }), {
  minLength: 30,
  maxLength: 150,
})
