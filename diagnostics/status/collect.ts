/** Collection of the status from the agent's components. Any component may be missing during startup. */

import { existsSync } from 'node:fs'
import { hostname, release } from 'node:os'
import { basename } from 'node:path'
import type { Settings } from '../../agent/settings.ts'
import { version } from '../../agent/version.ts'
import type { ForwardingStatus, WorkerSupervisor } from '../../agent/worker/supervisor.ts'
import type { Cluster } from '../../cluster/cluster.ts'
import type { Encryption } from '../../cluster/encryption/encryption.ts'
import type { Membership } from '../../cluster/hosts/membership.ts'
import type { Links } from '../../datapath/link.ts'
import type { Driver } from '../../driver/driver.ts'
import type { DockerNetwork, DockerView } from '../../driver/engine/docker.ts'
import { collectNames } from '../../driver/engine/names.ts'
import { takenByHost } from '../../driver/model/network/subnet.ts'
import type { OpenStack } from '../../driver/openstack/openstack.ts'
import { findDisconnected } from '../../driver/reconcile/diagnostics.ts'
import type { Speakers } from '../../gateway/bgp/speakers.ts'
import type { Gateway } from '../../gateway/gateway.ts'
import { networkEgress } from '../../gateway/uplink/egress.ts'
import type { VtepControllers } from '../../gateway/vtep/controllers.ts'
import type { DnsProxy } from '../../policy/dns/proxy.ts'
import { withTimeout } from '../../text/error.ts'
import { displayName, type Names } from '../../text/names.ts'
import { describeProblems, type Problem } from '../../text/problem/index.ts'
import type { DeletionGuard } from '../../topology/deletion-guard.ts'
import { kinds } from '../../topology/model.ts'
import { withoutScope } from '../../topology/published.ts'
import type { Store } from '../../topology/store/store.ts'
import { describeVips, findBalancerProblems } from './balancers.ts'
import { describeFastPath } from './fast-path.ts'
import { findOverlapProblems, findPathProblems, findUnderlayProblems } from './host-problems.ts'
import type { EndpointStatus, NetworkStatus, Status } from './status.ts'

/** The components of the agent. Each is set as soon as it has started. */
export interface Parts {
  readonly settings: Settings
  readonly docker: DockerView
  readonly held?: DeletionGuard
  readonly links?: Links
  readonly hostId?: string
  readonly store?: Store
  readonly membership?: Membership
  readonly forwarding?: WorkerSupervisor
  readonly lookups?: DnsProxy
  readonly gateway?: Gateway
  readonly encryption?: Encryption
  readonly speakers?: Speakers
  readonly vteps?: VtepControllers
  readonly openStack?: OpenStack
  readonly driver?: Driver
  readonly cluster?: Cluster
}

/** Returns whether Docker is expected on this host: its socket exists, or the store has objects that it created. */
function expectsDocker({ settings, store, hostId }: Parts): boolean {
  if (existsSync(settings.dockerSocket)) return true
  const endpoints = store?.list('endpoint') ?? []
  const networks = store?.list('network') ?? []
  const isFromDocker = ({ host, cni }: { host?: string | undefined; cni?: unknown }) =>
    host === hostId && cni === undefined
  return endpoints.some(isFromDocker) || networks.some(isFromDocker)
}

/** The timeout for querying Docker. After it, the last known names are used. */
const dockerTimeoutMs = 1_500

/** The time limit for the checks before a status. After it, their previous results are used. */
const checkTimeoutMs = 6_000

/** Runs the periodic checks now, so that the status includes a fault that has just occurred or ended. */
async function runChecks({ driver, gateway }: Parts): Promise<void> {
  const checks = Promise.all([driver?.reconciler.refresh(), gateway?.check()])
  await withTimeout(checkTimeoutMs, checks, () => new Error('timed out')).catch(() => undefined)
}

