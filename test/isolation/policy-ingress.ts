/**
 * Ingress lists against containers that borrow addresses, directly and through a VIP. No frame may reach a service
 * unless an entry allows the container that has really sent it.
 */
import type { TestFn } from 'ava'
import { putNames } from '../../driver/model/policy/peers.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import { admittedMac } from '../../topology/policy/ids.ts'
import type { Policy } from '../../topology/policy/list.ts'
import type { World } from '../datapath/net.ts'
import { seed } from '../effort.ts'
import fc from '../fast-check.ts'
import * as build from './frames.ts'
import { endpointAt, hostAddresses, outside, Site, type SiteEndpoint } from './site.ts'
import { db, gateway, hostile, routed, web } from './suite.ts'

const vip = '10.1.0.9'

/** The addresses that an attacker claims. `near` and `far` are unassigned addresses of the two networks. */
const borrowed = {
  ...{ db, gateway, web, host: hostAddresses },
  ...{ near: endpointAt(1, 200), far: endpointAt(2, 200) },
  external: { ip: '192.0.2.9', ip6: '2001:db8:1::9' },
  vip: { ip: vip, ip6: 'fd00:1::9' },
} as const

/** Only `attacker` covers a port that sends anything. */
const peers: readonly (readonly string[])[] = [
  ...[['db'], ['web'], ['host'], ['internet'], ['attacker@n1', 'attacker@n2']],
  ...[borrowed.near, borrowed.far, borrowed.vip].map(({ ip, ip6 }) => [ip, `[${ip6}]`]),
]

const anyPort = fc.constantFrom(22, 80)
const anyProtocol = fc.constantFrom(6, 17)

const anyPacket = fc.record({
  family: fc.constantFrom('ip' as const, 'ip' as const, 'ip6' as const),
  as: fc.option(fc.constantFrom(...Object.values(borrowed)), { freq: 3 }),
  mac: fc.option(fc.constantFrom(db.mac, gateway.mac, admittedMac, '02:00:00:00:00:77'), {
    freq: 2,
  }),
  path: fc.constantFrom('direct', 'router', 'vip'),
  protocol: anyProtocol,
  port: anyPort,
  flags: fc.constantFrom(tcpSyn, tcpSyn, tcpSyn | tcpAck, tcpAck),
  tags: fc.constantFrom([], [], [], [0x8100], [0x88a8, 0x8100]),
})
type Packet = typeof anyPacket extends fc.Arbitrary<infer T> ? T : never

const anyCase = fc.record({
  from: fc.constantFrom(hostile, routed),
  policy: fc.constantFrom<Policy | undefined>(
    ...[undefined, undefined, { egress: ['any'] }, { egress: [], observes: true }],
  ),
  entries: fc.array(
    fc.record({ peer: fc.constantFrom(...peers), protocol: anyProtocol, port: anyPort }),
    { minLength: 1, maxLength: 8, size: 'max' },
  ),
  packets: fc.array(anyPacket, { minLength: 10, maxLength: 40, size: 'max' }),
})

function open(world: World, ingress: Policy, from: SiteEndpoint, policy?: Policy): Promise<Site> {
  return Site.open((plan) => {
    for (const number of [1, 2]) plan.network(number)
    plan.uplink()
    plan.vip(vip, web)
    plan.container(web, { name: 'web', policy: ingress })
    plan.container(db, { name: 'db' })
    plan.container(from, { name: 'attacker', policy })
  }, world)
}

function reaches(site: Site, from: SiteEndpoint, packet: Packet): boolean {
  const { family, path, protocol, port, flags } = packet
  const dst = path === 'vip' && family === 'ip' ? vip : web[family]
  const next = path === 'direct' && from.network === 1 ? web : endpointAt(from.network, 1)
  const body = protocol === 6 ? build.tcp(7, port, flags) : build.udp(7, port)
  const payload = build.ip((packet.as ?? from)[family], dst, protocol, body)
  const frame = build.ethernet(packet.mac ?? from.mac, next.mac, payload, packet.tags)
  // The router may ask for the address of a source to which it reports an error.
  const isForWeb = (bytes: Uint8Array) =>
    String([...bytes.slice(0, 6)]) === String(build.macBytes(web.mac))
  return [frame, frame]
    .flatMap((copy) => site.inject(from, copy))
    .some(
      (delivery) => delivery.name === web.id && isForWeb(delivery.frame) && !isIcmp(delivery.frame),
    )
}

