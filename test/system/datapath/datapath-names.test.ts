/** The check of TLS server names in the eBPF programs of the kernel that runs. */

import test from 'ava'
import { openEbpfDatapath } from '../../../datapath/ebpf/ebpf-datapath.ts'
import { zoneLimits } from '../../../datapath/ebpf/server-name/layout.ts'
import { parseIp } from '../../../packet/address.ts'
import { handshakeLimits } from '../../../packet/client-hello.ts'
import { tcpAck, tcpRst, tcpSyn } from '../../../packet/tcp.ts'
import type { World } from '../../datapath/net.ts'
import { isFullSize, scaled, soakMs } from '../../effort.ts'
import { hello, helloMessage, padding, records, serverNames } from '../../isolation/client-hello.ts'
import type { Bytes } from '../../isolation/frames.ts'
import { testHellos } from '../../isolation/hello-differential.ts'
import { recordedHellos, recordedName } from '../../isolation/recorded-hellos.ts'
import {
  both,
  first,
  isReset,
  openSite,
  second,
  seen,
  setList,
  testServerNames,
} from '../../isolation/server-names.ts'
import type { Site } from '../../isolation/site.ts'
import { hostile, interfaces } from '../../isolation/suite.ts'
import { serverAt, TlsLink } from '../../isolation/tls-link.ts'
import { enterFreshNetwork, TapPort } from '../../lab/datapath/tap-port.ts'

enterFreshNetwork()
const taps = interfaces.map((name) => new TapPort(name))
let skippedMs = 0
const now = () => Number(process.hrtime.bigint()) / 1e6 + skippedMs
const openDatapath = () => openEbpfDatapath({ sizes: { connections: 8_192 }, now })
let datapath = openDatapath()

function world(): World {
  return {
    datapath,
    interfaces,
    send: (name, frame) => taps.find((tap) => tap.name === name)?.send(frame),
    take: () => taps.flatMap((tap) => tap.take().map(({ frame }) => ({ name: tap.name, frame }))),
    reopen: world,
  }
}

/** The one datapath, without the flows, connections and hellos of the previous topology. */
function restore(): World {
  for (const { id } of [...datapath.flows()]) datapath.remove(id)
  for (const connection of [...datapath.connections.list()]) datapath.connections.remove(connection)
  later(() => datapath.serverNames?.take())
  return world()
}

function later(work: () => void): void {
  skippedMs = handshakeLimits.lingerMs
  work()
  skippedMs = 0
}

/** Opens a connection, and returns whether all parts of its hello and a request have arrived. */
function send(link: TlsLink, bytes: Bytes, cuts: readonly number[] = []): boolean {
  const starts = [0, ...cuts]
  for (let at = 1_200; at < bytes.length; at += 1_200) starts.push(at)
  const parts = [...new Set(starts)].sort((a, b) => a - b)
  return (
    link.connect() &&
    parts.every((at, index) => link.write(at, bytes.slice(at, parts[index + 1]))) &&
    link.acknowledge(bytes.length) &&
    link.write(bytes.length, [23, 3, 3])
  )
}

function withoutAgent(site: Site, family: 'ip' | 'ip6', port: number): TlsLink {
  const link = new TlsLink(site, family, port)
  link.hasAgent = false
  return link
}

const counts = ({ forwarder }: Site) => {
  forwarder.tls.tick()
  const records = forwarder.tls.names.take(true)
  return records.map(({ connections, name, dst }) => `${connections} ${name} ${dst}`).sort()
}

const nameOfSize = (size: number) =>
  [...[63, 63, 63, size - 200].map((length) => 'x'.repeat(length)), 'example'].join('.')

/** As in a post-quantum hello of OpenSSL, the name is in the second segment. */
const nameLast = (name: string) => records(helloMessage(padding(1_480), serverNames(name)))

testServerNames(test, restore)
testHellos(test, restore, {
  numRuns: scaled(isFullSize ? 3_000 : 60),
  interruptAfterTimeLimit: isFullSize ? soakMs / 10 : 60_000,
})

for (const family of ['ip', 'ip6'] as const)
  test.serial(
    `an allowed hello needs no upcall and no flow, wherever it is cut (${family})`,
    async (t) => {
      const site = await openSite(restore(), { egress: ['a.example:443'] })
      const [allowed, denied] = [nameLast('A.example.'), nameLast('b.example')]
      const isEdge = (at: number) => at < 64 || at > allowed.length - 32
      const cuts = [...allowed.keys()].filter((at) => at > 0 && (isEdge(at) || at % 97 === 0))
      while (site.forwarder.prepare());
      const { upcalls, flows } = datapath.counters()
      const failed = cuts.filter((at) => !send(new TlsLink(site, family, at), allowed, [at]))
      t.deepEqual(failed, [])
      t.like(datapath.counters(), { upcalls, flows })
      t.deepEqual(counts(site), [`${cuts.length} a.example ${serverAt[family]}`])
      const passed = cuts.filter((at) => send(withoutAgent(site, family, 2_000 + at), denied, [at]))
      t.deepEqual(passed, [])
    },
  )

