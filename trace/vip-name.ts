/** The VIP of the label to which a name in a trace leads. */
import { servedVipsOn, vipTableOf } from '../driver/dns/vip-names.ts'
import { namedVipOf } from '../topology/named-vip.ts'
import type { Reader } from '../topology/store/store.ts'
import type { NameSources, TraceEnd } from './endpoint.ts'
import { TracePacketError } from './packet.ts'

/** Returns the VIPs to which the DNS of a source's containers resolves a name. */
export function resolveVip(
  reader: Reader,
  typed: string,
  { names, selector }: NameSources,
  source: readonly TraceEnd[],
): readonly TraceEnd[] {
  const clients = source.flatMap(({ port }) => reader.get('endpoint', port) ?? [])
  const ids = new Set(clients.map(({ network }) => network))
  const networks = [...ids].flatMap((id) => reader.get('network', id) ?? [])
  const scopes = networks.map(({ id, bridge }) => ({
    id,
    domains: [names.get(id) ?? []].flat(),
    vips: servedVipsOn(reader, bridge),
    namesakesOf: (name: string) =>
      name !== typed.toLowerCase() && !typed.toLowerCase().startsWith(`${name}.`)
        ? []
        : (selector.find(name, ['container', 'service'])?.endpoints ?? [])
            .filter(({ network }) => reader.get('network', network)?.bridge === bridge)
            .map((one) => ({ endpoint: one.id, project: selector.serviceOf(one)?.project })),
  }))
  const project = clients[0] && selector.serviceOf(clients[0])?.project
  return (vipTableOf(scopes, project).get(typed.toLowerCase()) ?? []).map((address) => ({
    port: undefined,
    network: scopes.find(({ vips }) => vips.some((vip) => vip.address === address))?.id,
    addresses: [address],
  }))
}

/**
 * Returns the VIPs of `PROJECT/NAME`, or of a name that the source does not resolve.
 * @throws TracePacketError if several projects have the name
 */
export function findVipAnywhere(reader: Reader, typed: string): readonly TraceEnd[] {
  const name = typed.toLowerCase()
  const vips = reader
    .list('balancerPool')
    .flatMap(({ id, label }) => (label && namedVipOf(reader, id)) ?? [])
    .filter((vip) => vip.names.includes(name) || `${vip.project}/${vip.name}` === name)
  const meant = [...new Set(vips.map((vip) => vip.names[0]))]
  if (meant.length > 1)
    throw new TracePacketError(
      `several projects have the VIP ${name}; specify ${meant.join(' or ')}`,
    )
  return vips.map(({ address, bridge }) => ({
    port: undefined,
    network: reader.list('network').find((network) => network.bridge === bridge)?.id,
    addresses: [address],
  }))
}
