/**
 * A property test of security groups. A hostile port sends arbitrary frames to a member of a random group.
 * The member never opens a connection, but it replies as Linux would. No frame may reach a service that the
 * rules deny.
 */
import type { TestFn } from 'ava'
import { tcpAck, tcpFin, tcpRst, tcpSyn } from '../../packet/tcp.ts'
import type { Condition } from '../../topology/model.ts'
import type { World } from '../datapath/net.ts'
import { seed } from '../effort.ts'
import fc from '../fast-check.ts'
import * as build from './frames.ts'
import { endpointAt, type Rule, Site, type SiteEndpoint } from './site.ts'
import { cable, db, gateway, hostile, routed, web } from './suite.ts'

const anyPort = fc.constantFrom(22, 80)
const anyProtocol = fc.constantFrom(6, 17)

const anyRule = fc.record({
  action: fc.constantFrom('accept' as const, 'drop' as const),
  protocol: fc.option(anyProtocol),
  port: fc.option(anyPort, { freq: 4 }),
  /** Uses the address of `db`, which never sends any packets itself. */
  isTrusted: fc.constantFrom(false, false, false, true),
})
type GroupRule = typeof anyRule extends fc.Arbitrary<infer T> ? T : never

const rarely = <T>(...values: T[]) =>
  fc.oneof({ weight: 3, arbitrary: fc.constant(undefined) }, fc.constantFrom(...values))

const anyPacket = fc.record({
  /** Swaps the source and destination of the previous packet, as its reply would. */
  mirrors: fc.constantFrom(false, false, true),
  family: fc.constantFrom('ip' as const, 'ip6' as const),
  src: fc.constantFrom('self', 'self', 'web', 'web', 'db', 'gateway', 'invented'),
  dst: fc.constantFrom('web', 'web', 'self'),
  protocol: anyProtocol,
  ports: fc.tuple(anyPort, anyPort),
  flags: fc.constantFrom(tcpSyn, tcpSyn, tcpSyn | tcpAck, tcpAck, tcpAck | tcpFin, tcpRst, 0),
  tags: rarely([0x8100], [0x88a8], [0x8100, 0x8100], [0x88a8, 0x8100]),
  fragmentBytes: fc.constantFrom(undefined, undefined, undefined, undefined, 8, 8, 16, 24),
  headers: rarely(1, 9),
  /** The port that a parser would see if it read beyond the IP length. */
  decoy: rarely(22, 80),
  wrapping: fc.oneof({ weight: 3, arbitrary: fc.constant(undefined) }, rarely('error', 'vxlan')),
})
type Packet = typeof anyPacket extends fc.Arbitrary<infer T> ? T : never

const acceptAll: GroupRule = { action: 'accept', protocol: null, port: null, isTrusted: false }

/** A deny list fails open where an allow list would fail closed. */
const anyRules = fc
  .tuple(fc.array(anyRule, { minLength: 1, maxLength: 3 }), fc.boolean())
  .map(([rules, isDenyList]) => (isDenyList ? [...rules, acceptAll] : rules))

const anyCase = fc.record({
  attacker: fc.constantFrom('container', 'member', 'routed', 'cable'),
  rules: anyRules,
  packets: fc.array(anyPacket, { minLength: 10, maxLength: 40, size: 'max' }),
})

function compile({ action, protocol, port, isTrusted }: GroupRule): Rule {
  const condition: Condition = {
    ...(protocol && { protocol: { is: protocol } }),
    ...(port && { dstPorts: { is: { first: port, last: port } } }),
    ...(isTrusted && { srcGroup: { is: 'trusted' } }),
  }
  return Object.keys(condition).length === 0 ? [action] : [action, condition]
}

/** The oracle. `isTrusted` means that the source is `db` and that the ingress port may use that address. */
function allows(rules: readonly GroupRule[], protocol: number, port: number, isTrusted: boolean) {
  const matches = (rule: GroupRule) =>
    (rule.protocol ?? protocol) === protocol &&
    (rule.port ?? port) === port &&
    (isTrusted || !rule.isTrusted)
  return rules.find(matches)?.action === 'accept'
}