test.serial(
  'a wildcard matches whole labels of valid names, and the record has each name',
  async (t) => {
    const site = await openSite(restore(), { egress: ['*.example:443'] })
    const longest = nameOfSize(251)
    const allowed = ['a.example', 'b_-9.c.EXAMPLE', longest]
    const denied = [
      ...['example', '.example', 'aexample', 'a..example', 'a.example..', 'a.example.test'],
      ...['evil.test\0.example', 'evil.test/.example', 'ä.example', `${'x'.repeat(64)}.example`],
    ]
    const passing = [...allowed, ...denied].filter((name, at) =>
      send(withoutAgent(site, 'ip', 1_000 + at), hello(name)),
    )
    t.deepEqual(passing, allowed)
    t.deepEqual(
      counts(site),
      allowed.map((name) => `1 ${name.toLowerCase()} ${serverAt.ip}`).sort(),
    )
  },
)

test.serial('one address can have 2,000 names', async (t) => {
  const names = Array.from({ length: 2_000 }, (_, at) => `site${at}.example`)
  const site = await openSite(restore(), { egress: names.map((name) => `${name}:443`) })
  for (const name of names.slice(1)) site.setResolved(hostile, name, [serverAt.ip])
  const passes = [0, 1, 1_999].map((at) =>
    send(withoutAgent(site, 'ip', 1_000 + at), hello(names[at] ?? '')),
  )
  t.deepEqual(passes, [false, true, true])
  site.setResolved(hostile, 'site0.example', [serverAt.ip])
  t.true(send(withoutAgent(site, 'ip', 2_000), hello('site0.example')))
  site.setResolved(hostile, 'site1.example', [serverAt.ip], false)
  t.false(withoutAgent(site, 'ip', 1_001).write(0, [1]))
  t.true(withoutAgent(site, 'ip', 2_999).write(0, [1]))
})

test.serial(
  'the agent continues an unusual hello, and the kernel protects and verifies it',
  async (t) => {
    const site = await openSite(restore(), { egress: ['*.example:443'] })
    const longName = nameOfSize(253)
    const unusual = [
      records(helloMessage(padding(100), serverNames('a.example')), 50),
      hello('a.example', 15_000),
      records(helloMessage(...new Array(70).fill(padding(0)), serverNames('a.example'))),
      hello(longName),
    ]
    for (const [at, bytes] of unusual.entries()) {
      t.false(send(withoutAgent(site, 'ip', 2_000 + at), bytes))
      const link = new TlsLink(site, 'ip', 1_000 + at)
      t.true(link.connect())
      for (let from = 0; from < bytes.length; from += 1_000)
        t.true(link.write(from, bytes.slice(from, from + 1_000)))
      t.false(link.write(bytes.length - 1, [(bytes.at(-1) ?? 0) ^ 1]))
      t.true(link.write(bytes.length - 1, bytes.slice(-1)))
      link.hasAgent = false
      t.true(link.acknowledge(bytes.length) && link.write(bytes.length, [1]))
    }
    t.deepEqual(counts(site), [`1 ${longName} ${serverAt.ip}`, `3 a.example ${serverAt.ip}`])
  },
)

test.serial('the next agent finds the names, the open hellos and the record', async (t) => {
  const before = await openSite(restore(), both)
  const cut = 20
  t.true(send(new TlsLink(before, 'ip', 1_000), first))
  const opening = new TlsLink(before, 'ip', 1_001)
  t.true(opening.connect() && opening.write(0, second.slice(0, cut)))
  datapath.close()
  datapath = openDatapath()
  const after = await openSite(world(), both)
  const flows = datapath.counters().flows
  after.forwarder.adopt()
  t.is(datapath.counters().flows, flows)
  t.true(withoutAgent(after, 'ip', 1_000).write(first.length + 3, [1]))
  const continued = withoutAgent(after, 'ip', 1_001)
  t.false(continued.write(0, second.with(cut - 1, 9)))
  t.true(continued.write(cut, second.slice(cut)))
  t.deepEqual(seen(after).toSorted(), ['allowed a.example', 'allowed b.example'])
})

test.serial('the kernel takes over the connections that an agent has verified alone', async (t) => {
  const site = await openSite(restore(), { egress: ['b.example:443/tcp'] })
  const links = [1_000, 1_001, 1_002].map((port) => new TlsLink(site, 'ip', port))
  t.true(links.every((link) => link.open(first)))
  await setList(site, ['*.example:443'])
  const idOf = (port: number) =>
    `${parseIp(hostile.ip)},${parseIp(serverAt.ip)},${443 * 65_536 + port}`
  site.forwarder.tls.restore([
    [hostile.id, idOf(1_000), 'a.example'],
    [hostile.id, idOf(1_001), 'a.test'],
    [hostile.id, idOf(1_002), 'a.example'],
    [hostile.id, idOf(1_002)],
  ])
  for (const link of links) link.hasAgent = false
  t.deepEqual(
    links.map((link) => link.write(first.length, [1])),
    [true, false, false],
  )
  t.deepEqual(site.forwarder.tls.tables.verified(), [])
})

