/**
 * Transfer of published ports between the endpoints of one container. Docker 29 does not always call the driver for
 * the endpoint that loses or gains the role of the gateway.
 */
import type { Endpoint, PortMapping } from '../../../topology/model.ts'
import { everyIpv6, scopeOf } from '../../../topology/published.ts'
import { siblingsOf } from '../../../topology/referrers.ts'
import type { Draft } from '../../../topology/store/store.ts'
import {
  collides,
  isSibling,
  publish,
  publisherOf,
  publishingSiblings,
  unbindEndpoint,
} from '../endpoint/endpoint.ts'
import { familiesOf, placeRequests } from './port-mapping.ts'

/** Removes IPv4 from those mappings of an endpoint's siblings that the endpoint now serves over IPv4. */
export function takeOverIpv4(draft: Draft, id: string): void {
  const endpoint = draft.get('endpoint', id)
  if (endpoint === undefined) return
  const taken = endpoint.publications.filter(({ hostAddress }) => scopeOf(hostAddress).ipv4)
  for (const sibling of publishingSiblings(draft, endpoint)) {
    const rest = sibling.publications.flatMap((mapping): PortMapping[] => {
      const { ipv4, ipv6 } = scopeOf(mapping.hostAddress)
      if (!ipv4 || !taken.some((other) => collides(other, mapping))) return [mapping]
      const keepsIpv6 = ipv6 && familiesOf(draft, sibling, mapping).ipv6
      return keepsIpv6 ? [{ ...mapping, hostAddress: everyIpv6 }] : []
    })
    publish(draft, sibling.id, rest)
  }
}

/**
 * Unbinds an endpoint for Leave. If it still has mappings, Docker has skipped their revocation, and will not call the
 * driver for the container's next gateway either. That gateway then inherits the mappings.
 */
export function leaveEndpoint(draft: Draft, id: string): void {
  const endpoint = draft.get('endpoint', id)
  unbindEndpoint(draft, id)
  if (endpoint === undefined || endpoint.publications.length === 0) return
  const heir = findNextGateway(draft, endpoint)
  if (heir !== undefined) inheritPorts(draft, endpoint, heir)
}

/** Adds the mappings that an endpoint had to those of `heir`, as far as it can serve them. */
export function inheritPorts(draft: Draft, endpoint: Endpoint, heir: Endpoint): void {
  const requests = endpoint.publications.map((publication) => ({
    ...publication,
    hostPortEnd: publication.hostPort,
  }))
  const hasOtherGateway6 = publishingSiblings(draft, heir).length > 0
  const inherited = placeRequests(draft, heir, requests, hasOtherGateway6)
    .requests.map(({ protocol, hostAddress, hostPort, port }) => ({
      protocol,
      hostAddress,
      hostPort,
      port,
    }))
    .filter((mapping) => publisherOf(draft, heir, mapping) === undefined)
  const own = heir.publications.filter(
    (publication) => !inherited.some((other) => collides(publication, other)),
  )
  publish(draft, heir.id, [...own, ...inherited])
}

/**
 * Returns the sibling through which the container will reply. Docker's choice among several routers is unknown, so
 * there is no result in that case, and the status reports the lost ports.
 */
function findNextGateway(draft: Draft, endpoint: Endpoint): Endpoint | undefined {
  const family = endpoint.address === undefined ? 'address6' : 'address'
  const routerOf = ({ network: id }: Endpoint) => {
    const network = draft.get('network', id)
    return network?.gatewayMode === 'virtual' && !network.internal ? network.router : undefined
  }
  const siblings = siblingsOf(draft, endpoint).filter(
    (sibling) =>
      isSibling(endpoint, sibling) &&
      sibling[family] !== undefined &&
      routerOf(sibling) !== undefined,
  )
  if (new Set(siblings.map(routerOf)).size !== 1) return undefined
  return siblings.find(({ address6 }) => address6 !== undefined) ?? siblings[0]
}