/** The router's errors go to the owner of a source address, and deliver nothing to a service. */
function isIcmp(frame: Uint8Array): boolean {
  return frame[12] === 0x08 ? frame[23] === 1 : frame[12] === 0x86 && frame[20] === 58
}

/** Registers the property test and the cases for VIPs. */
export function testHostileIngress(
  test: TestFn,
  world: () => World,
  runs: fc.Parameters<unknown>,
  title = '',
): void {
  test.serial(`${title}no borrowed address passes an ingress list (SEED=${seed})`, async (t) => {
    t.timeout(900_000)
    let delivered = 0
    const property = fc.asyncProperty(anyCase, async ({ from, policy, entries, packets }) => {
      const texts = entries.flatMap(({ peer, protocol, port }) =>
        peer.map((address) => `${address}:${port}${protocol === 6 ? '' : '/udp'}`),
      )
      const ingress = [...new Set(texts)]
      const site = await open(world(), { ingress }, from, policy)
      for (const [at, packet] of packets.entries()) {
        if (!reaches(site, from, packet)) continue
        delivered++
        const isAllowed = entries.some(
          ({ peer, protocol, port }) =>
            peer[0] === 'attacker@n1' && protocol === packet.protocol && port === packet.port,
        )
        if (!isAllowed || packet.as !== null)
          throw new Error(
            `ingress ${ingress}: packet ${at} of ${from.id}: ${JSON.stringify(packet)}`,
          )
      }
    })
    await fc.assert(property, runs)
    t.true(delivered > 0, 'no packet was ever accepted')
  })
  test.serial(
    `${title}an ingress list on another network blocks a borrowed address only to itself`,
    async (t) => {
      const site = await Site.open((plan) => {
        for (const number of [1, 2]) plan.network(number)
        for (const endpoint of [db, routed]) plan.container(endpoint)
      }, world())
      const sends = (to: SiteEndpoint) =>
        site.delivers(routed, to, build.ip(borrowed.far.ip, to.ip, 17, build.udp(7, 80)))
      t.deepEqual([sends(db), sends(web)], [true, false])
      await site.change((plan) => plan.container(web, { policy: { ingress: ['10.2.0.0/24'] } }))
      t.deepEqual([sends(db), sends(web)], [true, false])
      t.true(site.drops.includes('container-spoofed-address'))
    },
  )
  testVip(test, world, title)
}

function testVip(test: TestFn, world: () => World, title: string): void {
  /** Returns whether a request to the VIP is delivered, and its reply too. */
  const talks = (site: Site, from: SiteEndpoint, port: number) => {
    const request = build.ip(from.ip, vip, 17, build.udp(7, port))
    const [{ frame } = { frame: undefined }] = site
      .inject(from, build.ethernet(from.mac, gateway.mac, request))
      .filter(({ name }) => name === web.id)
    if (frame === undefined) return false
    const [source, sourcePort] = [
      frame.slice(26, 30).join('.'),
      Buffer.from(frame).readUInt16BE(34),
    ]
    const reply = build.ip(web.ip, source, 17, build.udp(port, sourcePort))
    const replies = site.inject(web, build.ethernet(web.mac, gateway.mac, reply))
    return replies.some(({ name }) => name === from.id)
  }

  test.serial(`${title}an ingress list sees the real client of a VIP on its network`, async (t) => {
    const ingress = ['db:80/udp', 'host:22/udp']
    const site = await open(world(), { ingress, egress: [] }, hostile)
    const results = () =>
      [db, hostile].flatMap((from) => [80, 22].map((port) => talks(site, from, port)))
    for (const _ of ['new', 'established']) t.deepEqual(results(), [true, false, false, false])
    await site.change(({ draft }) => {
      putNames(draft, { id: db.id, host: 'h', names: ['former'] })
      putNames(draft, { id: hostile.id, host: 'h', names: ['db'] })
    })
    t.deepEqual(results(), [false, false, true, false])
    const fromHost = (port: number) =>
      site
        .inject(
          outside,
          build.ethernet(
            outside.mac,
            '02:00:00:00:00:02',
            build.ip(gateway.ip, web.ip, 17, build.udp(9, port)),
          ),
        )
        .some(({ name }) => name === web.id)
    t.deepEqual([fromHost(80), fromHost(22)], [false, true], 'the host has the gateway address too')
    t.is(site.forwarder.status().learned, 0)
  })

  test.serial(`${title}an observed ingress list admits every client of a VIP`, async (t) => {
    const site = await open(world(), { ingress: [], observes: true }, hostile)
    t.true(talks(site, hostile, 80))
  })
}
