/** Selection of the host addresses and host ports on which container ports are published. */

import type { Endpoint, PortMapping } from '../../../topology/model.ts'
import { judgeByList } from '../../../topology/port-proxy.ts'
import {
  everyAddress,
  everyIpv4,
  everyIpv6,
  loopback6,
  scopeOf,
} from '../../../topology/published.ts'
import type { Reader } from '../../../topology/store/store.ts'
import { DriverError } from '../../error.ts'
import type { PortRequest } from '../../request.ts'
import { collides, portTaken, publisherOf, publishingSiblings } from '../endpoint/endpoint.ts'
import { type EphemeralPorts, readEphemeralPorts } from './ephemeral-ports.ts'

/** Limits of the search for a free host port. */
export const limits = {
  /** The maximum number of ports to try for a mapping. */
  triesMax: 256,
} as const

/** Reserves a host port. Returns the reason for a failure, or undefined on success. */
export type ReservePort = (mapping: PortMapping) => Promise<string | undefined>

/** A request with a range of host ports, and the ports to skip in it. */
interface RangeRequest extends PortRequest {
  readonly isReserved?: EphemeralPorts['isReserved']
}

/** Port requests, split by whether an endpoint can serve them. */
export interface Placed {
  readonly requests: readonly PortRequest[]
  /** The requests that no endpoint of the container can serve. */
  readonly unserved: readonly PortRequest[]
}

/**
 * Returns the host addresses on which an endpoint publishes the requested ports. Docker 28 and later may put
 * a container's IPv4 and IPv6 egress on different networks, and requests all ports from both endpoints. Each
 * endpoint then serves its address family.
 */
export function placeRequests(
  reader: Reader,
  endpoint: Endpoint,
  requests: readonly PortRequest[],
  hasOtherGateway6 = false,
): Placed {
  // Docker 28 also sends this option to the endpoint that is the IPv6 gateway.
  const isIpv4Only = hasOtherGateway6 && endpoint.address !== undefined
  const others = publishingSiblings(reader, endpoint)
  const unserved: PortRequest[] = []
  const ephemeral = readEphemeralPorts()
  const placed = requests.flatMap((given) => {
    const request = withRange(given, ephemeral)
    const isServed = others.some((other) =>
      other.publications.some((publication) => isFor(publication, request)),
    )
    const serves = familiesOf(reader, endpoint, request)
    const hostAddress = placeOf(request, {
      ipv4: serves.ipv4 && (isIpv4Only || !isServed),
      ipv6: (serves.ipv6 || (!isServed && isProxied(reader, endpoint, request))) && !isIpv4Only,
      isShared: isIpv4Only || (serves.ipv4 && serves.ipv6),
    })
    if (hostAddress !== undefined) return [{ ...given, hostAddress }]
    if (!isServed && !isIpv4Only) unserved.push(given)
    return []
  })
  return { requests: placed, unserved }
}

function withRange(
  request: PortRequest,
  { first, last, isReserved }: EphemeralPorts,
): RangeRequest {
  return request.hostPort === 0
    ? { ...request, hostPort: first, hostPortEnd: last, isReserved }
    : request
}

interface Families {
  readonly ipv4: boolean
  readonly ipv6: boolean
}

/** Returns the address families in which an endpoint can publish ports of a protocol. */
export function familiesOf(
  reader: Reader,
  endpoint: Endpoint,
  { protocol }: Pick<PortRequest, 'protocol'>,
): Families {
  const { address, address6 } = endpoint
  // IPv6 NAT is not available behind a provider or for SCTP.
  const isPlain = reader.get('network', endpoint.network)?.provider === undefined
  return {
    ipv4: address !== undefined || address6 === undefined,
    ipv6: address6 !== undefined && isPlain && protocol !== 'sctp',
  }
}