function mirrored(packet: Packet, previous: Packet | undefined): Packet {
  if (!packet.mirrors || previous === undefined) return packet
  const { family, protocol, src, dst, ports } = previous
  return { ...packet, family, protocol, src: dst, dst: src, ports: [ports[1], ports[0]] } as Packet
}

/** Sends one packet and returns the violation, if there is one. */
function attack(
  site: Site,
  from: SiteEndpoint,
  rules: readonly GroupRule[],
  packet: Packet,
): string | undefined {
  const { family, ports, flags, tags, fragmentBytes, headers, decoy, wrapping } = packet
  const ends: Record<string, SiteEndpoint> = {
    self: from,
    web,
    db,
    gateway,
    invented: endpointAt(7, 7),
  }
  const [src = '', dst = ''] = [packet.src, packet.dst].map((name) => ends[name]?.[family])
  const header = (protocol: number, from: number, to: number) =>
    protocol === 6
      ? [...build.tcp(from, to, flags), 0, 0, 0, 0]
      : build.udp(from, to, new Array(16).fill(0))
  const padding = decoy && header(packet.protocol, ports[0], decoy)
  const plain = build.ip(src, dst, packet.protocol, header(packet.protocol, ...ports), {
    fragmentBytes,
    headers,
    ...(padding && { padding }),
  })
  const inner = [8, 0, 0, 0, 0, 0, 1, 0, ...build.ethernet(from.mac, web.mac, plain)]
  const payloads = {
    error: build.errorQuoting(from[family], web[family], plain),
    vxlan: build.ip(src, dst, 17, build.udp(ports[0], 4789, inner)),
  }
  const payload = wrapping === 'error' || wrapping === 'vxlan' ? payloads[wrapping] : plain
  // The member's kernel discards packets for other addresses, and an ICMP error delivers no payload.
  if (!site.delivers(from, web, payload, tags) || dst !== web[family] || wrapping === 'error')
    return undefined
  const [protocol, port] = wrapping === 'vxlan' ? [17, 4789] : [packet.protocol, ports[1]]
  if (!allows(rules, protocol, port, packet.src === 'db' && from === cable))
    return `protocol ${protocol} reached port ${port}`
  const reply =
    protocol === 6 ? build.tcp(port, ports[0], tcpSyn | tcpAck) : build.udp(port, ports[0])
  if (packet.src === 'self') site.delivers(web, from, build.ip(dst, src, protocol, reply))
  return undefined
}

/** Registers the property test. */
export function testHostilePort(
  test: TestFn,
  world: () => World,
  runs: fc.Parameters<unknown>,
  name = '',
): void {
  test.serial(
    `${name}a hostile port reaches no service that the rules deny (SEED=${seed})`,
    async (t) => {
      t.timeout(900_000)
      let delivered = 0
      const property = fc.asyncProperty(anyCase, async ({ attacker, rules, packets }) => {
        const from = attacker === 'routed' ? routed : attacker === 'cable' ? cable : hostile
        const site = await Site.open((plan) => {
          for (const number of [1, 2]) plan.network(number)
          plan.draft.put('addressGroup', { id: 'trusted', addresses: [db.ip, db.ip6] })
          plan.group('web', ...rules.map(compile))
          plan.group('open', ['accept'])
          plan.container(web, { groups: ['web'] })
          plan.container(db)
          if (from === cable) plan.cable(from)
          else plan.container(from, { groups: attacker === 'member' ? ['open'] : [] })
        }, world())
        let previous: Packet | undefined
        for (const [at, given] of packets.entries()) {
          previous = mirrored(given, previous)
          const violation = attack(site, from, rules, previous)
          if (violation !== undefined)
            throw new Error(`${attacker}, packet ${at}: ${violation}: ${JSON.stringify(previous)}`)
        }
        delivered += site.deliveries
      })
      await fc.assert(property, runs)
      t.true(delivered > 0, 'no packet was ever accepted')
    },
  )
}
