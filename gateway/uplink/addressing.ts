/** Address, route and MTU selection that uplinks and tenant links share. */
import { createHash } from 'node:crypto'
import { type Cidr, formatIp, networkOf, overlaps } from '../../packet/address.ts'
import type { Network, Port, Uplink } from '../../topology/model.ts'
import { routerPortMark } from '../../topology/references.ts'
import { marked } from '../../topology/referrers.ts'
import type { Reader } from '../../topology/store/store.ts'
import { uplinkRoute } from '../../topology/uplink.ts'
import { GatewayError } from '../error.ts'
import { routerAddressOf, routesOf, toCidr } from './link.ts'

/** The size of the pool of link subnets. */
export const limits = {
  /** The number of /30 subnets in 169.254.0.0/16, including the reserved ranges. */
  pool: 16_384,
} as const

/** The weight of an uplink's default route. An operator's route with a lower weight takes precedence. */
export const defaultWeight = 1000
/** The IPv4 default prefix. */
export const anywhere = '0.0.0.0/0'
/**
 * Well-known services, which a host reaches by its default route: instance metadata, credentials and time in clouds,
 * Oracle Cloud's iSCSI storage, the gateways of Calico and pasta, node-local DNS caches, and baseboard controllers.
 * The prefixes are narrow, because an existing uplink in one of them moves, which ends its connections in NAT mode.
 */
const services = [
  '169.254.0.0/24',
  '169.254.1.0/30',
  '169.254.2.0/26',
  '169.254.20.10/32',
  '169.254.25.10/32',
  '169.254.42.42/32',
  '169.254.95.118/31',
  '169.254.169.0/24',
  '169.254.170.0/27',
].map(toCidr)
/**
 * A new uplink also avoids the ranges around those services, in which clouds may add more. RFC 3927 reserves the first
 * and last 256 addresses. Amazon ECS gives 169.254.172.0/22 to its tasks.
 */
const reserved = [
  ...services,
  ...['169.254.0.0/22', '169.254.170.0/23', '169.254.172.0/22', '169.254.255.0/24'].map(toCidr),
]

/** Returns whether the subnet of an uplink hides a well-known service, or one of the subnets in `taken`. */
export function hidesService({ hostAddress }: Uplink, taken: readonly Cidr[]): boolean {
  const own = toCidr(hostAddress)
  return [...services, ...taken].some((cidr) => overlaps(cidr, own))
}

/** Only prefixes of /20 and longer count, so that a Zeroconf route to 169.254.0.0/16 does not exhaust the pool. */
export function isLinkLocalUse(cidr: string): boolean {
  return /^169\.254\..*\/(2\d|3\d)$/.test(cidr)
}

/** A link that needs addresses: an uplink of a host, or a tenant link. */
export interface NewLink {
  readonly id: string
  readonly host?: string
  /** The routers at its ends. */
  readonly routers: readonly string[]
}

/**
 * Returns the first free /30 in 169.254.0.0/16. The search starts at an offset derived from the id. Uplinks may
 * share a /30 if they share neither the host nor the router, so the pool does not limit hosts times routers.
 */
export function findNetwork(
  reader: Reader,
  link: NewLink,
  taken: readonly Cidr[],
): number | undefined {
  const isInTheWay = ({ id }: Port) => {
    const other = reader.get('uplink', id)
    return other === undefined || other.host === link.host || link.routers.includes(other.router)
  }
  const base = networkOf(toCidr('169.254.0.0/16'))
  const start = Number.parseInt(link.id.slice(0, 8), 16)
  for (let step = 0; step < limits.pool; step++) {
    const address = base + ((start + step) % limits.pool) * 4
    const candidate = { address, prefixLength: 30 }
    if (marked(reader, 'port', routerPortMark(formatIp(address + 2))).some(isInTheWay)) continue
    if (![...reserved, ...taken].some((cidr) => overlaps(cidr, candidate))) return address
  }
  return undefined
}

/** Like `findNetwork`. @throws GatewayError code `NO_ADDRESS` */
export function chooseNetwork(reader: Reader, link: NewLink, taken: readonly Cidr[]): number {
  const network = findNetwork(reader, link, taken)
  if (network !== undefined) return network
  throw new GatewayError(
    'NO_ADDRESS',
    '169.254.0.0/16 has no free /30 for an uplink; remove routers, or host addresses in that range',
  )
}

/** Returns the other uplinks that have the link addresses of an uplink. */
export function uplinksSharingLink(reader: Reader, uplink: Uplink): readonly Uplink[] {
  return marked(reader, 'port', routerPortMark(routerAddressOf(uplink))).flatMap(({ id }) =>
    id === uplink.id ? [] : (reader.get('uplink', id) ?? []),
  )
}

/** Returns whether a router has an IPv4 default route other than those of its uplinks and its tenant link. */
export function hasOperatorDefault(reader: Reader, router: string): boolean {
  return routesOf(reader, router).some(
    ({ id, src, dst, port }) =>
      // A managed default route has an id that is derived from its port.
      dst === anywhere && src === anywhere && (port === undefined || id !== uplinkRoute(port)),
  )
}

/** Returns the smallest MTU of the networks. The host replies to larger packets with "fragmentation needed". */
export function smallestMtu(networks: readonly Network[]): number {
  return Math.min(65_535, ...networks.map(({ mtu }) => mtu))
}

/** Returns a locally administered MAC address derived from an id. */
export function macOf(id: string, end: number): string {
  const digits = createHash('sha256').update(`${id}/${end}`).digest('hex')
  return `02${[0, 2, 4, 6, 8].map((at) => `:${digits.slice(at, at + 2)}`).join('')}`
}
