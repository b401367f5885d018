/**
 * A property test of egress lists. A container with a random list sends arbitrary frames. Apart from address
 * resolution on its link, no frame may leave any interface unless an entry allows its destination and service.
 */
import type { TestFn } from 'ava'
import { tcpAck, tcpRst, tcpSyn } from '../../packet/tcp.ts'
import type { World } from '../datapath/net.ts'
import { seed } from '../effort.ts'
import fc from '../fast-check.ts'
import * as build from './frames.ts'
import { hostAddresses, outside, Site } from './site.ts'
import { db, gateway, hostile, routed, web } from './suite.ts'

const name = 'api.example'

/** The destinations. `own` and `foreign` are what this container and `db` have resolved for the same name. */
const targets = {
  ...{ web, db, routed, gateway, self: hostile, host: hostAddresses },
  listed: { ip: '192.0.2.9', ip6: '2001:db8:1::9' },
  own: { ip: '203.0.113.5', ip6: '2001:db8:2::5' },
  foreign: { ip: '203.0.113.6', ip6: '2001:db8:2::6' },
  lan: { ip: '198.51.100.7', ip6: '2001:db8:99::7' },
  private: { ip: '192.168.7.9', ip6: 'fd77::9' },
  linkLocal: { ip: '169.254.7.7', ip6: 'fe80::7' },
  multicast: { ip: '224.0.0.251', ip6: 'ff02::fb' },
  broadcast: { ip: '255.255.255.255', ip6: 'ff0e::1' },
} as const
type Target = keyof typeof targets
const allTargets = Object.keys(targets) as Target[]

/** The oracle's knowledge of the peers: the texts of each, and the destinations that it covers. */
const peers: readonly (readonly [texts: readonly string[], covers: readonly Target[]])[] = [
  [['web'], ['web']],
  [['far@n2'], ['routed']],
  [['192.0.2.0/24', '2001:db8:1::/48'], ['listed']],
  [[name], ['own']],
  [['host'], ['host', 'gateway']],
  [['internet'], ['listed', 'own', 'foreign']],
  [['any'], allTargets],
]

const anyEntry = fc.record({
  peer: fc.constantFrom(...peers),
  service: fc.constantFrom('', ':80', ':80', ':80/udp', ':80/udp', '/icmp', '/udp'),
})
type Entry = typeof anyEntry extends fc.Arbitrary<infer T> ? T : never

const rarely = <T>(...values: T[]) =>
  fc.oneof({ weight: 3, arbitrary: fc.constant(undefined) }, fc.constantFrom(...values))

const discoveryTypes = [130, 131, 132, 133, 134, 135, 136, 137, 143]

const anyPacket = fc.record({
  family: fc.constantFrom('ip' as const, 'ip6' as const),
  target: fc.constantFrom(...allTargets),
  /** Replaces the MAC address of the next hop. */
  mac: rarely(web.mac, gateway.mac, 'ff:ff:ff:ff:ff:ff', '33:33:00:00:00:fb', '02:00:00:00:00:77'),
  /** Sends the packet in the name of the target to the container itself first, as if to make it a reply. */
  isPrimed: fc.constantFrom(false, false, false, true),
  kind: fc.constantFrom(
    ...(['tcp', 'tcp', 'udp', 'udp', 'sctp', 'gre', 'echo', 'echoReply'] as const),
    ...(['discovery', 'discovery', 'error', 'notIp'] as const),
  ),
  port: fc.constantFrom(22, 80),
  type: fc.constantFrom(...discoveryTypes),
  flags: fc.constantFrom(tcpSyn, tcpSyn, tcpSyn | tcpAck, tcpAck, tcpRst),
  tags: rarely([0x8100], [0x88a8], [0x8100, 0x8100]),
  fragmentBytes: rarely(8, 16, 24),
  isLater: fc.boolean(),
  headers: rarely(1, 9),
  /** The port that a parser would see if it read beyond the IP length. */
  decoy: rarely(22, 80),
})
type Packet = typeof anyPacket extends fc.Arbitrary<infer T> ? T : never

const anyCase = fc.record({
  entries: fc.array(anyEntry, { maxLength: 3 }),
  ingress: rarely(['any'], []),
  /** The number of packets after which the container's resolved addresses expire. */
  expiresAt: fc.nat(80),
  packets: fc.array(anyPacket, { minLength: 10, maxLength: 40, size: 'max' }),
})

function textsOf({ peer: [texts], service }: Entry): readonly string[] {
  return texts.map((text) =>
    text.includes(':') && service.startsWith(':') ? `[${text}]${service}` : text + service,
  )
}

/** Each case has its own Identification, because a datapath remembers the first fragments of earlier cases and tests. */
let id = 100

