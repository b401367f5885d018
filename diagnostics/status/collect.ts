/** Collection of the status from the core, the health registry and the sections of the features. */

import { hostname, release } from 'node:os'
import type { StatusQuery } from '../../api/diagnostics.ts'
import { listsText } from '../../api/inspect-text.ts'
import type { Core } from '../../core/core.ts'
import type { Settings } from '../../core/settings.ts'
import { version } from '../../core/version.ts'
import { networkEgress } from '../../gateway/uplink/egress.ts'
import { displayName, type Names } from '../../names/names.ts'
import { describeProblems, type Problem } from '../../problems/index.ts'
import type { Scope } from '../../runtime/scope.ts'
import { orAfter } from '../../runtime/wait.ts'
import type { Endpoint, Network, Uplink } from '../../topology/model.ts'
import { kinds } from '../../topology/model.ts'
import { withoutScope } from '../../topology/published.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Store } from '../../topology/store/store.ts'
import { describeVips } from './balancers.ts'
import { describeNamesakes } from './namesakes.ts'
import type { EndpointStatus, NetworkStatus, Status, StatusSections } from './status.ts'

/** The dependencies of the status. */
export interface StatusDependencies
  extends Pick<Core, 'settings' | 'hostId' | 'store' | 'names' | 'reconciler' | 'liveness'> {
  readonly docker: Pick<Core['docker'], 'refresh' | 'probe' | 'networks'>
  readonly containers: Pick<Core['containers'], 'notes'>
  readonly forwarding: Pick<Core['forwarding'], 'status'>
  readonly gateway: Pick<Core['gateway'], 'passes'>
  readonly sections: () => StatusSections
  /** Returns the notes about projects with new denials or in observe mode. */
  readonly projectNotes: () => readonly string[]
  /** Returns the URL of a managed cluster's store, which replaces the setting. */
  readonly storeUrl: () => string | undefined
}

/** The time limit for the checks before a status. After it, their previous results are used. */
const checkTimeoutMs = 6_000

/** Returns the status of an agent whose store is not open yet. */
export function startingStatus(settings: Settings): Status {
  return {
    version,
    host: { id: '', name: hostname() },
    pid: process.pid,
    managedPlugin: settings.managedSocket !== undefined,
    upS: Math.round(process.uptime()),
    versions: { node: process.versions.node, kernel: release() },
    ready: false,
    ...problemFields([{ code: 'agent-starting' }]),
    datapath: { kind: 'none', why: 'forwarding is not running yet', features: [] },
    store: {
      url: settings.store,
      revision: 0,
      objects: Object.fromEntries(kinds.map((kind) => [kind, 0])),
    },
    networks: [],
    endpoints: [],
    vips: [],
    uplinks: [],
    sessions: [],
    vteps: [],
    encryption: undefined,
    forwarding: undefined,
    repairs: [],
    passes: { reconciler: 0, gateway: 0 },
  }
}

/** Returns the current status. */
export async function collectStatus(
  { health, clock }: Scope,
  dependencies: StatusDependencies,
  { check = false, local = false }: StatusQuery = {},
): Promise<Status> {
  const { settings, hostId, store, names, docker, reconciler, gateway } = dependencies
  if (check) await orAfter(checkTimeoutMs, health.check(), undefined, clock)
  // One request judges Docker's health, because a listing of many networks is slow on a healthy engine too.
  await Promise.all([docker.refresh(), docker.probe()])
  const [forwarding, problems] = await Promise.all([
    dependencies.forwarding.status(),
    health.problems(),
  ])
  const initial = startingStatus(settings)
  const own = <K extends 'endpoint' | 'uplink'>(kind: K) =>
    local ? referrers(store, kind, 'host', hostId) : store.list(kind)
  const networks = store.list('network').filter(({ host = hostId }) => !local || host === hostId)
  const notes = [
    describeNamesakes(store, hostId, names, docker.networks) ?? [],
    dependencies.containers.notes(),
    dependencies.projectNotes(),
  ].flat()
  return {
    ...initial,
    ...dependencies.sections(),
    host: { ...initial.host, id: hostId },
    ready: forwarding.running,
    ...problemFields(problems),
    ...(notes.length > 0 && { notes }),
    datapath: forwarding.datapath ?? initial.datapath,
    store: {
      url: dependencies.storeUrl() ?? settings.store,
      revision: store.revision,
      objects: Object.fromEntries(kinds.map((kind) => [kind, store.list(kind).length])),
    },
    networks: networksOf(store, networks, names, hostId),
    endpoints: endpointsOf(store, own('endpoint'), names),
    vips: describeVips(dependencies, forwarding.forwarder?.balancedByAgents),
    uplinks: uplinksOf(store, own('uplink')),
    forwarding,
    memory: { agentBytes: process.memoryUsage.rss(), mapBytes: forwarding.forwarder?.mapBytes },
    repairs: health.repairs.map(({ time, what }) => ({ time, what })),
    passes: { reconciler: reconciler.passes, gateway: gateway.passes },
  }
}

function problemFields(problems: readonly Problem[]): Pick<Status, 'problems' | 'problemDetails'> {
  const problemDetails = describeProblems(problems)
  return { problems: problemDetails.map(({ message }) => message), problemDetails }
}

function routerName(store: Store, id: string | undefined): string | undefined {
  return id === undefined ? undefined : (store.get('router', id)?.name ?? id.slice(0, 12))
}

function networksOf(
  store: Store,
  networks: readonly Network[],
  names: Names,
  hostId: string,
): NetworkStatus[] {
  const egressOf = networkEgress(store, hostId)
  return networks.map((network) => ({
    id: network.id,
    name: names.get(network.id),
    bridge: network.bridge,
    subnets: [...network.subnets, ...network.subnets6].map(({ subnet }) => subnet),
    router: routerName(store, network.router),
    internal: network.internal,
    gateway: network.gatewayMode,
    egress: egressOf(network),
    mtu: network.mtu,
    endpoints: referrers(store, 'endpoint', 'network', network.id).length,
    host: network.host,
  }))
}

function endpointsOf(store: Store, endpoints: readonly Endpoint[], names: Names): EndpointStatus[] {
  return endpoints.map((endpoint) => ({
    id: endpoint.id,
    network: displayName(endpoint.network, names),
    host: store.get('host', endpoint.host)?.name ?? endpoint.host,
    container: endpoint.cni?.container.slice(0, 24) ?? names.get(endpoint.id),
    address: endpoint.address,
    address6: endpoint.address6,
    mac: endpoint.mac,
    interface: endpoint.interface,
    published: endpoint.publications.map(
      ({ protocol, hostAddress, hostPort, port }) =>
        `${hostAddress === '' ? '' : `${withoutScope(hostAddress)}:`}${hostPort}->${port}/${protocol}`,
    ),
    groups: endpoint.securityGroups ?? [],
    groupsLabel: endpoint.groupsLabel,
    ...(endpoint.policy !== undefined && { policy: listsText(endpoint.policy) }),
  }))
}

function uplinksOf(store: Store, uplinks: readonly Uplink[]): Status['uplinks'] {
  return uplinks.map((uplink) => ({
    router: routerName(store, uplink.router) ?? uplink.router,
    interface: uplink.interface,
    address: uplink.hostAddress,
  }))
}
