/**
 * The CNI operations that `midonet-cni` forwards to the agent.
 *
 * An attachment consists of an endpoint, its published ports, and a veth pair with one end configured in the
 * container's network namespace. DEL and GC succeed for unknown attachments. A failed ADD leaves nothing
 * behind.
 */

import {
  type ContainerLinks,
  LinkError,
  type NamespaceFile,
  type OpenContainer,
} from '../../datapath/link.ts'
import { replaceKnownIds } from '../../names/names.ts'
import { formatProblem } from '../../problems/index.ts'
import { hostCidr } from '../../topology/cidr.ts'
import type { Endpoint, Network } from '../../topology/model.ts'
import { dnsProxyAddressFor } from '../../topology/policy/dns-proxy.ts'
import { everyAddress, loopback6 } from '../../topology/published.ts'
import { siblingsOf } from '../../topology/referrers.ts'
import { cleanup, type Revision } from '../../topology/store/store.ts'
import { errorMessage } from '../../values/error.ts'
import { type DriverContext, settle, unsettledMessage } from '../context.ts'
import { within } from '../error.ts'
import { bindEndpoint, requireNetwork } from '../model/endpoint/endpoint.ts'
import { linkOf } from '../model/endpoint/link-names.ts'
import { gatewaysFor } from '../model/network/network.ts'
import { takenByHost } from '../model/network/subnet.ts'
import { hostAddressesOf } from '../model/policy/host-peers.ts'
import { requireChain } from '../model/policy/security-group.ts'
import { readHostAddress } from '../model/ports/host-address.ts'
import { removeLinks, touchEndpoint } from '../plugin/join.ts'
import { publishPorts } from '../plugin/ports.ts'
import type { PortRequest } from '../request.ts'
import { checkAttachment } from './check.ts'
import { CniError, type CniErrorResponse, describeCniError } from './error.ts'
import {
  type AttachmentPlan,
  attachmentId,
  attachmentsOf,
  createAttachment,
  networkId,
  removeAttachment,
} from './network.ts'
import { checkDefaultPolicy } from './policy.ts'
import {
  type CniConfig,
  type CniRequest,
  type CniRoute,
  type RequestedSettings,
  readCniConfig,
  readCniRequest,
  readRequestedSettings,
} from './request.ts'
import { claimPorts, handOverPorts, metricOf, routedSiblings } from './siblings.ts'

/** Timeouts for a whole call and for STATUS. */
export const limits = { callMs: 40_000, statusMs: 5_000 } as const

/** The dependencies of the CNI operations. */
export interface CniDependencies {
  readonly context: DriverContext
  readonly openContainer: OpenContainer
  /** Network and container names by network or endpoint id, for error messages. */
  readonly names?: ReadonlyMap<string, string>
  /** Starts the name resolution in a network namespace. */
  readonly dns?: { serve(netns: string): Promise<void> } | undefined
}

/** The result of ADD in the format of CNI 1.1, without the version and the configured DNS fields. */
export interface CniResult {
  readonly interfaces: readonly {
    readonly name: string
    readonly mac: string
    readonly mtu: number
    readonly sandbox?: string
  }[]
  readonly ips: readonly { readonly interface: number; address: string; gateway?: string }[]
  readonly routes: readonly CniRoute[]
  readonly dns?: { readonly nameservers: readonly string[] }
}

/** The agent's response to `midonet-cni`. */
export type CniResponse =
  | { readonly error: CniErrorResponse }
  | { readonly result?: CniResult; readonly removed?: readonly Attachment[] }

/** An attachment whose IPAM plugin must be notified of its removal. */
export interface Attachment {
  readonly container: string
  readonly ifname: string
  readonly netns: string
}

/** Handles a CNI call in bounded time. Never rejects. */
export async function handleCni(
  dependencies: CniDependencies,
  body: unknown,
): Promise<CniResponse> {
  try {
    const timeoutMessage = 'the agent timed out; delete the attachment and add it again'
    return await within(limits.callMs, timeoutMessage, call(dependencies, body))
  } catch (error) {
    const { code, msg } = describeCniError(error)
    return { error: { code, msg: replaceKnownIds(msg, dependencies.names ?? new Map()) } }
  }
}

