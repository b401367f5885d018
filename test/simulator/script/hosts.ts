/**
 * Script commands for other hosts:
 *
 *   zone ID KIND [udp=PORT]             joins ZONE HOST ADDRESS         alive HOST
 *   host ID ADDRESS mtu=N               sets a host's underlay interface
 *   learned-mac BRIDGE MAC PORT HOST    learned-neighbor ROUTER ADDRESS MAC PORT HOST
 *   from TUNNEL INTERFACE PACKET key=N ip=ADDRESS      receives a tunneled packet, built as if sent on INTERFACE
 *   path ADDRESS MTU                    sets the path MTU to an underlay address, effective within a second
 *   published                           shows the learned state that this host publishes
 */
import { formatIp, parseIp, parseIpv6 } from '../../../packet/address.ts'
import type { Tunnel } from '../../../packet/apply.ts'
import { tunnelSourceOf } from '../../../packet/tunnel-source.ts'
import { learnedMacId, learnedNeighborId } from '../../../topology/learned.ts'
import { schemas } from '../../../topology/model.ts'
import { zoneMemberId } from '../../../topology/schema/host.ts'
import { put, type Sent, type World } from '../../forwarder/world.ts'
import type { Words } from './policy.ts'

const full = (mac: string): string => (mac.startsWith(':') ? `02:00:00:00:00${mac}` : mac)

/** The commands that change other hosts. */
export const hostChanges: Readonly<Record<string, (world: World, words: Words) => void>> = {
  zone(world, { plain: [id = '', encapsulation], options }) {
    const udpPort = options.has('udp') ? { udpPort: Number(options.get('udp')) } : {}
    world.put(put('tunnelZone', schemas.tunnelZone.parse({ id, encapsulation, ...udpPort })))
  },

  joins: (world, { plain: [zone = '', host = '', address = ''] }) =>
    world.put(put('zoneMember', { id: zoneMemberId(zone, host), zone, host, address })),

  host: (world, { plain: [id = '', address = ''], options }) =>
    world.put(
      put('host', {
        id,
        name: id,
        interfaces: [
          { name: 'eth0', mtu: Number(options.get('mtu')), up: true, addresses: [`${address}/24`] },
        ],
      }),
    ),

  path: (world, { plain: [address = '', mtu] }) =>
    world.paths.set(parseIp(address) ?? parseIpv6(address) ?? 0, Number(mtu)),

  alive: (world, { plain: [id = ''] }) =>
    world.put(put('hostAlive', { id, since: '2020-01-01T00:00:00Z' })),

  'learned-mac'(world, { plain: [bridge = '', short = '', port = '', host = ''] }) {
    const mac = full(short)
    const id = learnedMacId(bridge, 0, mac)
    world.put(put('learnedMac', { id, bridge, vlan: 0, mac, port, host }))
  },

  'learned-neighbor'(
    world,
    { plain: [router = '', address = '', short = '', port = '', host = ''] },
  ) {
    const id = learnedNeighborId(router, address)
    world.put(put('learnedNeighbor', { id, router, address, mac: full(short), port, host }))
  },
}

/** The commands that show this host's published state. */
export const hostQueries: Readonly<Record<string, (world: World) => string[]>> = {
  published: (world) =>
    world.forwarder.takeSharedUpdates().map(({ kind, id, value }) => {
      if (kind === 'natRequest') return `${kind} ${id}`
      const what = value !== undefined && 'port' in value ? value.port : value?.host
      return `${kind} ${id}: ${what ?? 'withdrawn'}`
    }),
}

/** Injects a packet on a tunnel vport. */
export function fromTunnel(
  world: World,
  { plain: [tunnel = '', senderInterface = ''], options }: Words,
  read: (interfaceName: string, text: string) => Uint8Array,
  rest: string,
): Sent[] {
  const ip = options.get('ip') ?? ''
  const src = tunnelSourceOf(parseIp(ip) ?? parseIpv6(ip) ?? 0)
  const packet = rest.replace(senderInterface, '').replaceAll(/\s*\b(?:key|ip)=\S+/g, '')
  return world.send(tunnel, read(senderInterface, packet.trim()), {
    id: Number(options.get('key')),
    src,
  })
}

/** Formats the tunnel header of a sent frame. */
export function showTunnel(interfaceName: string, tunnel: Tunnel | undefined): string {
  if (tunnel === undefined || !interfaceName.startsWith('mt-')) return ''
  const { id, dst } = tunnel
  const to = typeof dst === 'number' ? formatIp(dst) : `${dst.toString(16)}`
  return ` key ${id >= 0x80_0000 ? `flood+${id - 0x80_0000}` : id} to ${to}`
}