/** Returns the current status of the agent. */
export async function collectStatus(parts: Parts, { check = false } = {}): Promise<Status> {
  if (check) await runChecks(parts)
  const { store, settings } = parts
  const [forwarding, current] = await Promise.all([parts.forwarding?.status(), queryDocker(parts)])
  const dockerNetworks = current ?? parts.driver?.reconciler.known
  const problems = problemsOf(parts, forwarding, dockerNetworks)
  if (
    expectsDocker(parts) &&
    current === undefined &&
    parts.driver?.reconciler.problem === undefined
  )
    problems.push({ code: 'docker-not-responding' })
  const problemDetails = describeProblems(problems)
  // This is the table of `Driver.names`, which lacks the store's names until the driver has started.
  const names = collectNames({
    store,
    networks: dockerNetworks,
    containers: parts.driver?.containers.names,
  })
  return {
    version,
    host: { id: parts.hostId ?? '', name: hostname() },
    pid: process.pid,
    managedPlugin: settings.managedSocket !== undefined,
    upS: Math.round(process.uptime()),
    versions: { node: process.versions.node, kernel: release() },
    ready: store !== undefined && forwarding?.running === true,
    problems: problemDetails.map(({ message }) => message),
    problemDetails,
    datapath: forwarding?.datapath ?? {
      kind: 'none',
      why: 'forwarding is not running yet',
      features: [],
    },
    store: {
      url: parts.cluster?.storeUrl ?? settings.store,
      revision: store?.revision ?? 0,
      objects: Object.fromEntries(kinds.map((kind) => [kind, store?.list(kind).length ?? 0])),
    },
    networks: networksOf(store, names, parts.hostId),
    endpoints: endpointsOf(store, names),
    vips: store === undefined ? [] : describeVips(store, names),
    uplinks: uplinksOf(store),
    fastPath: describeFastPath(settings),
    sessions: parts.speakers?.sessions() ?? [],
    vteps: parts.vteps?.status() ?? [],
    encryption: parts.encryption?.status(),
    forwarding,
    repairs: repairsOf(parts),
    passes: {
      reconciler: parts.driver?.reconciler.passes ?? 0,
      gateway: parts.gateway?.passes ?? 0,
    },
  }
}

/** Returns the current problems of the agent and its containers, without querying Docker. */
export async function findProblems(parts: Parts): Promise<readonly Problem[]> {
  const forwarding = await parts.forwarding?.status()
  return problemsOf(parts, forwarding, parts.driver?.reconciler.known)
}

/** Returns the recent repairs of all components, oldest first. */
export function repairsOf({
  driver,
  forwarding,
  gateway,
  encryption,
  speakers,
  openStack,
}: Parts): Status['repairs'] {
  return [
    ...(driver?.reconciler.repairs ?? []),
    ...(forwarding?.repairs ?? []),
    ...(openStack?.repairs ?? []),
    ...(gateway?.repairs ?? []),
    ...(encryption?.repairs ?? []),
    ...(speakers?.repairs ?? []),
  ].toSorted((a, b) => (a.time < b.time ? -1 : 1))
}

/** Like `findProblems`, for a caller that already has the forwarding status. The result may contain duplicates. */
export function problemsOf(
  parts: Parts,
  forwarding: ForwardingStatus | undefined,
  dockerNetworks: readonly DockerNetwork[] | undefined,
): Problem[] {
  const { store, driver } = parts
  const forwarder = forwarding?.forwarder
  const problems: (Problem | undefined)[] = [
    store === undefined ? { code: 'agent-starting' } : store.problem,
    ...(store?.warnings ?? []),
    ...(parts.cluster?.problems ?? []),
    ...(parts.membership?.problems ?? []),
    ...(parts.held?.problems ?? []),
    forwarding === undefined || forwarding.running
      ? undefined
      : { code: 'forwarding-stopped', reason: String(forwarding.lastError) },
    ...(forwarder?.problems ?? []).map((problem) => withContainerNames(problem, driver)),
    ...(store === undefined ? [] : findPathProblems(store, forwarder?.paths ?? [])),
    ...(parts.gateway?.status().problems ?? []),
    ...(parts.encryption?.problems ?? []),
    ...(parts.speakers?.problems ?? []),
    ...(parts.vteps?.problems ?? []),
    ...(parts.openStack?.problems ?? []),
    ...(parts.lookups?.problems(() => driver?.names()) ?? []),
    expectsDocker(parts) ? driver?.reconciler.problem : undefined,
    ...(driver?.reconciler.problems ?? []),
    ...(driver?.containers.problems ?? []),
    driver?.nameSync.problem,
    ...localProblems(parts, dockerNetworks),
    driver?.services?.problem,
  ]
  const all = problems.filter((problem) => problem !== undefined)
  // The other problems of a removed host are consequences, and their remedies do not work.
  const removed = all.filter(({ code }) => code === 'host-removed')
  if (removed.length > 0) return removed
  // The paused removal of uplinks has the same cause, and confirming it would only do more harm.
  const isStoreLost = all.some(({ code }) => code === 'networks-not-in-store')
  return isStoreLost ? all.filter(({ code }) => code !== 'store-networks-missing') : all
}

