/**
 * Prepared flows against the agent. The same frames enter a host whose agent discards all upcalls, and a host that
 * prepares nothing. Ordinary traffic must come out the same, and no frame may come out that the agent would not send.
 */

import type { ExecutionContext, TestFn } from 'ava'
import { formatIpv6, parseMac } from '../../packet/address.ts'
import { linkLocalOf } from '../../packet/address6.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import type { Delivered, World } from '../datapath/net.ts'
import { scaled } from '../effort.ts'
import fc from '../fast-check.ts'
import { hexOf } from '../packet/captures.ts'
import * as build from './frames.ts'
import { ethernet, ip, tcp, udp } from './frames.ts'
import { endpointAt, outside, type Plan, Site, type SiteEndpoint } from './site.ts'
import { cable, db, hostile, routed, web } from './suite.ts'
import { frameOf, uplinkPort } from './talk.ts'

const families = ['ip', 'ip6'] as const
const containers = [web, db, hostile, routed]
const ports = (first: number, last = first) => ({ dstPorts: { is: { first, last } } })
const external = {
  ip: ['1.1.1.1', '10.0.255.255', '10.3.0.9', '126.255.0.1', '192.168.7.9', '223.255.255.1'],
  ip6: ['2001:db8::9', '2001:db8:7::9', 'fd00:3::9'],
}

function populate(plan: Plan): void {
  for (const number of [1, 2]) plan.network(number)
  plan.uplink()
  plan.group('web', ['accept', ports(80)], ['accept', ports(8000, 8700)])
  plan.group('web-out', ['drop', ports(25)], ['accept'])
  plan.container(web, { groups: ['web'] })
  plan.group(
    'db',
    ['accept', { ...ports(5432), srcGroup: { is: 'security-group:web' } }],
    ['accept', { ...ports(5432), src: { is: '192.168.7.0/24' } }],
    ['accept', { ...ports(5432), src: { is: '2001:db8:7::/48' } }],
  )
  plan.container(db, { groups: ['db'] })
  for (const endpoint of [hostile, routed]) plan.container(endpoint)
}

const textOf = (frames: readonly Delivered[]) =>
  frames.map(({ name, frame }) => `${name} ${hexOf(frame)}`).sort()

let datagrams = 100

class Twins {
  readonly #t: ExecutionContext
  readonly #sites: readonly [Site, Site]

  private constructor(t: ExecutionContext, sites: readonly [Site, Site]) {
    this.#t = t
    this.#sites = sites
  }

  static async open(t: ExecutionContext, world: World): Promise<Twins> {
    return new Twins(t, [await Site.open(populate, world), await Site.open(populate)])
  }

