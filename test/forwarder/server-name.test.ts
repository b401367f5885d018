/** The check of the TLS server name over time: edits, restarts, limits and observe mode. Also the errors of egress. */

import test from 'ava'
import { putNames } from '../../driver/model/policy/peers.ts'
import { limits as floodLimits } from '../../forwarder/rejection-floods.ts'
import { limits } from '../../forwarder/tls/tables.ts'
import { tcpAck, tcpFin, tcpRst, tcpSyn } from '../../packet/tcp.ts'
import type { Policy } from '../../topology/policy/list.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { memoryWorld } from '../datapath/memory-world.ts'
import { hello } from '../isolation/client-hello.ts'
import * as build from '../isolation/frames.ts'
import {
  both,
  first,
  isReset,
  openSite,
  second,
  seen,
  setList,
  testServerNames,
} from '../isolation/server-names.ts'
import { Site } from '../isolation/site.ts'
import { gateway, hostile, routed, web } from '../isolation/suite.ts'
import { serverAt, TlsLink } from '../isolation/tls-link.ts'

// The memory datapath takes minutes for the real limits.
Object.assign(limits, { sweepFrom: 8, sweptAtLimit: 8, heldBytes: 20_000 })

const portConnectionLimit = 64

function open(policy: Policy, options = {}, settings = {}) {
  return openSite(memoryWorld(new MemoryDatapath({ guard: true, ...options })), policy, settings)
}

testServerNames(test, () => memoryWorld(new MemoryDatapath({ guard: true })))

for (const family of ['ip', 'ip6'] as const)
  test(`an unchecked entry needs no agent beside connections that were read (${family})`, async (t) => {
    const site = await open({ egress: ['a.example:443/tls', 'b.example:443/tcp'] })
    const link = (port: number) => new TlsLink(site, family, port)
    const resolve = (isMember: boolean) =>
      site.setResolved(hostile, 'b.example', [serverAt[family]], isMember)
    const [verified, opening, plain, later] = [link(1_001), link(1_002), link(1_003), link(1_004)]
    resolve(false)
    t.true(verified.open(first) && opening.connect())
    resolve(true)
    t.true(plain.open(second))
    for (const each of [verified, opening, plain, later]) each.hasAgent = false
    t.true(later.connect())
    for (const each of [verified, opening, plain, later])
      t.true(each.acknowledge(0) && each.write(0, first))

    resolve(false)
    for (const each of [verified, plain]) each.hasAgent = true
    t.true(verified.write(first.length, [1]) && link(1_005).open(first))
    t.false(plain.write(second.length, [1]) || link(1_006).open(second))
    await site.change(({ draft }) => draft.delete('endpoint', hostile.id))
    site.forwarder.tls.tables.tick(true)
    t.deepEqual(
      site.forwarder.tls.names.take(true).map(({ name, connections }) => `${connections} ${name}`),
      ['2 a.example', '1 b.example', '1 '],
    )
  })

test('the first checked connection leaves the flows of other servers in place', async (t) => {
  const site = await open({ egress: ['a.example:443/tls', 'b.example:443/tcp'] })
  site.setResolved(hostile, 'b.example', [serverAt.ip6], false)
  const plain = new TlsLink(site)
  t.true(plain.open(second) && new TlsLink(site, 'ip6').open(first))
  plain.hasAgent = false
  t.true(plain.acknowledge(second.length) && plain.write(second.length, [1]))
})

test("a connection that a subnet in another network's list allows is not read", async (t) => {
  const site = await Site.open((plan) => {
    for (const number of [1, 2]) plan.network(number)
    plan.uplink()
    plan.container(routed, { policy: { egress: ['203.0.113.0/24:443'] }, sandbox: '/netns/1' })
    plan.container(hostile, { policy: both, sandbox: '/netns/1' })
  })
  await setList(site, both.egress)
  site.setResolved(hostile, 'a.example', Object.values(serverAt))
  t.true(new TlsLink(site).open(second))
  t.deepEqual(seen(site), [])
  t.true(new TlsLink(site, 'ip6').open(first))
  t.false(new TlsLink(site, 'ip6', 1_000).open(second))
})

test('observe mode counts a connection once, however long its client repeats the SYN', async (t) => {
  const site = await open({ observes: true })
  const { tables, names } = site.forwarder.tls
  const { observedDueMs } = limits
  Object.assign(limits, { observedDueMs: 0 })
  for (const sequence of [100, 100, 100, 200]) {
    t.true(new TlsLink(site).fromClient({ flags: tcpSyn, sequence }))
    tables.tick(true)
  }
  Object.assign(limits, { observedDueMs })
  t.like(names.take(true), [{ connections: 2 }])
})

for (const track of [true, false])
  test(`closed connections make room, and the limit of open ones is reported (tracker: ${track})`, async (t) => {
    const site = await open(both, { track, guard: false }, { portConnectionLimit })
    const links = Array.from(
      { length: portConnectionLimit + 1 },
      (_, at) => new TlsLink(site, 'ip', 1_000 + at),
    )
    t.deepEqual(
      links.filter((link) => !link.open(first)),
      links.slice(-1),
    )
    t.true(links.at(-1)?.atClient.some(isReset))
    t.like(site.forwarder.status().problems, [{ code: 'tls-limit', port: hostile.id, count: 1 }])
    for (const link of links.slice(1)) {
      const [flags, end] = [tcpFin | tcpAck, 101 + first.length]
      link.fromClient({ flags, sequence: end, acknowledgment: 901 })
      link.fromServer({ flags, sequence: 901, acknowledgment: end + 1 })
    }
    for (let port = 20_000; port < 20_000 + portConnectionLimit - 1; port++) {
      const link = new TlsLink(site, 'ip', port)
      if (!link.open(first)) t.fail(`no room for port ${port}`)
      link.fromClient({ flags: tcpRst, sequence: 101 + first.length })
    }
    t.true(site.forwarder.tls.tables.verified().length <= portConnectionLimit)
    t.true(links[0]?.write(first.length, [1]))
  })

