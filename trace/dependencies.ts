/** The sources of a trace: the store, the simulator, and the kernel's routes and firewalls. */

import type { Core } from '../core/core.ts'
import type { Link, RouteDecision, RouteQuery } from '../datapath/link.ts'
import { lookUpRoute } from '../datapath/linux/route-lookup.ts'
import { openLinks } from '../datapath/linux/rtnetlink.ts'
import { interfaceIndex, SystemCallError } from '../datapath/linux/syscall.ts'
import { readContainerSockets, type Socket } from '../driver/socket-table.ts'
import type { RoundTrip, RoundTripSettings } from '../forwarder/observe/round-trip.ts'
import { GatewayError } from '../gateway/error.ts'
import { kernelSettings, runCommand } from '../gateway/host/exec.ts'
import { findForeignRule, type HostTraffic } from '../gateway/host/foreign-rules.ts'
import { decide, type Forwarded } from '../gateway/host/forward/chain.ts'
import { describeChain, readForwardChains } from '../gateway/host/forward/foreign.ts'
import type { HostRules } from '../gateway/host/trace.ts'
import type { Endpoint } from '../topology/model.ts'
import { siblingsOf } from '../topology/referrers.ts'
import type { Reader } from '../topology/store/store.ts'
import type { HostChecks } from './hosts.ts'

/** The decision of a container's routing table. `foreign` is an interface that MidoNet does not serve. */
export type ContainerRoute =
  | { readonly kind: 'endpoint'; readonly endpoint: Endpoint; readonly source: string | undefined }
  | { readonly kind: 'foreign'; readonly interface: string }
  | { readonly kind: 'local' | 'none' }

/** A packet that a container sends, or with `isInbound`, that it receives on the given endpoint. */
export type ContainerQuery = Omit<RouteQuery, 'ingress'> & { readonly isInbound?: boolean }

/** What the host's other firewalls do with a connection. `unknown` describes rules that were not evaluated. */
export type FirewallFinding =
  | { readonly kind: 'drop'; readonly chain: string }
  | { readonly kind: 'unknown'; readonly reason: string }

/** Everything that a trace reads. */
export interface TraceDependencies {
  readonly reader: Reader
  readonly hostId: string
  roundTrip(port: string, packet: string, options?: RoundTripSettings): Promise<RoundTrip>
  host(): HostRules
  /** Absent for recorded traffic, which the present state of other hosts does not explain. */
  readonly hosts?: HostChecks
  /** Returns undefined if the container's network namespace is on another host or is not accessible. */
  containerRoute(endpoint: Endpoint, query: ContainerQuery): ContainerRoute | undefined
  /** Returns undefined if the container's network namespace is on another host or is not accessible. */
  sockets?(endpoint: Endpoint, protocol: 'tcp' | 'udp'): readonly Socket[] | undefined
  /** Returns undefined if no other firewall affects the traffic. */
  firewall(
    traffic: HostTraffic,
    packet: Forwarded | undefined,
  ): Promise<FirewallFinding | undefined>
}

/** The part of the agent's core that a trace needs. */
export type TraceCore = Pick<Core, 'store' | 'hostId' | 'gateway' | 'sandboxes' | 'forwarding'>

/** The running searches for firewall rules. Concurrent traces share them, because each runs several commands. */
const searches = new Map<string, Promise<string | undefined>>()

