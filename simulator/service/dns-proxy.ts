/**
 * The path between containers and their host's DNS proxy (see host-service.ts). The alias is the destination, so
 * that each container has its own sockets, and a flood fills only those.
 *
 *   container:p → proxy address:53    becomes    proxy address:p → alias:53
 *   alias:53 → proxy address:p        becomes    proxy address:53 → container:p
 *
 * dns-relay.ts has the path from the proxy to a container's own servers.
 */
import { addressAt, equalWords6 } from '../../packet/address6.ts'
import { etherTypeIpv4, etherTypeIpv6 } from '../../packet/extract.ts'
import { etherType, ipSrc, ipSrcWord, tpDst, tpSrc, vlanTci } from '../../packet/key-fields.ts'
import { aliasOf, readAlias } from '../../topology/metadata.ts'
import {
  alias6Of,
  dnsPort,
  dnsProxyIp,
  dnsProxyIp6,
  dnsProxyMac,
} from '../../topology/policy/dns-proxy.ts'
import type { VirtualBridgePort, VirtualPort } from '../device/device.ts'
import type { AnyAddress } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'
import { isIcmpError } from '../walk/walk.ts'
import { deliver } from './deliver.ts'
import { asQueryOf } from './dns-relay.ts'
import {
  aliasKeyOf,
  hasPorts,
  isAddressedTo,
  portOfAliasKey,
  rewriteAddress,
  type WorkloadFinder,
} from './host-service.ts'

/** Looks up the proxy and the containers of this host. */
export interface DnsProxyFinder extends WorkloadFinder {
  /** `proxy` is the proxy's port, if the host has one. */
  readonly dnsClients: { readonly proxy: VirtualPort | undefined }
}

/** Forwards a container's packet to the DNS proxy. Returns whether the packet was for it. */
export function takesDns(sim: Simulation, finder: DnsProxyFinder, port: VirtualPort): boolean {
  const { proxy } = finder.dnsClients
  const client = port.kind === 'bridge' && port.adminUp ? port.dnsClient : undefined
  if (client === undefined) return false
  const service = serviceOf(sim)
  if (service === undefined) return false
  if (!hasPorts(sim)) {
    // The container's kernel rejects an answer for which its program has stopped waiting. No list has denied that.
    if (!isIcmpError(sim)) return false
    sim.drop('icmp-ignored')
    return true
  }
  sim.seeTpDst()
  if (tpDst(sim.work) !== dnsPort) return false
  const isIpv4 = typeof service === 'number'
  // The reply could not be returned to any other address.
  if (!isFrom(sim, isIpv4 ? client.address : client.address6)) return false
  const tunnelKey = aliasKeyOf(sim, finder, port)
  sim.steps?.push({ code: 'dns-query', port: port.id })
  if (proxy === undefined || tunnelKey === undefined) sim.drop('dns-proxy-not-running')
  else {
    rewrite(sim, service, isIpv4 ? aliasOf(tunnelKey, 0) : alias6Of(tunnelKey))
    deliver(sim, proxy, dnsProxyMac)
  }
  return true
}

/** Forwards a response of the proxy. For a query to a container's own server, returns the port at which it starts. */
export function leaveProxy(
  sim: Simulation,
  finder: DnsProxyFinder,
  proxy: VirtualPort,
): VirtualBridgePort | undefined {
  sim.tag(proxy.tag)
  const service = serviceOf(sim)
  if (!isUntaggedIp(sim) || !hasPorts(sim)) return sim.drop('dns-proxy-not-dns')
  const isIpv4 = etherType(sim.work) === etherTypeIpv4
  const { tunnelKey } = readAlias(isIpv4 ? ipSrc(sim.work) : addressAt(sim.work, ipSrcWord)[3])
  if (!isFrom(sim, isIpv4 ? aliasOf(tunnelKey, 0) : alias6Of(tunnelKey)))
    return sim.drop('dns-proxy-unknown-alias')
  const port = portOfAliasKey(sim, finder, tunnelKey)
  const client = port?.kind === 'bridge' ? port.dnsClient : undefined
  const address = isIpv4 ? client?.address : client?.address6
  if (port?.kind !== 'bridge' || client === undefined || address === undefined)
    return sim.drop('dns-proxy-unknown-alias')
  if (service === undefined)
    return asQueryOf(sim, port, client) ? port : sim.drop('dns-proxy-not-dns')
  sim.seeTpSrc()
  if (tpSrc(sim.work) !== dnsPort) return sim.drop('dns-proxy-not-dns')
  rewrite(sim, service, address)
  return deliver(sim, port, client.mac)
}

/** Returns the proxy's address if the packet is addressed to it. */
function serviceOf(sim: Simulation): AnyAddress | undefined {
  if (!isUntaggedIp(sim)) return undefined
  const service = etherType(sim.work) === etherTypeIpv4 ? dnsProxyIp : dnsProxyIp6
  return isAddressedTo(sim, service) ? service : undefined
}

function isUntaggedIp(sim: Simulation): boolean {
  sim.seeEthType()
  const type = vlanTci(sim.work) === 0 ? etherType(sim.work) : 0
  return type === etherTypeIpv4 || type === etherTypeIpv6
}

function isFrom(sim: Simulation, address: AnyAddress | undefined): boolean {
  if (address === undefined) return false
  sim.seeIpSrc(typeof address === 'number' ? 32 : 128)
  if (typeof address === 'number') return ipSrc(sim.work) === address
  return equalWords6(addressAt(sim.work, ipSrcWord), address)
}

function rewrite(sim: Simulation, src: AnyAddress, dst: AnyAddress): void {
  rewriteAddress(sim, 'src', src)
  rewriteAddress(sim, 'dst', dst)
}
