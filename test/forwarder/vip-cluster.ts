/**
 * A dual-stack router on three hosts, each with an uplink. A name such as `c2-3` is container 3 on network 2.
 *
 *   up-h1, up-h2, up-h3 ─ router ─ networks 1 and 2
 */
import assert from 'node:assert/strict'
import { keyOfFrame } from '../../datapath/connection-lookup.ts'
import { tupleOf } from '../../forwarder/observe/one-way.ts'
import { etherTypeArp } from '../../packet/extract.ts'
import { etherType, isEthDstMulticast, tpDst, tpSrc } from '../../packet/key-fields.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import { ethernet, ip, type Payload, tcp, udp } from '../isolation/frames.ts'
import { Cluster } from './cluster.ts'
import { type Packet, replyTo } from './translating-world.ts'
import { type Item, put } from './world.ts'

/** The names of the hosts. */
export const hosts = ['h1', 'h2', 'h3'] as const
const up = { adminUp: true } as const
const hex = (value: number) => value.toString(16).padStart(2, '0')
const numbersOf = (name: string) => name.slice(1).split('-').map(Number)

/** Returns the address of a container. Number 1 is the gateway. */
export function addressOf(name: string, family: 4 | 6): string {
  const [network = 0, number = 0] = numbersOf(name)
  return family === 4
    ? `10.${network}.${number >> 8}.${number & 255}`
    : `fd00:${network}::${number}`
}

/** Returns the MAC address of a container, a gateway or an uplink. */
export function macOf(name: string): string {
  const [network = 0, number = 0] = name.startsWith('up') ? [0, 2] : numbersOf(name)
  return `02:00:00:${hex(network)}:${hex(number >> 8)}:${hex(number & 255)}`
}

function networkOf(number: number): Item[] {
  const [bridge, gateway] = [`b${number}`, `c${number}-1`]
  return [
    put('bridge', { id: bridge, ...up }),
    put('port', { id: `${bridge}-r`, kind: 'bridge', bridge, peer: gateway, ...up }),
    put('port', {
      ...{
        id: gateway,
        kind: 'router',
        router: 'r',
        peer: `${bridge}-r`,
        mac: macOf(gateway),
        ...up,
      },
      ...{
        addresses: [`${addressOf(gateway, 4)}/16`],
        addresses6: [`${addressOf(gateway, 6)}/64`],
      },
    }),
  ]
}

function uplinkOf(host: string): Item[] {
  const [id, mac] = [`up-${host}`, macOf('up')]
  const route = (all: string, gateway: string) =>
    put('route', {
      id: `${id}-${gateway}`,
      router: 'r',
      src: all,
      dst: all,
      action: 'port',
      port: id,
      gateway,
      weight: 1,
    })
  return [
    put('port', {
      ...{ id, kind: 'router', router: 'r', mac: macOf('c0-1'), ...up },
      ...{ addresses: ['169.254.1.2/30'], addresses6: ['fd99::2/64'] },
      ...{
        neighbors: [{ address: '169.254.1.1', mac }],
        neighbors6: [{ address: 'fd99::1', mac }],
      },
    }),
    put('uplink', {
      id,
      router: 'r',
      host,
      interface: id,
      hostAddress: '169.254.1.1/30',
      hostMac: mac,
    }),
    route('0.0.0.0/0', '169.254.1.1'),
    route('::/0', 'fd99::1'),
  ]
}

/** Returns the IP packet for the ends of a connection. */
export function payloadOf(
  { protocol, src, dst, srcPort, dstPort }: Packet,
  flags: number = tcpAck,
): Payload {
  return protocol === 'tcp'
    ? ip(src, dst, 6, tcp(srcPort, dstPort, flags))
    : ip(src, dst, 17, udp(srcPort, dstPort))
}

/** The cluster, with VIPs for TCP and UDP in one address family. */
export class VipCluster extends Cluster {
  readonly family: 4 | 6
  readonly vip: string