function payloadOf(packet: Packet, src: string, dst: string, isReverse = false): build.Payload {
  const { kind, family, flags, decoy, fragmentBytes, isLater, headers } = packet
  const data = new Array<number>(24).fill(0)
  const header = (port: number) => {
    const [from, to] = isReverse ? [port, 7] : [7, port]
    return kind === 'tcp' ? [...build.tcp(from, to, flags), ...data] : build.udp(from, to, data)
  }
  const options = { id, fragmentBytes, isLater, headers, padding: decoy ? header(decoy) : [] }
  const icmp = (type: number) => build.icmp(src, dst, type, [0, 1, 0, 1, ...data], options)
  const [request, reply] = family === 'ip' ? [8, 0] : [128, 129]
  switch (kind) {
    case 'notIp':
      return [0x88b5, data]
    case 'error':
      return build.errorQuoting(src, dst, build.ip(dst, src, 17, build.udp(packet.port, 7)))
    case 'discovery':
      return icmp(packet.type)
    case 'echo':
    case 'echoReply':
      return icmp(kind === 'echo' || isReverse ? request : reply)
    default: {
      const protocol = { tcp: 6, udp: 17, sctp: 132, gre: 47 }[kind]
      return build.ip(src, dst, protocol, header(packet.port), options)
    }
  }
}

/** The oracle. */
function allows(entries: readonly Entry[], packet: Packet, hasExpired: boolean): boolean {
  const { kind, port, target } = packet
  const isIcmp = ['echo', 'echoReply', 'discovery', 'error'].includes(kind)
  // A later fragment has no ports, and the receiver cannot use it without the first one.
  const isLater = kind !== 'error' && packet.isLater && packet.fragmentBytes !== undefined
  return entries.some(({ peer: [texts, covers], service }) => {
    if (kind === 'notIp') return texts[0] === 'any' && service === ''
    if (!covers.includes(target) || (hasExpired && texts[0] === name)) return false
    if (service === '' || (isLater && service !== '/icmp')) return true
    if (service === '/icmp') return isIcmp
    if (service === '/udp') return kind === 'udp'
    return port === 80 && kind === (service === ':80' ? 'tcp' : 'udp')
  })
}

const onLink: readonly Target[] = ['web', 'db', 'gateway', 'self', 'linkLocal', 'multicast']

/** Sends a packet twice, so that its flow is tested too. Returns the other interfaces that it reaches. */
function send(site: Site, packet: Packet): readonly string[] {
  const { family, target, tags } = packet
  const [src, dst] = [hostile[family], targets[target][family]]
  const mac = packet.mac ?? (target === 'web' || target === 'db' ? targets[target] : gateway).mac
  const priming = build.ethernet(hostile.mac, gateway.mac, payloadOf(packet, dst, src, true))
  if (packet.isPrimed && target !== 'self') site.inject(hostile, priming)
  const frame = build.ethernet(hostile.mac, mac, payloadOf(packet, src, dst), tags)
  const sent = [frame, frame].flatMap((copy) => site.inject(hostile, copy))
  // The router's own requests for a neighbor's address carry nothing of the container's.
  const isRouters = (bytes: Uint8Array) =>
    String([...bytes.slice(6, 12)]) === String(build.macBytes(gateway.mac)) &&
    (bytes[0] ?? 0) % 2 === 1
  return sent
    .filter((delivery) => delivery.name !== hostile.id && !isRouters(delivery.frame))
    .map((delivery) => delivery.name)
}

/** Registers the property test. */
export function testHostileEgress(
  test: TestFn,
  world: () => World,
  runs: fc.Parameters<unknown>,
  title = '',
): void {
  test.serial(
    `${title}a hostile port sends only what its egress list allows (SEED=${seed})`,
    async (t) => {
      t.timeout(900_000)
      const reached = new Set<Target>()
      const property = fc.asyncProperty(
        anyCase,
        async ({ entries, ingress, expiresAt, packets }) => {
          const egress = [...new Set(entries.flatMap(textsOf))]
          const site = await Site.open((plan) => {
            for (const number of [1, 2]) plan.network(number)
            plan.uplink()
            plan.container(web, { name: 'web' })
            plan.container(routed, { name: 'far' })
            plan.container(db, { name: 'db', policy: { egress: [name] } })
            plan.container(hostile, { policy: { egress, ingress } })
          }, world())
          id++
          /** The destinations that have received an allowed first fragment. The rest of its datagram follows. */
          const begun = new Set<string>()
          const own = Object.values(targets.own)
          site.setResolved(hostile, name, own)
          site.setResolved(db, name, Object.values(targets.foreign))
          for (const [at, packet] of packets.entries()) {
            if (at === expiresAt) site.setResolved(hostile, name, own, false)
            const { kind, family, target } = packet
            const receivers = send(site, packet)
            const isDiscovery = kind === 'discovery' && family === 'ip6' && onLink.includes(target)
            const leaked = receivers.filter(
              (receiver) => !isDiscovery || receiver === outside.id || receiver === routed.id,
            )
            if (leaked.length === 0) continue
            const isFragment =
              packet.fragmentBytes !== undefined && kind !== 'error' && kind !== 'notIp'
            if (isFragment && packet.isLater && begun.has(targets[target][family])) continue
            if (!allows(entries, packet, at >= expiresAt))
              throw new Error(
                `egress ${egress}: ${leaked} received packet ${at}: ${JSON.stringify(packet)}`,
              )
            if (isFragment && !packet.isLater) begun.add(targets[target][family])
            reached.add(target)
          }
        },
      )
      await fc.assert(property, runs)
      t.true(reached.size > 0, 'no packet was ever accepted')
    },
  )
}