async function call(dependencies: CniDependencies, body: unknown): Promise<CniResponse> {
  const { context, openContainer, dns } = dependencies
  const request = readCniRequest(body)
  if (request.command === 'STATUS') return status(request, context)
  const opened = (file: NamespaceFile) => openNamespace(openContainer, file)
  switch (request.command) {
    case 'ADD':
      return { result: await add(context, request, opened, dns) }
    case 'DEL':
      await remove(context, idOf(context, request), request.holdsPorts === true)
      return {}
    case 'CHECK':
      check(context, request, opened)
      return {}
    case 'GC':
      return { removed: await collectGarbage(context, request) }
  }
}

function idOf({ host }: DriverContext, { network, container, ifname }: CniRequest): string {
  return attachmentId(host, network, need('container', container), need('ifname', ifname))
}

function need<T>(what: string, value: T | undefined): T {
  if (value !== undefined) return value
  throw new CniError('invalidEnvironment', `${what} is missing`)
}

function openNamespace(open: OpenContainer, file: NamespaceFile): ContainerLinks {
  try {
    return open(file)
  } catch (error) {
    if (!(error instanceof LinkError)) throw error
    const what = `CNI_NETNS: ${file.path}: ${error.message}`
    throw new CniError('unknownContainer', what, { cause: error })
  }
}

type Opened = (file: NamespaceFile) => ContainerLinks

function add(
  context: DriverContext,
  request: CniRequest,
  open: Opened,
  dns: CniDependencies['dns'],
): Promise<CniResult> {
  const config = readCniConfig(request.config)
  const requested = readRequestedSettings(config, request)
  const id = idOf(context, request)
  touchEndpoint(context, id)
  context.recent.touch(networkId(context.host, request.network))
  return context.locks.take(id, async () => {
    const container = open(need('netns', request.netns))
    try {
      return await attach(context, { request, config, requested, id, container, dns })
    } finally {
      container.close()
    }
  })
}

interface AddOperation {
  readonly request: CniRequest
  readonly config: CniConfig
  readonly requested: RequestedSettings
  readonly id: string
  readonly container: ContainerLinks
  readonly dns: CniDependencies['dns']
}

async function attach(context: DriverContext, work: AddOperation): Promise<CniResult> {
  const { request, config, requested, id, container } = work
  const ifname = need('ifname', request.ifname)
  if (container.find(ifname) !== undefined)
    throw new CniError('exists', `CNI_IFNAME: the container already has an interface ${ifname}`)
  // An earlier ADD may have left an endpoint behind if its runtime or container died.
  if (context.store.get('endpoint', id) !== undefined) await detach(context, id)
  const plan = {
    request,
    config,
    requested,
    ifname,
    host: context.host,
    container: need('container', request.container),
    netns: need('netns', request.netns).path,
    hostSpace: () => takenByHost(context.links),
    hostAddresses: hostAddressesOf(context.links),
    defaultEgress: context.defaultEgress,
  }
  try {
    const { endpoint, revision } = await storeAndBind(context, container, plan)
    const network = requireNetwork(context.store, endpoint.network)
    const configured = configure(context, work, endpoint, network)
    const routes = [...configured, ...routeToDnsProxy(context, work, network, configured)]
    await settle(context, revision)
    const bound = context.store.get('endpoint', id) ?? endpoint
    const wanted = await claimPorts(context, bound, requested.portMappings.map(portRequest))
    await publishPorts(context, bound, wanted, { isBoundByRuntime: request.holdsPorts === true })
    if (request.names !== undefined) await work.dns?.serve(plan.netns)
    return resultOf(context, work, endpoint, network, routes)
  } catch (error) {
    await detach(context, id)
    throw error
  }
}

/**
 * Stores an attachment, and binds its port to a new veth pair. The pair must exist before the binding and needs the
 * network's MTU, so only the attachment that creates the network takes a second commit.
 */
async function storeAndBind(
  { store, links }: DriverContext,
  container: ContainerLinks,
  plan: AttachmentPlan,
): Promise<{ readonly endpoint: Endpoint; readonly revision: Revision }> {
  const { host, request, ifname, netns } = plan
  const id = attachmentId(host, request.network, plan.container, ifname)
  const link = linkOf(store, { id, host })
  const createPair = (mtu: number) => {
    links.remove(link)
    container.createVeth({ name: link, peerName: ifname, mtu })
  }
  const knownMtu = store.get('network', networkId(host, request.network))?.mtu
  if (knownMtu !== undefined) createPair(knownMtu)
  const stored = await store.transact((draft) => {
    const endpoint = createAttachment(draft, plan)
    const { mtu } = requireNetwork(draft, endpoint.network)
    if (mtu === knownMtu) bindEndpoint(draft, endpoint, link, netns)
    return { endpoint, mtu }
  })
  const { mtu } = stored.value
  const endpoint = { ...stored.value.endpoint, interface: link }
  if (mtu === knownMtu) return { endpoint, revision: stored.revision }
  createPair(mtu)
  const { revision } = await store.transact((draft) => bindEndpoint(draft, endpoint, link, netns))
  return { endpoint, revision }
}

