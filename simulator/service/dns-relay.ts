/**
 * The path between the DNS proxy and a container's own DNS servers. A query starts at the container's port, past its
 * rules, so it meets the routes, chains and NAT that the container's own query would meet. Its source port separates
 * the reply from the container's traffic, so the path needs no state.
 *
 *   alias:r → server:53        becomes    container:r → server:53
 *   server:53 → container:r    becomes    server:53 → alias:r
 */
import { addressAt, equalWords6 } from '../../packet/address6.ts'
import { etherTypeIpv6 } from '../../packet/extract.ts'
import {
  etherType,
  ipDst,
  ipDstWord,
  ipSrc,
  ipSrcWord,
  tpDst,
  tpSrc,
} from '../../packet/key-fields.ts'
import { aliasOf } from '../../topology/metadata.ts'
import { alias6Of, dnsPort, dnsProxyMac, relayPorts } from '../../topology/policy/dns-proxy.ts'
import { seeDstPortRange } from '../chain/port-range.ts'
import type { VirtualBridgePort } from '../device/device.ts'
import type { DnsClient, DnsRelay } from '../device/workload.ts'
import { rangeOfSubnet } from '../table/guard.ts'
import { type AnyAddress, addressTag, linksTag } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'
import { isIp } from '../walk/walk.ts'
import { hasPorts, isAddressedTo, rewriteAddress, rewriteMacs } from './host-service.ts'

/** Turns a packet of the proxy into the container's query. Returns false if it is none for one of its servers. */
export function asQueryOf(sim: Simulation, port: VirtualBridgePort, client: DnsClient): boolean {
  const server = addressOf(sim, 'dst')
  const source = typeof server === 'number' ? client.address : client.address6
  sim.seeIpDst(bitsOf(server))
  sim.seeTpDst()
  const isListed = port.dnsRelay?.servers.some((own) => isSame(own, server)) === true
  if (!isListed || tpDst(sim.work) !== dnsPort || source === undefined) return false
  const mac = nextHopOf(sim, port, client, server)
  if (mac === undefined) return false
  rewriteAddress(sim, 'src', source)
  rewriteMacs(sim, client.mac, mac)
  return true
}

/** Turns a packet for a container into one for the proxy, if it is a reply to such a query. */
export function asReplyTo(sim: Simulation, client: DnsClient, relay: DnsRelay): boolean {
  if (!isIp(sim) || !isFromServer(sim, relay.servers) || !hasPorts(sim)) return false
  seeDstPortRange(sim, relayPorts.first, relayPorts.last)
  if (tpDst(sim.work) < relayPorts.first) return false
  const isFromDns = tpSrc(sim.work) === dnsPort
  if (isFromDns || sim.guard?.sourcePorts === undefined) sim.seeTpSrc()
  else sim.guard.sourcePorts.excludePorts(dnsPort, dnsPort)
  const isIpv6 = etherType(sim.work) === etherTypeIpv6
  const own = isIpv6 ? client.address6 : client.address
  if (!isFromDns || own === undefined || !isAddressedTo(sim, own)) return false
  rewriteAddress(sim, 'dst', isIpv6 ? alias6Of(relay.tunnelKey) : aliasOf(relay.tunnelKey, 0))
  rewriteMacs(sim, client.mac, dnsProxyMac)
  return true
}

/** Returns the MAC address of a server on the same link, or else that of the gateway. */
function nextHopOf(
  sim: Simulation,
  { bridge }: VirtualBridgePort,
  { routerPort }: DnsClient,
  server: AnyAddress,
): number | undefined {
  const neighbor =
    typeof server === 'number' ? bridge.addresses.get(server | 0) : bridge.addresses6.get(server)
  sim.tag(neighbor?.tag ?? addressTag(bridge.id, server))
  sim.tag(linksTag(bridge.id))
  // Any neighbor can announce an address, also one outside the subnet. The router finds a real neighbor too.
  const isListed = neighbor !== undefined && !('learned' in neighbor && neighbor.learned)
  return (isListed ? neighbor : [...bridge.routerPorts].find(({ id }) => id === routerPort))?.mac
}

/** Every packet to the container gets here, so the others must keep their wide flows. */
function isFromServer(sim: Simulation, servers: readonly AnyAddress[]): boolean {
  const source = addressOf(sim, 'src')
  const exclusions = sim.guard?.src
  const isServer = servers.some((server) => isSame(server, source))
  if (exclusions === undefined || isServer) {
    const isNear = servers.some((server) => firstByteOf(server) === firstByteOf(source))
    sim.seeIpSrc(isNear ? bitsOf(source) : 8)
    return isServer
  }
  const ranges = servers
    .filter((server) => typeof server === typeof source)
    .map((server) => rangeOfSubnet(server, bitsOf(server)))
  for (const range of ranges) exclusions.exclude(range)
  // Their other traffic is then prepared too.
  exclusions.named.add(ranges)
  return false
}

function addressOf({ work }: Simulation, side: 'src' | 'dst'): AnyAddress {
  if (etherType(work) === etherTypeIpv6)
    return addressAt(work, side === 'src' ? ipSrcWord : ipDstWord)
  return (side === 'src' ? ipSrc(work) : ipDst(work)) >>> 0
}

function isSame(a: AnyAddress, b: AnyAddress): boolean {
  return typeof a === 'number' || typeof b === 'number' ? a === b : equalWords6(a, b)
}

function bitsOf(address: AnyAddress): number {
  return typeof address === 'number' ? 32 : 128
}

function firstByteOf(address: AnyAddress): number {
  return (typeof address === 'number' ? address : address[0]) >>> 24
}