  /** `places` has the host of each container. Port 0 stands for all. */
  constructor(
    family: 4 | 6,
    places: Readonly<Record<string, string>>,
    port = 80,
    persistence: 'none' | 'sourceIp' = 'none',
  ) {
    super(hosts, {}, undefined, true)
    this.family = family
    this.vip = addressOf('c2-5000', family)
    this.put(
      put('router', { id: 'r', ...up }),
      ...[1, 2].flatMap(networkOf),
      ...hosts.flatMap(uplinkOf),
      ...Object.entries(places).flatMap(([id, host], at) => {
        const stations = [
          { mac: macOf(id), addresses: [addressOf(id, 4)], addresses6: [addressOf(id, 6)] },
        ]
        return [
          put('port', { id, kind: 'bridge', bridge: `b${numbersOf(id)[0]}`, stations, ...up }),
          put('binding', { id, host, interface: id, tunnelKey: at + 1 }),
        ]
      }),
      put('loadBalancer', { id: 'lb', router: 'r', ...up }),
      put('balancerPool', { id: 'pool', loadBalancer: 'lb', ...up }),
      ...(['tcp', 'udp'] as const).map((protocol) =>
        put('vip', {
          id: protocol,
          loadBalancer: 'lb',
          pool: 'pool',
          address: this.vip,
          port,
          protocol,
          persistence,
          ...up,
        }),
      ),
    )
    for (const host of hosts) this.bind(`up-${host}`, host)
    this.run(50)
  }

  addMembers(names: readonly string[], port = 8080, weight = 1): void {
    const memberOf = (id: string) =>
      put('poolMember', {
        id,
        pool: 'pool',
        address: addressOf(id, this.family),
        port,
        weight,
        ...up,
      })
    this.put(...names.map(memberOf))
  }

  /** Stops some agents once they have prepared their flows. */
  stopAgents(names: readonly string[] = hosts): void {
    for (const host of names.map((name) => this.host(name))) {
      while (host.forwarder.prepare());
      host.isDead = true
    }
  }

  /** Returns a request to the VIP. Behind an uplink, `client` selects the external address. */
  request(at: string, protocol: Packet['protocol'], srcPort: number, client = 1): Packet {
    const outside =
      this.family === 4 ? `44.0.${client >> 8}.${client & 255}` : `2001:db8::${client}`
    return {
      at,
      protocol,
      src: at.startsWith('up') ? outside : addressOf(at, this.family),
      srcPort,
      dst: this.vip,
      dstPort: 80,
    }
  }

  /** Sends an IP packet to the gateway of a port, and returns what arrives. */
  route(at: string, payload: Payload) {
    const gateway = macOf(at.startsWith('up') ? 'c0-1' : `c${numbersOf(at)[0]}-1`)
    return this.exchange(at, ethernet(macOf(at), gateway, payload), 10).find(({ frame }) => {
      const key = keyOfFrame(frame)
      return etherType(key) !== etherTypeArp && !isEthDstMulticast(key)
    })
  }

  /** Returns a packet as it is delivered. */
  carry(packet: Packet, flags: number = tcpAck): Packet | undefined {
    const sent = this.route(packet.at, payloadOf(packet, flags))
    if (sent === undefined) return undefined
    const key = keyOfFrame(sent.frame)
    const { src, dst } = tupleOf(key)
    return {
      at: sent.interface,
      protocol: packet.protocol,
      src,
      dst,
      srcPort: tpSrc(key),
      dstPort: tpDst(key),
    }
  }

  /** Opens a connection, and returns its request as the server gets it. @throws if the reply is wrong */
  open(request: Packet): Packet {
    const arrived = this.carry(request, tcpSyn)
    assert(arrived, `not delivered: ${JSON.stringify(request)}`)
    assert.deepEqual(this.carry(replyTo(arrived), tcpSyn | tcpAck), replyTo(request))
    assert.deepEqual(this.carry(request), arrived)
    return arrived
  }
}