/** The forwarder knows ports only by their ids. */
function withContainerNames(problem: Problem, driver: Driver | undefined): Problem {
  if (driver === undefined) return problem
  const names = driver.names()
  if (problem.code === 'upcalls-lost')
    return { ...problem, ports: problem.ports.map((port) => names.get(port) ?? port) }
  if (problem.code !== 'port-connection-limit') return problem
  return {
    ...problem,
    ports: problem.ports.map((one) => ({ ...one, port: names.get(one.port) ?? one.port })),
  }
}

/** Returns the problems of this host's networks and containers, with names that `midonet cli` also accepts. */
function localProblems(
  { store, hostId, driver, settings, links }: Parts,
  dockerNetworks: readonly DockerNetwork[] | undefined,
): readonly Problem[] {
  if (store === undefined || hostId === undefined) return []
  const names = driver?.names(dockerNetworks) ?? new Map()
  return [
    ...findDisconnected(store, hostId, names),
    ...findBalancerProblems(store, hostId, names),
    ...findUnderlayProblems(store, hostId, settings.underlay),
    ...findOverlapProblems(store, hostId, links === undefined ? [] : takenByHost(links), names),
  ]
}

/** Returns Docker's networks and their endpoints, or the last known list if Docker does not respond. */
export async function listDockerNetworks(
  parts: Pick<Parts, 'docker' | 'settings' | 'driver'>,
): Promise<readonly DockerNetwork[] | undefined> {
  return (await queryDocker(parts)) ?? parts.driver?.reconciler.known
}

/** Returns Docker's networks, or undefined if Docker does not respond in time. */
async function queryDocker({
  docker,
  settings,
}: Pick<Parts, 'docker' | 'settings'>): Promise<readonly DockerNetwork[] | undefined> {
  const driver = basename(settings.pluginSocket, '.sock')
  const timedOut = () => new Error('timed out listing the networks of Docker')
  return withTimeout(dockerTimeoutMs, docker.networks(driver), timedOut).catch(() => undefined)
}

function routerName(store: Store | undefined, id: string | undefined): string | undefined {
  return id === undefined ? undefined : (store?.get('router', id)?.name ?? id.slice(0, 12))
}

function networksOf(store: Store | undefined, names: Names, hostId = ''): NetworkStatus[] {
  if (store === undefined) return []
  const egressOf = networkEgress(store, hostId)
  const counts = new Map<string, number>()
  for (const { network } of store.list('endpoint'))
    counts.set(network, (counts.get(network) ?? 0) + 1)
  return store.list('network').map((network) => ({
    id: network.id,
    name: names.get(network.id),
    bridge: network.bridge,
    subnets: [...network.subnets, ...network.subnets6].map(({ subnet }) => subnet),
    router: routerName(store, network.router),
    internal: network.internal,
    gateway: network.gatewayMode,
    egress: egressOf(network),
    mtu: network.mtu,
    endpoints: counts.get(network.id) ?? 0,
    host: network.host,
  }))
}

function endpointsOf(store: Store | undefined, names: Names): EndpointStatus[] {
  return (store?.list('endpoint') ?? []).map((endpoint) => ({
    id: endpoint.id,
    network: displayName(endpoint.network, names),
    host: store?.get('host', endpoint.host)?.name ?? endpoint.host,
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
  }))
}

function uplinksOf(store: Store | undefined): Status['uplinks'] {
  return (store?.list('uplink') ?? []).map((uplink) => ({
    router: routerName(store, uplink.router) ?? uplink.router,
    interface: uplink.interface,
    address: uplink.hostAddress,
  }))
}