/** Configures the container's end of the veth pair. Returns the added routes that are in effect. */
function configure(
  { store, links }: DriverContext,
  work: AddOperation,
  endpoint: Endpoint,
  network: Network,
): readonly CniRoute[] {
  const { container, request } = work
  const ifname = need('ifname', request.ifname)
  container.setMac(ifname, endpoint.mac)
  for (const address of addressesOf(endpoint, request)) container.addAddress(ifname, address)
  container.setUp(ifname)
  const routes = routesOf(work, endpoint, network)
  if (request.holdsPorts !== true)
    return routes.filter((route) => container.addRoute(ifname, route))
  // Podman can disconnect any network, and expects each to have a default route.
  const isReserve = ({ dst }: CniRoute) =>
    routedSiblings(store, endpoint).some(
      (sibling) => (dst.includes(':') ? sibling.address6 : sibling.address) !== undefined,
    )
  return routes.filter((route) => {
    if (!isReserve(route) && container.addRoute(ifname, route)) return true
    container.addRoute(ifname, { ...route, priority: metricOf(links, endpoint) })
    return false
  })
}

/** Adds a route to the DNS proxy if the default route leads elsewhere. Returns the routes that were added. */
function routeToDnsProxy(
  { store }: DriverContext,
  { id, container, request }: AddOperation,
  network: Network,
  routes: readonly CniRoute[],
): readonly CniRoute[] {
  const endpoint = store.get('endpoint', id)
  if (endpoint?.usesDnsProxy !== true) return []
  const proxy = dnsProxyAddressFor(endpoint)
  const [family, anywhere] = proxy.includes(':')
    ? (['ipv6', '::/0'] as const)
    : (['ipv4', '0.0.0.0/0'] as const)
  if (routes.some(({ dst, table }) => dst === anywhere && table === undefined)) return []
  // The lookups must stay with an earlier attachment, which may have the default route.
  const isServed = (endpoint: Endpoint) =>
    endpoint.usesDnsProxy === true && dnsProxyAddressFor(endpoint) === proxy
  if (siblingsOf(store, endpoint).some(isServed)) return []
  const gw = gatewaysOf(network, endpoint)[family]
  const route = { dst: hostCidr(proxy), ...(gw !== undefined && { gw }) }
  return container.addRoute(need('ifname', request.ifname), route) ? [route] : []
}

function addressesOf(endpoint: Endpoint, { ipam }: CniRequest): readonly string[] {
  const own = [endpoint.address, endpoint.address6].flatMap((address) => address ?? [])
  const others = ipam?.ips.map(({ address }) => address) ?? []
  return [...new Set([...own, ...others])]
}

/** Returns the IPAM plugin's routes, the configured routes, and any default route that both lack. */
function routesOf({ request, config }: AddOperation, endpoint: Endpoint, network: Network) {
  const { ipv4, ipv6 } = gatewaysFor(network, endpoint)
  const gateways = gatewaysOf(network, endpoint)
  const configured = [...(request.ipam?.routes ?? []), ...config.routes].map((route): CniRoute => {
    const gw = route.gw ?? (route.dst.includes(':') ? gateways.ipv6 : gateways.ipv4)
    return gw === undefined ? route : { ...route, gw }
  })
  if (!config.isDefaultGateway || network.internal) return configured
  const has = (dst: string) => configured.some((route) => route.dst === dst)
  return [
    ...configured,
    ...(ipv4 === undefined || has('0.0.0.0/0') ? [] : [{ dst: '0.0.0.0/0', gw: ipv4 }]),
    ...(ipv6 === undefined || has('::/0') ? [] : [{ dst: '::/0', gw: ipv6 }]),
  ]
}

/** Returns the gateways even without a virtual router, because the user may provide the gateway. */
function gatewaysOf(network: Network, endpoint: Endpoint) {
  const { ipv4, ipv6 } = gatewaysFor(network, endpoint)
  const named = (list: Network['subnets']) => list[0]?.gateway?.split('/')[0]
  return { ipv4: ipv4 ?? named(network.subnets), ipv6: ipv6 ?? named(network.subnets6) }
}