test('the held bytes are limited, and an acknowledgment releases them', async (t) => {
  const site = await open(both)
  const large = hello('a.example', 1_300)
  const count = Math.floor(limits.heldBytes / large.length)
  const links = Array.from({ length: count + 1 }, (_, at) => new TlsLink(site, 'ip', 1_000 + at))
  t.deepEqual(
    links.filter((link) => !(link.connect() && link.write(0, large))),
    links.slice(-1),
  )
  t.like(site.forwarder.status().problems, [{ code: 'tls-limit' }])
  links[0]?.acknowledge(large.length)
  t.true(links.at(-1)?.write(0, large))
})

test('the next agent knows the verified connections, and no others', async (t) => {
  const before = await open(both)
  for (const [at, family] of (['ip', 'ip6', 'ip'] as const).entries())
    new TlsLink(before, family, 1_000 + at).open(first)
  new TlsLink(before, 'ip', 1_002).fromClient({ flags: tcpSyn, sequence: 5 })
  const after = await open(both)
  after.forwarder.tls.restore(before.forwarder.tls.tables.takeChanges())
  const passes = (['ip', 'ip6', 'ip'] as const).map((family, at) =>
    new TlsLink(after, family, 1_000 + at).write(500, [1]),
  )
  t.deepEqual(passes, [true, true, false])
})

test('observe mode records the names and lets everything pass', async (t) => {
  for (const [policy, unlisted] of [
    [{ observes: true }, 'allowed'],
    [{ observes: true, egress: ['a.example:443/tls'] }, 'observed'],
  ] as const) {
    const site = await open(policy)
    for (const [at, bytes] of [first, second, [71, 69, 84]].entries()) {
      const link = new TlsLink(site, 'ip', 1_000 + at)
      t.true(link.open(bytes) && link.write(bytes.length, [1]))
    }
    new TlsLink(site, 'ip', 2_000).connect()
    t.deepEqual(seen(site), ['allowed a.example', `${unlisted} b.example`, `${unlisted} `])
    await site.change(({ draft }) => draft.delete('endpoint', hostile.id))
    site.forwarder.tls.tables.tick(true)
    t.deepEqual(seen(site), ['allowed ?'])
  }
})

test('denied egress gets an error at once, and denied ingress gets none', async (t) => {
  const site = await open({ egress: [], ingress: [] })
  const responses = (from: typeof web, to: typeof web, protocol: number, at: 'ip' | 'ip6') => {
    const header = protocol === 6 ? build.tcp(5, 80, tcpSyn) : build.udp(5, 80)
    const frame = build.ethernet(from.mac, to.mac, build.ip(from[at], to[at], protocol, header))
    return [frame, frame].flatMap((copy) => site.inject(from, copy)).map(({ name }) => name)
  }
  for (const at of ['ip', 'ip6'] as const)
    for (const protocol of [6, 17]) {
      t.deepEqual(responses(hostile, web, protocol, at), [hostile.id, hostile.id])
      t.deepEqual(responses(web, hostile, protocol, at), [])
    }
  const rejected = site.forwarder.takeDenials().filter(({ reason }) => reason === 'rule-reject')
  t.deepEqual(
    rejected.map(({ packets }) => packets),
    [2, 2, 2, 2],
  )
})

test('the datapath absorbs a flood of denied packets', async (t) => {
  const site = await open({ egress: [] })
  const frame = build.ethernet(
    hostile.mac,
    gateway.mac,
    build.ip(hostile.ip, serverAt.ip, 17, build.udp(5, 80)),
  )
  const upcallsFor = (count: number) => {
    const before = site.forwarder.status().packets
    for (let left = count; left > 0; left--) site.inject(hostile, frame)
    return site.forwarder.status().packets - before
  }
  for (
    let rounds = 0;
    rounds < 20 && upcallsFor(floodLimits.packets) === floodLimits.packets;
    rounds++
  );
  t.is(upcallsFor(100), 0)
})

test('a container gets no errors until Docker has named it, because its peers have no names either', async (t) => {
  const site = await Site.open((plan) => {
    plan.network(1)
    plan.container(hostile, { policy: { egress: ['web:80'] }, sandbox: '/netns/1' })
    plan.container(web)
  })
  const receivers = (port: number) =>
    site
      .inject(
        hostile,
        build.ethernet(
          hostile.mac,
          web.mac,
          build.ip(hostile.ip, web.ip, 6, build.tcp(5, port, tcpSyn)),
        ),
      )
      .map(({ name }) => name)
  t.deepEqual([receivers(80), receivers(81)], [[], []])
  await site.change(({ draft }) => {
    putNames(draft, { id: hostile.id, host: 'h', names: ['app'] })
    putNames(draft, { id: web.id, host: 'h', names: ['web'] })
  })
  t.deepEqual([receivers(80), receivers(81)], [[web.id], [hostile.id]])
})
