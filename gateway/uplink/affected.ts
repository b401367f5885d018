/**
 * The routers whose uplink on a host a change of the store may affect: its stored objects, its tenant link, or
 * the host's interface, routes and port mappings for it. The result may include routers that need no work.
 */

import { isHoldChain, ownerIdOf } from '../../topology/generated.ts'
import type { Endpoint, Network, Port, Route, Rule, Uplink } from '../../topology/model.ts'
import { judgesClients } from '../../topology/policy/local-containers.ts'
import { referrers, siblingsOf } from '../../topology/referrers.ts'
import type { Change, Entry, Reader } from '../../topology/store/store.ts'
import { isUplinkRoute, uplinkChains } from '../../topology/uplink.ts'
import { uplinksSharingLink } from './addressing.ts'
import { currentModes } from './egress.ts'
import {
  attachedNetworks,
  isServed,
  routesOf,
  servedNetworks,
  subnetsOf,
  uplinksOfRouter,
} from './link.ts'
import { publishedVips } from './port-mapping.ts'
import { hasNextHop, routersOverlapping } from './routed-subnet.ts'
import { routersOfBridge } from './usage.ts'

type Routers = readonly (string | undefined)[]

/** Returns the routers that `host` must plan and apply again after changes. `reader` must include the changes. */
export function affectedRouters(
  reader: Reader,
  host: string,
  changes: readonly Change[],
): ReadonlySet<string> {
  const impact = new Impact(reader, host, changes)
  const routers = new Set<string>()
  for (const { kind, id, before, value } of changes)
    for (const version of [before, value]) {
      // TypeScript cannot relate the value's type to the kind.
      const found =
        version === undefined
          ? []
          : impact.of({ kind, id, value: version } as Entry, !before || !value)
      for (const router of found) if (router !== undefined) routers.add(router)
    }
  return routers
}

class Impact {
  readonly #reader: Reader
  readonly #host: string
  /** The expansions that were returned already. A commit has many changes of one router. */
  readonly #expanded = new Set<string>()

  /** The ports that the changes have deleted. */
  readonly #deleted = new Map<string, Port>()

  constructor(reader: Reader, host: string, changes: readonly Change[]) {
    for (const { kind, id, before, value } of changes)
      if (kind === 'port' && before !== undefined && value === undefined)
        this.#deleted.set(id, before)
    this.#reader = reader
    this.#host = host
  }