function resultOf(
  { store, links }: DriverContext,
  { request, config }: AddOperation,
  endpoint: Endpoint,
  network: Network,
  routes: readonly CniRoute[],
): CniResult {
  const name = linkOf(store, endpoint)
  const { mtu } = network
  const gateways = config.isDefaultGateway || request.ipam ? gatewaysOf(network, endpoint) : {}
  return {
    interfaces: [
      { name, mac: links.find(name)?.mac ?? '', mtu },
      {
        name: need('ifname', request.ifname),
        mac: endpoint.mac,
        mtu,
        sandbox: need('netns', request.netns).path,
      },
    ],
    ips: addressesOf(endpoint, request).map((address) => {
      const given = request.ipam?.ips.find((ip) => ip.address === address)?.gateway
      const { ipv4, ipv6 } = { ipv4: undefined, ipv6: undefined, ...gateways }
      const gateway = given ?? (address.includes(':') ? ipv6 : ipv4)
      return { interface: 1, address, ...(gateway !== undefined && { gateway }) }
    }),
    routes,
    ...(endpoint.usesDnsProxy === true && { dns: { nameservers: [dnsProxyAddressFor(endpoint)] } }),
  }
}

function portRequest(mapping: RequestedSettings['portMappings'][number]): PortRequest {
  const { hostPort, containerPort: port, protocol, hostIP } = mapping
  const hostAddress = readHostAddress(hostIP || everyAddress)
  // Only a proxy can serve this address, and the agent holds no socket for a runtime's ports.
  if (hostAddress === loopback6)
    throw new CniError('invalidConfig', 'a port cannot be published on ::1; use 127.0.0.1')
  return { protocol, hostAddress, hostPort, hostPortEnd: hostPort, port }
}

/** With `keepsPorts`, the container's other attachments continue to publish its ports. */
async function remove(context: DriverContext, id: string, keepsPorts = false): Promise<void> {
  context.recent.touch(id)
  await context.locks.take(id, () => detach(context, id, keepsPorts))
}

async function detach(context: DriverContext, id: string, keepsPorts = false): Promise<void> {
  const { value } =
    context.store.get('endpoint', id) === undefined
      ? { value: [] }
      : await context.store.transact((draft) => {
          if (keepsPorts) handOverPorts(draft, context.links, id)
          return removeAttachment(draft, id)
        }, cleanup)
  // A failed ADD may have created the pair without storing the endpoint.
  const unstored = linkOf(context.store, { id, host: context.host })
  removeLinks(context, [...new Set([...value, unstored])])
}

function check(context: DriverContext, request: CniRequest, open: Opened): void {
  const config = readCniConfig(request.config)
  const container = open(need('netns', request.netns))
  try {
    const endpoint = context.store.get('endpoint', idOf(context, request))
    checkAttachment({ context, request, endpoint, container, config })
  } finally {
    container.close()
  }
}

/** Removes the attachments that the runtime no longer lists, and continues after a failure. */
async function collectGarbage(context: DriverContext, request: CniRequest): Promise<Attachment[]> {
  const { host, store } = context
  const key = ({ container, ifname }: Omit<Attachment, 'netns'>) => `${container} ${ifname}`
  const valid = new Set(
    need('cni.dev/valid-attachments', request.attachments).map(({ containerID, ifname }) =>
      key({ container: containerID, ifname }),
    ),
  )
  const removed: Attachment[] = []
  const failures: unknown[] = []
  for (const { id, cni } of attachmentsOf(store, host, request.network)) {
    if (cni === undefined) continue
    const attachment = { container: cni.container, ifname: cni.interface, netns: cni.netns }
    if (valid.has(key(attachment))) continue
    try {
      await remove(context, id)
      removed.push(attachment)
    } catch (error) {
      failures.push(error)
    }
  }
  if (failures.length > 0) throw failures[0]
  return removed
}

/** Checks whether an ADD would succeed. Traffic continues without an agent, so the error code is 50, never 51. */
async function status(
  request: CniRequest,
  { store, settled }: DriverContext,
): Promise<CniResponse> {
  const config = readCniConfig(request.config)
  try {
    const works = async () => {
      if (store.problem !== undefined)
        throw new CniError('unavailable', formatProblem(store.problem))
      await settled(store.revision)
      if (request.checksGroups !== true) return
      checkDefaultPolicy(store, config)
      for (const name of config.securityGroups) requireChain(store, name)
    }
    await within(limits.statusMs, unsettledMessage, works())
    return {}
  } catch (error) {
    const what = errorMessage(error)
    throw new CniError('unavailable', what, { cause: error })
  }
}