/** Returns whether the agent's proxy serves a request for IPv6 alone, on an endpoint without IPv6. */
function isProxied(reader: Reader, endpoint: Endpoint, request: PortRequest): boolean {
  if (request.protocol !== 'tcp' || scopeOf(request.hostAddress).ipv4) return false
  // The agent holds no socket for the ports of a CNI runtime, and a tenant link has only the IPv4 mappings.
  if (endpoint.cni !== undefined || endpoint.address === undefined) return false
  // The proxy would deny every client.
  if (endpoint.securityGroups?.length) return false
  if (judgeByList(reader, endpoint, request.port) === 'unlisted') return false
  return reader.get('network', endpoint.network)?.provider === undefined
}

function placeOf(
  { hostAddress, protocol }: PortRequest,
  { ipv4, ipv6, isShared }: Families & { readonly isShared: boolean },
): string | undefined {
  const reach = scopeOf(hostAddress)
  // The agent proxies connections to [::1], over either address family.
  if (hostAddress === loopback6)
    return protocol === 'tcp' && (ipv4 || ipv6) ? hostAddress : undefined
  const isFour = reach.ipv4 && ipv4
  const isSix = reach.ipv6 && ipv6
  if (!isFour && !isSix) return undefined
  if (reach.address !== undefined || !reach.ipv6) return hostAddress
  if (!isFour) return everyIpv6
  // The IPv6 wildcard stays free if another network may publish the port there.
  return isSix || !isShared ? everyAddress : everyIpv4
}

/**
 * Chooses a host port for each request. The endpoint's existing mappings are preserved.
 * @throws DriverError code `PORT_IN_USE`
 */
export async function chooseMappings(
  reader: Reader,
  endpoint: Endpoint,
  requests: readonly PortRequest[],
  reserve: ReservePort,
): Promise<readonly PortMapping[]> {
  const siblings = publishingSiblings(reader, endpoint)
  const known = [endpoint, ...siblings].flatMap(({ publications }) => publications)
  const chosen: PortMapping[] = []
  const ephemeral = readEphemeralPorts()
  for (const request of requests.map((request) => withRange(request, ephemeral))) {
    const kept = endpoint.publications.find((mapping) => satisfies(mapping, request))
    const isTaken = (candidate: PortMapping) =>
      chosen.some((mapping) => collides(mapping, candidate)) ||
      publisherOf(reader, endpoint, candidate) !== undefined
    if (kept !== undefined && !isTaken(kept)) chosen.push(kept)
    else {
      // A container uses the same host port in both address families.
      const first = known.find((mapping) => isFor(mapping, request))?.hostPort
      chosen.push(await choose(request, first, isTaken, reserve))
    }
  }
  return chosen
}

function satisfies(mapping: PortMapping, request: PortRequest): boolean {
  return isFor(mapping, request) && mapping.hostAddress === request.hostAddress
}

/** Returns whether a mapping has the requested container port and a host port in the requested range. */
function isFor({ protocol, port, hostPort }: PortMapping, request: PortRequest): boolean {
  if (protocol !== request.protocol || port !== request.port) return false
  return hostPort >= request.hostPort && hostPort <= request.hostPortEnd
}

async function choose(
  request: RangeRequest,
  first: number | undefined,
  isTaken: (candidate: PortMapping) => boolean,
  reserve: ReservePort,
): Promise<PortMapping> {
  let problem: DriverError | undefined
  let tries = 0
  for (const hostPort of candidates(request, first)) {
    if (tries === limits.triesMax) break
    const { protocol, hostAddress, port } = request
    const candidate: PortMapping = { protocol, hostAddress, hostPort, port }
    if (isTaken(candidate)) {
      problem ??= portTaken(candidate)
      continue
    }
    tries++
    const reason = await reserve(candidate)
    if (reason === undefined) return candidate
    problem ??= new DriverError('PORT_IN_USE', reason)
  }
  throw problem ?? portTaken(request)
}

function* candidates(request: RangeRequest, first: number | undefined): Generator<number> {
  const { hostPort, hostPortEnd, isReserved } = request
  if (first !== undefined) yield first
  for (let port = hostPort; port <= hostPortEnd; port++)
    if (port !== first && isReserved?.(port) !== true) yield port
}
