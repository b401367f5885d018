/**
 * A single host with every kind of NAT that the datapath supports, and helpers that send packets through it.
 *
 *   a, b, near ─ red ─ router ─ blue ─ far1, far2        VIPs 10.9.9.1 (near), 10.9.9.2 (far1, far2)
 *                        └─ uplink ─ the outside          169.254.1.2 publishes b as 8080 and 8081, and 10.9.9.2 as 9000
 */
import type { Datapath } from '../../datapath/datapath.ts'
import { allPorts, uplinkRules } from '../../gateway/uplink/uplink-rule.ts'
import { formatIp } from '../../packet/address.ts'
import { readField } from '../../packet/flow-key.ts'
import { uplinkChains } from '../../topology/uplink.ts'
import { frame } from '../packet/frame.ts'
import { runLine } from '../simulator/script/script.ts'
import { host, keyOf, put, World, type WorldOptions } from './world.ts'
import { wrap } from './wrapper.ts'

/** The transport protocols under test. */
export type Protocol = 'tcp' | 'udp'

/** A packet at an interface. */
export interface Packet {
  readonly at: string
  readonly protocol: Protocol
  readonly src: string
  readonly srcPort: number
  readonly dst: string
  readonly dstPort: number
}

const endpoints = {
  a: ['red', '0a', '10.1.0.2'],
  b: ['red', '0b', '10.1.0.3'],
  near: ['red', '0c', '10.1.0.4'],
  far1: ['blue', '1a', '10.2.0.2'],
  far2: ['blue', '1b', '10.2.0.3'],
} as const
const gateways = { red: 'f1', blue: 'f3' } as const

const lines = [
  ...['bridge red', 'bridge blue', 'router r'],
  ...Object.entries(endpoints).map(
    ([name, [bridge, mac, ip]]) => `port ${name} on ${bridge} if=${name} station=:${mac}/${ip}`,
  ),
  ...['port red-r on red', 'port r-red on r mac=:f1 address=10.1.0.1/24', 'link red-r r-red'],
  ...['port blue-r on blue', 'port r-blue on r mac=:f3 address=10.2.0.1/24', 'link blue-r r-blue'],
  'port up on r if=up mac=:f2 address=169.254.1.2/30 neighbor=169.254.1.1/:ee',
  'route out on r to=0.0.0.0/0 port=up via=169.254.1.1',
  ...[
    'balancer lb on r',
    'pool near of lb',
    'pool far of lb',
    'member near in near at=10.1.0.4:80',
  ],
  ...['member far1 in far at=10.2.0.2:80', 'member far2 in far at=10.2.0.3:80 weight=3'],
  ...(['tcp', 'udp'] as const).flatMap((protocol) => [
    `vip near-${protocol} to near at=10.9.9.1:80 protocol=${protocol}`,
    `vip far-${protocol} to far at=10.9.9.2:80 protocol=${protocol}`,
  ]),
]

/** The host and its topology. */
export class TranslatingWorld {
  readonly world: World
  /** The datapath capabilities that the next agent finds at startup. */
  readonly capabilities = {
    meter: true,
    clone: true,
    checkPacketLength: true,
    guard: false,
    track: true,
    ct: true,
  }

  constructor(ct = true, options: WorldOptions = {}) {
    this.capabilities.ct = ct
    this.capabilities.guard = options.guard ?? false
    const { capabilities } = this
    const between = (datapath: Datapath) => wrap(datapath, { capabilities })
    this.world = new World({ ...options, between })
    this.world.put(put('host', { id: host, name: host }))
    this.run(...lines)
    const chains = uplinkChains('up')
    const place = {
      endpoint: 'b',
      hostAddress: undefined,
      address6: undefined,
      address: '10.1.0.3',
    }
    const published = (['tcp', 'udp'] as const).flatMap((protocol) => [
      { ...place, protocol, hostPort: 8080, linkPort: 8080, port: 80 },
      { ...place, protocol, hostPort: 8081, linkPort: 8081, port: 80 },
      {
        ...{ ...place, protocol, endpoint: `far-${protocol}`, address: '10.9.9.2' },
        ...{ hostPort: 9000, linkPort: 9000, port: 80 },
      },
    ])
    const ends = { id: 'up', inside: '169.254.1.2', outside: '169.254.1.1' }
    this.world.put(
      ...Object.values(chains).map((id) => put('chain', { id })),
      ...uplinkRules(ends, published, allPorts).map((rule) => put('rule', rule)),
    )
    this.run('filter port up in=up-in out=up-out')
    this.world.forwarder.adopt()
  }

