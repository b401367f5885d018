/**
 * The routes to the VIPs of the label. These are outside the containers' subnets, so a container needs a route to each
 * if its default route may lead to another router.
 */
import { setImmediate } from 'node:timers/promises'
import type { Links } from '../../datapath/link.ts'
import { idle } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent, onStore } from '../../runtime/trigger.ts'
import { addressOf, hostCidr, isWithin } from '../../topology/cidr.ts'
import { labelPrefix } from '../../topology/generated.ts'
import { groupBy } from '../../topology/group-by.ts'
import type { Endpoint } from '../../topology/model.ts'
import { labelVipRange, labelVipsOn } from '../../topology/named-vip.ts'
import { otherEndpointsOf } from '../../topology/policy/in-force.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Change, Reader } from '../../topology/store/store.ts'
import { errorMessage, hasCode } from '../../values/error.ts'
import { contains } from '../../values/lookup.ts'
import type { Container } from '../container/record.ts'
import type { DriverState } from '../context.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import { gatewaysFor } from '../model/network/network.ts'

/** The delay after a pass in which a container had no address yet. */
const retryMs = 1_000

/** Opens the routes of a container's network namespace. @throws LinkError */
export type OpenRoutes = (
  sandbox: string,
) => Pick<Links, 'routes' | 'setRoute' | 'removeRoute'> & { close(): void }

/** The next hops by destination. */
type Routes = ReadonlyMap<string, string>

/** Returns whether the destination of a route is a VIP of the label. */
export function isVipRoute(dst: string): boolean {
  return dst.endsWith('/32') && isWithin(addressOf(dst), labelVipRange)
}

/** Keeps the routes in the containers of this host. */
export class VipRoutes {
  readonly #state: DriverState
  readonly #docker: DockerMirror
  readonly #open: OpenRoutes
  /** The routes and endpoints that each namespace has as text. A namespace without routes is absent. */
  readonly #applied = new Map<string, string>()
  #hasVips = false