test.serial('the hellos of a container are limited, and abandoned ones make room', async (t) => {
  const site = await openSite(restore(), both)
  const links = Array.from(
    { length: zoneLimits.hellos + 2 },
    (_, at) => new TlsLink(site, 'ip', 1_000 + at),
  )
  t.deepEqual(
    links.filter((link) => !(link.connect() && link.write(0, first))),
    links.slice(-2),
  )
  site.forwarder.tls.tick()
  t.false(links.at(-2)?.write(0, first))
  t.like(site.forwarder.status().problems, [{ code: 'tls-limit', port: hostile.id, count: 3 }])
  t.true(links[0]?.acknowledge(first.length) && links[0].write(first.length, []))
  t.true(links.at(-2)?.write(0, first))
  links[1]?.fromClient({ flags: tcpRst, sequence: 101 + first.length })
  t.false(links[1]?.fromClient({ flags: tcpSyn, sequence: 100 }))
  later(() => site.forwarder.tls.tick())
  t.true(links.at(-1)?.write(0, first))
  t.false(links[2]?.write(0, second), 'an open connection keeps its hello')
})

test.serial('the record of a container is limited, and its loss is reported', async (t) => {
  const site = await openSite(restore(), { egress: ['*.example:443'] })
  for (let at = 0; at <= zoneLimits.records; at++)
    if (!send(withoutAgent(site, 'ip', 1_000 + at), hello(`n${at}.example`))) t.fail(`name ${at}`)
  t.is(seen(site).length, zoneLimits.records)
  t.deepEqual(site.forwarder.tls.names.takeLosses(), [hostile.id])
  t.true(send(withoutAgent(site, 'ip', 999), first))
  t.deepEqual(seen(site), ['allowed a.example'])
})

test.serial('a denied hello in several segments is recorded once', async (t) => {
  const site = await openSite(restore(), both)
  const link = new TlsLink(site)
  const bytes = hello('c.example', 1_500)
  t.true(link.connect())
  t.false(link.write(0, bytes.slice(0, 1_000)) || link.write(1_000, bytes.slice(1_000)))
  t.false(link.write(0, bytes.slice(0, 1_000)))
  t.true(link.atClient.some(isReset))
  t.deepEqual(counts(site), [`1 c.example ${serverAt.ip}`])
})

test.serial('the acknowledgment of an earlier SYN does not verify a hello', async (t) => {
  const link = withoutAgent(await openSite(restore(), both), 'ip', 1_000)
  const early = { flags: tcpSyn | tcpAck, sequence: 900, acknowledgment: 101 + first.length }
  t.true(link.fromClient({ flags: tcpSyn, sequence: 100 + first.length }))
  t.true(link.fromClient({ flags: tcpSyn, sequence: 100 }) && link.fromServer(early))
  link.acknowledge(first.length)
  t.false(link.write(0, first) || link.write(first.length, hello('other.test')))
})

test.serial('the kernel alone passes the hellos of real clients', async (t) => {
  const site = await openSite(restore(), { egress: [`${recordedName}:443`] })
  site.setResolved(hostile, recordedName, [serverAt.ip])
  for (const [at, [client, bytes]] of Object.entries(recordedHellos).entries())
    t.true(send(withoutAgent(site, 'ip', 1_000 + at), [...bytes]), client)
})

test.serial('two processors cannot pass different bytes for one position', async (t) => {
  const site = await openSite(restore(), both)
  const links = Array.from({ length: 1_000 }, (_, at) => withoutAgent(site, 'ip', 1_000 + at))
  t.true(links.every((link) => link.connect()))
  const hellos = ['a.example', 'b.example'].map((name) => hello(name, 1_100))
  const rivals = links.map((link) =>
    hellos.map((data) => link.frameOf({ flags: tcpAck, sequence: 101, acknowledgment: 901, data })),
  )
  const client = taps.find(({ name }) => name === hostile.id) ?? t.fail('no interface')
  const { frame, stop } = await client.repeat(rivals[0]?.[0] ?? t.fail('no frame'))
  const versions = new Map<number, Set<boolean>>()
  for (const [one, other] of rivals) {
    // Only the port and the checksum change, so the other thread never sends a mixture of two hellos.
    frame.set(one?.subarray(0, 54) ?? [])
    client.send(other ?? t.fail('no frame'))
    for (const { frame: passed } of taps.flatMap((tap) => tap.take())) {
      const bytes = Buffer.from(passed)
      const port = bytes.readUInt16BE(34)
      versions.set(port, (versions.get(port) ?? new Set()).add(bytes.includes('a.example')))
    }
  }
  await stop()
  datapath.receive(1_000_000, () => undefined)
  world().take()
  t.true(versions.size > 0)
  t.deepEqual(
    [...versions].flatMap(([port, { size }]) => (size > 1 ? port : [])),
    [],
  )
})