/** Returns the dependencies of a trace through this host's kernel. */
export function kernelDependencies(core: TraceCore): TraceDependencies {
  const { store, hostId, forwarding, gateway } = core
  const host = () => ({ ...gateway.ruleInputs(), route: lookUpRoute })
  return {
    reader: store,
    hostId,
    roundTrip: (...args) => forwarding.call('traceRoundTrip', ...args),
    host,
    containerRoute: (endpoint, query) => routeInContainer(core, endpoint, query),
    sockets(endpoint, protocol) {
      const namespace = endpoint.host === hostId ? namespaceOf(endpoint) : undefined
      return namespace ? readContainerSockets(core.sandboxes, namespace, protocol) : undefined
    },
    async firewall(traffic, packet) {
      if (gateway.hasFailed)
        return { kind: 'unknown', reason: "MidoNet's rules may be outdated; see midonet status" }
      const access = { run: runCommand, settings: kernelSettings, environment: host().environment }
      const name = `${traffic.family} ${traffic.kind}`
      if (!searches.has(name))
        searches.set(
          name,
          findForeignRule(access, traffic).finally(() => searches.delete(name)),
        )
      const reason = await searches.get(name)
      if (reason === undefined) return undefined
      return (packet && (await findDroppingChain(packet))) ?? { kind: 'unknown', reason }
    },
  }
}

/**
 * Returns cheaper dependencies for judging recorded traffic. They run no commands, and read a container's routes
 * only if the container has several networks to choose from. While Docker starts or stops the container, its
 * interface is down, and its routes are not those that the traffic has met.
 */
export function quickDependencies(core: TraceCore): TraceDependencies {
  return {
    ...kernelDependencies(core),
    containerRoute: (endpoint, query) =>
      siblingsOf(core.store, endpoint).length > 0
        ? routeInContainer(core, endpoint, query, { needsLinkUp: true })
        : undefined,
    firewall: async () => undefined,
  }
}

function namespaceOf({ sandbox, cni }: Endpoint): string | undefined {
  return sandbox ?? cni?.netns
}

async function findDroppingChain(packet: Forwarded): Promise<FirewallFinding | undefined> {
  try {
    for (const chain of await readForwardChains(runCommand, kernelSettings, packet.family)) {
      const decision = decide(chain, packet)
      if (decision.verdict === 'drop')
        return { kind: 'drop', chain: describeChain(chain, decision.by) }
    }
    return undefined
  } catch (error) {
    if (error instanceof GatewayError) return { kind: 'unknown', reason: error.message }
    throw error
  }
}

function routeInContainer(
  { store: reader, hostId, sandboxes }: TraceCore,
  endpoint: Endpoint,
  { isInbound, ...query }: ContainerQuery,
  { needsLinkUp = false } = {},
): ContainerRoute | undefined {
  const namespace = namespaceOf(endpoint)
  if (endpoint.host !== hostId || namespace === undefined) return undefined
  // The index of a veth's host end identifies the container's end, whose name and addresses can change.
  const indexOf = (endpoint: Endpoint) => interfaceIndex(endpoint.interface ?? '')
  const index = indexOf(endpoint)
  let decision: RouteDecision | undefined
  try {
    decision = sandboxes.enter(namespace, () => {
      const peer = peerOf(index)
      // The path of a namespace may refer to another one in the agent's own mount or PID namespace.
      if (peer === undefined || (needsLinkUp && !peer.up)) return undefined
      const found = lookUpRoute(isInbound === true ? { ...query, ingress: peer.name } : query)
      // The interface can also go down during the lookup.
      const isUsual =
        found.kind === 'local' || (found.kind === 'unicast' && found.link.index === peer.index)
      return needsLinkUp && !isUsual && peerOf(index)?.up !== true ? undefined : found
    })
  } catch (error) {
    if (!(error instanceof SystemCallError)) throw error
  }
  if (decision?.kind !== 'unicast') return decision && { kind: decision.kind }
  const { link, source } = decision
  const via = [endpoint, ...siblingsOf(reader, endpoint)].find(
    (attachment) => indexOf(attachment) === link.peerIndex,
  )
  return via === undefined || link.kind !== 'veth'
    ? { kind: 'foreign', interface: link.name }
    : { kind: 'endpoint', endpoint: via, source }
}

function peerOf(index: number): Link | undefined {
  const links = openLinks()
  try {
    return links.list().find(({ kind, peerIndex }) => kind === 'veth' && peerIndex === index)
  } finally {
    links.close()
  }
}