  constructor(scope: Scope, state: DriverState, docker: DockerMirror, open: OpenRoutes) {
    this.#state = state
    this.#docker = docker
    this.#open = open
    const isRelevant = ({ kind, id, value, before }: Change) => {
      if (kind === 'vip') return id.startsWith(labelPrefix) && value?.address !== before?.address
      const isAttachment = kind === 'endpoint' && (value ?? before)?.cni !== undefined
      return this.#hasVips && (kind === 'network' || isAttachment)
    }
    scope.loop({
      name: 'vip-routes',
      hasCooldown: false,
      triggers: [
        onStore(state.store, isRelevant),
        onEvent(docker.updates, (update) => this.#hasVips && update === 'containers'),
      ],
      pass: () => this.#pass(),
    })
  }

  /** Returns the routes that Docker must add with a joining endpoint. */
  join(endpoint: Endpoint, container: Container | undefined) {
    const { store, warn } = this.#state
    const { sandbox } = endpoint
    if (sandbox === undefined) return []
    const others = otherEndpointsOf(store, endpoint)
    const hasSeveral = others.length > 0 || (container?.networks.length ?? 0) > 1
    try {
      // The new network may take the default route from the others.
      this.#apply(sandbox, others, true)
    } catch (error) {
      warn(`endpoint ${endpoint.id} joins before its routes to VIPs: ${errorMessage(error)}`)
    }
    // Docker fails on a route that exists.
    const existing = routesOf(store, others, true)
    const routes = [...routesOf(store, [endpoint], hasSeveral)].filter(([to]) => !existing.has(to))
    if (routes.length > 0) this.#applied.set(sandbox, 'joining')
    return routes.map(([Destination, NextHop]) => ({ Destination, RouteType: 0, NextHop }))
  }

  async #pass(): Promise<number> {
    const { store, host } = this.#state
    this.#hasVips = store.list('balancerPool').some(({ label }) => label !== undefined)
    if (!this.#hasVips && this.#applied.size === 0) return idle
    const errors: unknown[] = []
    let isComplete = true
    const local = referrers(store, 'endpoint', 'host', host)
    const listed = new Map(
      (this.#docker.containers ?? []).flatMap(({ endpoints }) =>
        endpoints.map(({ id }) => [id, endpoints.length] as const),
      ),
    )
    const groups = groupBy(local, ({ sandbox, cni }) => cni?.netns ?? sandbox ?? '')
    for (const sandbox of this.#applied.keys())
      if (!groups.has(sandbox)) this.#applied.delete(sandbox)
    for (const [sandbox, [first]] of groups) {
      // The endpoints are read again, because one may have joined during this pass.
      const own = store.get('endpoint', first?.id)
      const endpoints = own && sandbox ? [own, ...otherEndpointsOf(store, own)] : []
      // Docker lists an endpoint after it has added the routes of its Join.
      if (own === undefined || endpoints.some(({ id, cni }) => !cni && !listed.has(id))) continue
      try {
        const hasSeveral = (listed.get(own.id) ?? endpoints.length) > 1
        if (!this.#apply(sandbox, endpoints, hasSeveral) && own.cni) isComplete = false
      } catch (error) {
        errors.push(error)
      }
      if (this.#applied.has(sandbox)) await setImmediate()
    }
    if (errors.length > 0) throw errors[0]
    return isComplete ? idle : retryMs
  }

  /** Adds and removes the routes of a namespace. Returns false if it lacks an address. @throws LinkError */
  #apply(sandbox: string, endpoints: readonly Endpoint[], hasSeveral: boolean): boolean {
    const { store } = this.#state
    const wanted = routesOf(store, endpoints, hasSeveral)
    const text = wanted.size === 0 ? undefined : `${endpoints.map(({ id }) => id)} ${[...wanted]}`
    if (endpoints.length === 0 || text === this.#applied.get(sandbox)) return true
    const gateways = new Set(endpoints.flatMap((endpoint) => gatewayOf(store, endpoint) ?? []))
    let links: ReturnType<OpenRoutes> | undefined
    try {
      links = this.#open(sandbox)
      const present = links.routes().filter(({ dst }) => isVipRoute(dst))
      for (const route of present)
        if (!wanted.has(route.dst) && contains(gateways, route.gateway)) links.removeRoute(route)
      const hops = new Map(present.map(({ dst, gateway }) => [dst, gateway]))
      for (const [dst, gateway] of wanted)
        if (hops.get(dst) !== gateway) links.setRoute({ dst, gateway, interface: undefined })
    } catch (error) {
      // The namespace does not exist before a start and after a stop.
      if (hasCode(error, 'ENOENT', 'EINVAL')) return true
      if (hasCode(error, 'ENETUNREACH', 'ENETDOWN')) return false
      throw error
    } finally {
      links?.close()
    }
    if (text === undefined) this.#applied.delete(sandbox)
    else this.#applied.set(sandbox, text)
    return true
  }
}

function gatewayOf(reader: Reader, endpoint: Endpoint): string | undefined {
  const network = reader.get('network', endpoint.network)
  return network && gatewaysFor(network, endpoint).ipv4
}

/** Returns the routes that the endpoints of one container need. */
function routesOf(reader: Reader, endpoints: readonly Endpoint[], hasSeveral: boolean): Routes {
  return new Map(
    endpoints.flatMap((endpoint) => {
      const network = reader.get('network', endpoint.network)
      const isDefault = !hasSeveral && network?.gatewayMode === 'virtual' && !network.internal
      const gateway = isDefault ? undefined : gatewayOf(reader, endpoint)
      if (network === undefined || gateway === undefined) return []
      return labelVipsOn(reader, network.bridge).map(
        ({ address }) => [hostCidr(address), gateway] as const,
      )
    }),
  )
}
