/**
 * Published ports as trace destinations. The host forwards their traffic to the uplink of the container's
 * router, so the trace starts there. The host applies DNAT to routed containers, and the uplink does so for
 * the others:
 *
 *  client ─▶ host 192.0.2.1:8080 ─▶ uplink ─▶ container:80
 *                                ─▶ uplink's address:8080 ─▶ container:80
 */
import { type LinkPortMapping, portMappingsOf } from '../../gateway/uplink/port-mapping.ts'
import { canonicalAddress, parseAddress } from '../../topology/cidr.ts'
import type { Host, Uplink } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'
import { uplinkChains } from '../../topology/uplink.ts'
import type { TraceTarget } from './endpoint.ts'
import type { PacketEnd } from './packet.ts'

/** A published port and the uplink through which its packets enter the topology. */
export interface PublishedEnd {
  readonly uplink: Uplink
  readonly publication: LinkPortMapping
  /** The destination after the host's DNAT. */
  readonly dst: PacketEnd
}

/** An external client. RFC 5737 reserves the address for documentation. */
export const outside = { name: 'outside', address: '203.0.113.1' } as const

/** Resolves `:8080`, `m1:8080` or `192.0.2.1:8080/udp`. Returns undefined unless that host publishes the port. */
export function findPublished(reader: Reader, text: string): PublishedEnd | undefined {
  const match = /^(?:\[([^\]]+)\]|([^:]*)):(\d{1,5})(?:\/(tcp|udp))?$/i.exec(text)
  if (match === null) return undefined
  const name = match[1] ?? match[2] ?? ''
  const [port, protocol] = [Number(match[3]), match[4]?.toLowerCase() ?? 'tcp']
  const hosts = new Set(reader.list('host').filter((host) => isMeant(host, name)))
  for (const uplink of reader.list('uplink')) {
    const host = reader.get('host', uplink.host)
    const end = reader.get('port', uplink.id)
    const inside = end?.kind === 'router' ? end.addresses[0]?.split('/')[0] : undefined
    if (host === undefined || !hosts.has(host) || inside === undefined) continue
    const publication = portMappingsOf(reader, uplink).find(
      (one) => one.hostPort === port && one.protocol === protocol,
    )
    if (publication === undefined) continue
    const { address, linkPort } = publication
    const isLinks = reader
      .list('rule')
      .some(
        ({ chain, condition }) =>
          chain === uplinkChains(uplink.id).published && condition?.dstPorts?.is.first === linkPort,
      )
    const dst =
      isLinks || address === undefined
        ? { address: inside, port: linkPort }
        : { address, port: publication.port }
    return { uplink, publication, dst }
  }
  return undefined
}

function isMeant({ id, name, interfaces = [] }: Host, text: string): boolean {
  if (text === '' || text === 'localhost' || text === name || text === id) return true
  if (parseAddress(text) === undefined) return false
  const wanted = canonicalAddress(text)
  return interfaces.some(({ addresses }) =>
    addresses.some((cidr) => canonicalAddress(cidr.split('/')[0] ?? '') === wanted),
  )
}

/** Returns a sentence that explains how to trace from outside to a container. */
export function adviceFor(reader: Reader, { name, ends, service }: TraceTarget): string {
  const published = ends.flatMap(
    ({ port }) => reader.get('endpoint', port ?? '')?.publications ?? [],
  )
  const meant = published.find(({ port }) => port === service?.port) ?? published[0]
  if (meant === undefined)
    return `${name} publishes no port, so it is unreachable from outside; publish one with docker run -p`
  return `${name} is reachable from outside only through a published port; try midonet trace outside :${meant.hostPort}`
}