  async change(write: (plan: Plan) => void): Promise<void> {
    for (const site of this.#sites) await site.change(write)
  }

  /** Returns what leaves each host. */
  both(from: SiteEndpoint, frame: Uint8Array): readonly [string[], string[]] {
    const [prepared, reference] = this.#sites
    return [textOf(prepared.injectWithoutAgent(from, frame)), textOf(reference.inject(from, frame))]
  }

  /** Returns what leaves the prepared host while its agent runs. */
  withAgent(from: SiteEndpoint, frame: Uint8Array): string[] {
    return textOf(this.#sites[0].inject(from, frame))
  }

  /** Asserts that both hosts send the same, and returns whether they send anything. */
  agree(from: SiteEndpoint, frame: Uint8Array): boolean {
    const [prepared, reference] = this.both(from, frame)
    this.#t.deepEqual(prepared, reference, `${from.id} sends ${hexOf(frame)}`)
    return reference.length > 0
  }

  /** Opens TCP, UDP and ICMP conversations. Returns whether the TCP connection was accepted. */
  talk(client: SiteEndpoint, server: SiteEndpoint, at: 'ip' | 'ip6', port: number): boolean {
    const send = (
      from: SiteEndpoint,
      to: SiteEndpoint,
      make: (options: build.IpOptions) => build.Payload,
    ) => this.agree(from, frameOf(from, to, make({ ttl: 2 + (port % 254) })))
    const there = (protocol: number, body: build.Bytes) =>
      send(client, server, (options) => ip(client[at], server[at], protocol, body, options))
    const back = (protocol: number, body: build.Bytes) =>
      send(server, client, (options) => ip(server[at], client[at], protocol, body, options))
    const [request, reply] = at === 'ip' ? [8, 0] : [128, 129]
    if (
      send(client, server, (options) =>
        build.icmp(client[at], server[at], request, [0, 1, 0, 1], options),
      )
    )
      send(server, client, (options) =>
        build.icmp(server[at], client[at], reply, [0, 1, 0, 1], options),
      )
    if (there(17, udp(40_000, port))) back(17, udp(port, 40_000))
    const inFragments = (from: SiteEndpoint, to: SiteEndpoint, body: build.Bytes, id: number) =>
      [false, true].map((isLater) =>
        send(from, to, (options) =>
          ip(from[at], to[at], 17, body, { ...options, fragmentBytes: 8, isLater, id }),
        ),
      )
    const [isSent, isWhole] = inFragments(client, server, udp(40_001, port), ++datagrams)
    if (isSent) {
      const answer = inFragments(server, client, udp(port, 40_001), ++datagrams)
      this.#t.deepEqual([isWhole, ...answer], [true, true, true])
    }
    return (
      there(6, tcp(40_000, port, tcpSyn)) &&
      back(6, tcp(port, 40_000, tcpSyn | tcpAck)) &&
      there(6, tcp(40_000, port, tcpAck))
    )
  }
}

/** Registers the tests for the datapath that `world` provides. */
export function testPrepared(test: TestFn, world: () => World): void {
  test.serial(
    'containers talk to each other without the agent, as their groups allow',
    async (t) => {
      const twins = await Twins.open(t, world())
      for (const at of families) {
        const accepted = []
        for (const client of containers)
          for (const server of containers.filter((endpoint) => endpoint !== client))
            for (const port of [22, 25, 80, 5432, 7999, 8000, 8400, 8700, 8701])
              if (twins.talk(client, server, at, port) && server === db)
                accepted.push([client.id, port])
        t.deepEqual(accepted, [[web.id, 5432]])
      }
    },
  )

  test.serial('containers talk to external addresses without the agent', async (t) => {
    const twins = await Twins.open(t, world())
    const clientsOfDb = []
    for (const at of families)
      for (const address of [...external[at], outside[at]])
        for (const endpoint of containers)
          for (const port of [25, 80, 443, 5432, 8700]) {
            const far = { ...outside, [at]: address }
            t.is(twins.talk(endpoint, far, at, port), endpoint !== web || port !== 25)
            if (twins.talk(far, endpoint, at, port) && endpoint === db) clientsOfDb.push(address)
          }
    t.deepEqual(clientsOfDb, ['192.168.7.9', '2001:db8:7::9'])
  })

  test.serial('a fragment that could hide its ports matches no prepared flow', async (t) => {
    const twins = await Twins.open(t, world())
    for (const at of families) {
      const fragmentOf = (options: build.IpOptions) =>
        frameOf(hostile, web, ip(hostile[at], web[at], 6, tcp(40_000, 80, tcpSyn), options))
      const passes = (options: build.IpOptions) => twins.agree(hostile, fragmentOf(options))
      t.false(passes({ fragmentBytes: 8, isLater: true }), 'without a first fragment')
      t.false(passes({ fragmentBytes: 16 }))
      t.false(passes({ fragmentBytes: 16, padding: new Array(20).fill(0) }))
      t.true(passes({ fragmentBytes: 24 }))
      t.true(passes({ fragmentBytes: 8, isLater: true }))
      if (at === 'ip6') continue
      const atOffset8 = fragmentOf({ fragmentBytes: 8 }).with(21, 1)
      t.deepEqual(
        [twins.both(hostile, atOffset8)[0], twins.withAgent(hostile, atOffset8)],
        [[], []],
      )
    }
  })

  test.serial('addresses are resolved without the agent', async (t) => {
    const twins = await Twins.open(t, world())
    const pairs = [
      [web, db],
      [hostile, web],
      [web, endpointAt(1, 1)],
      [routed, endpointAt(2, 1)],
      [outside, uplinkPort],
    ] as const
    for (const [from, to] of pairs) {
      const isRouter = !containers.includes(to)
      const low = to.ip6.split(':').at(-1)?.padStart(2, '0')
      for (const mac of ['ff:ff:ff:ff:ff:ff', to.mac])
        t.true(
          twins.agree(from, ethernet(from.mac, mac, build.arpRequest(from.mac, from.ip, to.ip))),
        )
      const solicits = (src: string, mac: string, dst: string) =>
        twins.agree(
          from,
          ethernet(from.mac, mac, build.neighborSolicitation(src, dst, to.ip6, from.mac)),
        )
      t.true(solicits(from.ip6, `33:33:ff:00:00:${low}`, `ff02::1:ff00:${low}`))
      if (isRouter)
        t.true(solicits(formatIpv6(linkLocalOf(parseMac(from.mac) ?? 0)), to.mac, to.ip6))
    }
    const other = build.neighborSolicitation(web.ip6, 'ff02::1:ff00:30', 'fd00:9::30', web.mac)
    t.deepEqual(twins.both(web, ethernet(web.mac, '33:33:ff:00:00:30', other))[0], [])
  })

  test.serial('prepared flows follow new rules, routes and containers', async (t) => {
    const twins = await Twins.open(t, world())
    const far = { ...outside, ip: '1.1.1.1' }
    const reached = () => [twins.talk(hostile, web, 'ip', 22), twins.talk(hostile, far, 'ip', 22)]
    t.deepEqual(reached(), [false, true])
    await twins.change((plan) => {
      plan.group('web', ['accept', ports(22)])
      const route = { id: 'hole', router: 'shared', src: '0.0.0.0/0', dst: '1.1.1.0/24', weight: 1 }
      plan.draft.put('route', { ...route, action: 'blackhole' })
      plan.container(cable, { groups: ['web'] })
    })
    t.deepEqual(reached(), [true, false])
    t.true(twins.talk(cable, db, 'ip', 5432))
  })

  test.serial('no frame leaves without the agent that the agent would not send', async (t) => {
    const twins = await Twins.open(t, world())
    const result = fc.check(
      fc.property(anyFrame, ([from, frame]) => {
        const [prepared, reference] = twins.both(from, frame)
        return prepared.length === 0 || String(prepared) === String(reference)
      }),
      { numRuns: scaled(5_000), endOnFailure: true },
    )
    const [from, frame] = result.counterexample?.[0] ?? []
    t.false(result.failed, `SEED=${result.seed}: ${from?.id} sends ${frame && hexOf(frame)}`)
  })
}

const unusual = {
  ip: [
    '0.1.2.3',
    '127.0.0.1',
    '224.0.0.1',
    '255.255.255.255',
    '10.1.0.1',
    '10.1.0.255',
    '10.2.0.77',
  ],
  ip6: ['::1', 'ff02::1', 'fe80::1', 'febf::1', 'fd00:1::1', 'fd00:2::77'],
}

const anyFrame = fc.constantFrom(...families).chain((at) => {
  const ends = [...containers, outside]
  const address = fc.option(
    fc.constantFrom(...external[at], ...unusual[at], ...ends.map((endpoint) => endpoint[at])),
    { freq: 2 },
  )
  return fc
    .record({
      from: fc.constantFrom(...ends),
      to: fc.constantFrom(...ends),
      src: address,
      dst: address,
      port: fc.constantFrom(0, 24, 25, 26, 79, 80, 81, 5432, 7999, 8000, 8700, 8701, 65_535),
      flags: fc.constantFrom(tcpSyn, tcpSyn, tcpAck, 0),
      protocol: fc.constantFrom(6, 17, 132),
      ttl: fc.constantFrom(0, 1, 2, 64, 64, 255),
    })
    .map(({ from, to, src, dst, port, flags, protocol, ttl }) => {
      const body = protocol === 6 ? tcp(7, port, flags) : udp(7, port)
      return [
        from,
        frameOf(from, to, ip(src ?? from[at], dst ?? to[at], protocol, body, { ttl })),
      ] as const
    })
})