  /** Runs commands of the simulator's script language. */
  run(...commands: readonly string[]): readonly string[] {
    return commands.flatMap((line) => runLine(this.world, line))
  }

  get upcalls(): number {
    return this.world.datapath.counters().upcalls
  }

  /** Sends a packet and returns it as delivered, or undefined if it is dropped. */
  send(packet: Packet, flags = 0x10): Packet | undefined {
    const { at, protocol } = packet
    const [sent] = this.world.send(at, frame(flowKeyText(packet, flags)))
    if (sent === undefined) return undefined
    const field = (name: Parameters<typeof readField>[1]) => readField(keyOf(sent.frame), name)
    const ends = { src: formatIp(field('ipSrc')), dst: formatIp(field('ipDst')) }
    return {
      at: sent.interface,
      protocol,
      ...ends,
      srcPort: field('tpSrc'),
      dstPort: field('tpDst'),
    }
  }
}

/** Writes a packet as a flow key. */
export function flowKeyText(packet: Packet, flags = 0x10): string {
  const { at, protocol, src, dst, srcPort, dstPort } = packet
  const [bridge, mac] = Object.entries(endpoints).find(([name]) => name === at)?.[1] ?? []
  const [from, to] = bridge === undefined ? ['ee', 'f2'] : [mac, gateways[bridge]]
  const ip = `ipv4(src=${src},dst=${dst},proto=${protocol === 'tcp' ? 6 : 17},tos=0,ttl=64,frag=no)`
  const more = protocol === 'tcp' ? `,tcp_flags(${flags})` : ''
  const above = `${ip},${protocol}(src=${srcPort},dst=${dstPort})${more}`
  const macs = `eth(src=02:00:00:00:00:${from},dst=02:00:00:00:00:${to})`
  return `${macs},eth_type(0x0800),${above}`
}

/** Returns the reply to a delivered packet. */
export function replyTo({ at, protocol, src, dst, srcPort, dstPort }: Packet): Packet {
  return { at, protocol, src: dst, srcPort: dstPort, dst: src, dstPort: srcPort }
}

/** A client and a destination for each kind of NAT. */
export const natPaths = {
  'a to the outside': { at: 'a', src: '10.1.0.2', dst: '8.8.8.8', dstPort: 443 },
  'b to the outside': { at: 'b', src: '10.1.0.3', dst: '8.8.8.8', dstPort: 443 },
  'to a published port': { at: 'up', src: '8.8.4.4', dst: '169.254.1.2', dstPort: 8080 },
  'to a second published port': { at: 'up', src: '8.8.4.4', dst: '169.254.1.2', dstPort: 8081 },
  'to a published VIP': { at: 'up', src: '8.8.4.4', dst: '169.254.1.2', dstPort: 9000 },
  'hairpin to a published port': {
    at: 'up',
    src: '169.254.1.2',
    dst: '169.254.1.2',
    dstPort: 8080,
  },
  'the host to a container': { at: 'up', src: '169.254.1.1', dst: '10.1.0.2', dstPort: 22 },
  'a to a member on its network': { at: 'a', src: '10.1.0.2', dst: '10.9.9.1', dstPort: 80 },
  'b to a member on its network': { at: 'b', src: '10.1.0.3', dst: '10.9.9.1', dstPort: 80 },
  'to members on another network': { at: 'a', src: '10.1.0.2', dst: '10.9.9.2', dstPort: 80 },
} as const