  /** Returns the routers that depend on one version of an object. `isWhole`: it was created or deleted. */
  of({ kind, id, value }: Entry, isWhole: boolean): Routers {
    if (kind === 'endpoint')
      return [...this.#ofEndpoint(value), ...this.#ofSiblings(value), ...this.#ofServer(value)]
    if (kind === 'network') return this.#ofNetwork(value)
    if (kind === 'port') return this.#ofPort(value)
    if (kind === 'route') return this.#ofRoute(value)
    if (kind === 'rule') return this.#ofRule(value)
    if (kind === 'uplink') return this.#ofUplink(value, isWhole)
    if (kind === 'router') return this.#withTenants(id)
    if (kind === 'loadBalancer')
      return [...this.#withTenants(value.router), ...this.#withProvider(value.router)]
    if (kind === 'vip' && value.published !== undefined)
      return this.#withProvider(this.#reader.get('loadBalancer', value.loadBalancer)?.router)
    if (kind === 'chain' && isHoldChain(id)) return this.#ofHold(id)
    if (kind === 'poolMember') return this.#ofPool(value.pool)
    if (kind === 'binding' && value.host === this.#host) return this.#ofBinding(id)
    if (kind === 'vtepBinding') return this.#ofBridge(value.bridge)
    return []
  }

  #ofEndpoint({ network: id, host, publications }: Endpoint): Routers {
    const { router, provider, host: owner } = this.#reader.get('network', id) ?? {}
    if (router === undefined) return []
    // The containers of a tenant without uplinks decide whether it gets any.
    if (provider !== undefined && uplinksOfRouter(this.#reader, router).length === 0)
      return this.#withNeighbours(router)
    // A tenant link has the port mappings of all hosts.
    if (publications.length > 0 && provider !== undefined) return [router, provider]
    if (host !== this.#host) return []
    if (publications.length > 0 || owner !== host) return [router, provider]
    // The host has a route to each local container of a shared router, and to containers with individual modes.
    const uplinks = uplinksOfRouter(this.#reader, router)
    const hasOverrides = (uplink: Uplink) => currentModes(uplink)?.overrides.length !== 0
    return uplinks.length !== 1 || uplinks.some(hasOverrides) ? [router] : []
  }

  /** The hairpin NAT of a container's published ports depends on the container's other networks. */
  #ofSiblings(endpoint: Endpoint): Routers {
    if (endpoint.host !== this.#host) return []
    return siblingsOf(this.#reader, endpoint).flatMap((sibling) =>
      sibling.publications.length > 0 ? this.#ofEndpoint(sibling) : [],
    )
  }

  /** The source NAT of a published VIP depends on the lists of its members, on all hosts. */
  #ofServer(endpoint: Endpoint): Routers {
    const router = this.#reader.get('network', endpoint.network)?.router
    if (router === undefined || !judgesClients(endpoint)) return []
    return publishedVips(this.#reader, router).length > 0 ? [router] : []
  }

  #ofHold(chain: string): Routers {
    const endpoint = this.#reader.get('endpoint', ownerIdOf(chain))
    return endpoint?.publications.length ? this.#ofEndpoint(endpoint) : []
  }

  #ofPool(pool: string): Routers {
    if (!this.#isFirst(`pool ${pool}`)) return []
    return referrers(this.#reader, 'vip', 'balancerPool', pool).map(
      ({ published, loadBalancer }) =>
        published && this.#reader.get('loadBalancer', loadBalancer)?.router,
    )
  }

  #ofBinding(id: string): Routers {
    const port = this.#reader.get('port', id) ?? this.#deleted.get(id)
    if (port?.kind !== 'bridge') return this.#withProvider(port?.router)
    // The container of a network with egress adds nothing to what its network or its endpoint decides.
    const network = this.#reader.get('network', this.#reader.get('endpoint', id)?.network)
    return network !== undefined && isServed(network) ? [] : this.#ofBridge(port.bridge)
  }

  /** A port of a bridge can be the only reason for the uplinks of the bridge's routers. */
  #ofBridge(bridge: string): Routers {
    if (!this.#isFirst(`bridge ${bridge}`)) return []
    const isOwn = (network: Network) => network.host === this.#host && isServed(network)
    return routersOfBridge(this.#reader, bridge)
      .filter((router) => !attachedNetworks(this.#reader, router).some(isOwn))
      .flatMap((router) => this.#withProvider(router))
  }

  #ofNetwork(network: Network): Routers {
    return [
      network.provider,
      ...this.#withTenants(network.router),
      ...this.#withNeighbours(network.router),
      ...routersOverlapping(this.#reader, subnetsOf(network)),
    ]
  }

  #ofPort(port: Port): Routers {
    if (port.kind !== 'router') return []
    // A provider's generated ports do not decide whether its tenants leave through it.
    const { id, peer, inboundChain } = port
    const isGenerated = inboundChain === uplinkChains(id).inbound || id === `${peer}-provider`
    return [
      ...this.#withProvider(port.router),
      ...(isGenerated ? [] : this.#withTenants(port.router)),
    ]
  }

  #ofRoute(route: Route): Routers {
    if (isUplinkRoute(route)) return [route.router]
    const overlapping = hasNextHop(route) ? routersOverlapping(this.#reader, [route.dst]) : []
    return [...this.#withTenants(route.router), ...overlapping]
  }

  #ofRule({ chain }: Rule): Routers {
    const [, id] = /^([0-9a-f]{32})-(?:in|out|published)$/.exec(chain) ?? []
    const port = id === undefined ? undefined : this.#reader.get('port', id)
    if (port?.kind !== 'router') return []
    const uplink = this.#reader.get('uplink', port.id)
    return uplink === undefined || uplink.host === this.#host ? [port.router] : []
  }

  #ofUplink(uplink: Uplink, isWhole: boolean): Routers {
    const { router, host } = uplink
    if (host === this.#host) {
      const twins = uplinksSharingLink(this.#reader, uplink).map((other) => other.router)
      return [...this.#withNeighbours(router), ...twins]
    }
    // An update of another host's uplink changes only its egress modes.
    return isWhole ? this.#withNeighbours(router) : []
  }

  #withProvider(router: string | undefined): Routers {
    if (router === undefined || !this.#isFirst(`provider ${router}`)) return []
    return [router, attachedNetworks(this.#reader, router)[0]?.provider]
  }

  /** The configuration of a provider decides whether its tenants leave through it. */
  #withTenants(router: string | undefined): Routers {
    if (router === undefined || !this.#isFirst(`tenants ${router}`)) return []
    return [router, ...servedNetworks(this.#reader, router).map((network) => network.router)]
  }

  /** The egress modes of a router depend on the routers whose subnets overlap its subnets. */
  #withNeighbours(router: string | undefined): Routers {
    if (router === undefined || !this.#isFirst(`neighbours ${router}`)) return []
    const subnets = new Set([
      ...attachedNetworks(this.#reader, router).flatMap(subnetsOf),
      ...routesOf(this.#reader, router)
        .filter(hasNextHop)
        .map(({ dst }) => dst),
    ])
    return [router, ...routersOverlapping(this.#reader, subnets)]
  }

  #isFirst(expansion: string): boolean {
    const isFirst = !this.#expanded.has(expansion)
    this.#expanded.add(expansion)
    return isFirst
  }
}
