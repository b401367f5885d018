/**
 * CNI networks and attachments in the topology.
 *
 * A network configuration becomes a network, which exists on a host from its first attachment to its last. An
 * attachment becomes an endpoint. Networks of the same name share a bridge, a gateway and pools across hosts.
 */
import { createHash } from 'node:crypto'
import { networkOptionNames } from '../../names/option-names.ts'
import { formatIp, networkOf, parseCidr, parseIp } from '../../packet/address.ts'
import { formatCidr6, networkOf6, parseCidr6 } from '../../packet/address6.ts'
import { releaseAddress, releasePool, requestAddress, requestPool } from '../../topology/ipam.ts'
import type { Endpoint, Network } from '../../topology/model.ts'
import { referenceMark } from '../../topology/references.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Draft, Reader } from '../../topology/store/store.ts'
import { addressId } from '../../topology/validate/pool.ts'
import { createEndpoint } from '../model/endpoint/endpoint.ts'
import { createNetwork, deleteNetwork, releaseEndpoint } from '../model/network/network.ts'
import type { TakenSpace } from '../model/network/subnet.ts'
import { limits } from '../model/options/options.ts'
import type { HostAddresses } from '../model/policy/host-peers.ts'
import { putNames } from '../model/policy/peers.ts'
import { CniError } from './error.ts'
import { podmanFilters } from './podman.ts'
import { usesDnsProxy } from './policy.ts'
import type { CniConfig, CniRequest, RequestedSettings } from './request.ts'

/** The parameters of a new attachment. */
export interface AttachmentPlan {
  readonly request: CniRequest
  readonly config: CniConfig
  readonly requested: RequestedSettings
  readonly host: string
  readonly container: string
  readonly ifname: string
  readonly netns: string
  /** Reads the host's address ranges. That lists all links, so only a new network calls it. */
  readonly hostSpace: () => readonly TakenSpace[]
  readonly hostAddresses: HostAddresses
  readonly defaultEgress: readonly string[] | undefined
}

/** Returns the network id for a configuration name on a host. */
export function networkId(host: string, name: string): string {
  return digest(['cni', host, name])
}

/** Returns the endpoint id for a container's interface on a network. */
export function attachmentId(host: string, name: string, container: string, ifname: string) {
  return digest(['cni', host, name, container, ifname])
}

function digest(parts: readonly string[]): string {
  return createHash('sha256').update(JSON.stringify(parts)).digest('hex')
}

/** Returns a host's CNI attachments to the network called `name`. */
export function attachmentsOf(reader: Reader, host: string, name: string): readonly Endpoint[] {
  const id = networkId(host, name)
  return referrers(reader, 'endpoint', 'network', id).filter(({ cni }) => cni !== undefined)
}

/** Stores an attachment and its addresses. The first attachment also creates the network. */
export function createAttachment(draft: Draft, plan: AttachmentPlan): Endpoint {
  const network = ensureNetwork(draft, plan)
  const taken = allocateAddresses(draft, network, plan)
  const id = attachmentId(plan.host, plan.request.network, plan.container, plan.ifname)
  const address = taken.ips.find((ip) => !ip.includes(':'))
  const { defaultEgress, request } = plan
  const { policy, securityGroups } = request.podman
    ? podmanFilters(draft, request.podman, { name: request.network, network, defaultEgress })
    : plan.requested
  const sources = { policy, securityGroups, defaultEgress }
  const endpoint = createEndpoint(draft, {
    ...sources,
    id,
    network: network.id,
    host: plan.host,
    address,
    address6: taken.ips.find((ip) => ip.includes(':')),
    mac: plan.requested.mac,
    allowedAddresses: plan.requested.allowedAddresses,
    rates: plan.requested.rates,
    usesDnsProxy: usesDnsProxy(plan.config, sources, address !== undefined),
    hostAddresses: plan.hostAddresses,
  })
  const { container, ifname, netns } = plan
  const cni = { container, interface: ifname, netns, addresses: [...taken.addresses] }
  draft.put('endpoint', { ...endpoint, cni })
  const named = { id, host: plan.host, names: [...plan.requested.names] }
  if (plan.request.names !== undefined) putNames(draft, named)
  else if (named.names.length > 0) putNames(draft, { ...named, withoutDns: true })
  return { ...endpoint, cni }
}

/** Deletes an endpoint and the objects that CNI created for it. Returns the links that are now unused. */
export function removeAttachment(draft: Draft, id: string): readonly string[] {
  const endpoint = draft.get('endpoint', id)
  const links = releaseEndpoint(draft, id)
  if (endpoint?.cni === undefined) return links
  for (const address of endpoint.cni.addresses) draft.delete('address', address)
  const isUsed = draft.isClaimed(referenceMark('network', endpoint.network))
  return isUsed ? links : [...links, ...removeNetwork(draft, endpoint.network)]
}

/** Deletes a network and releases its CNI addresses and pools. Returns the links that are now unused. */
export function removeNetwork(draft: Draft, id: string): readonly string[] {
  const network = draft.get('network', id)
  const held = referrers(draft, 'endpoint', 'network', id)
  const links = deleteNetwork(draft, id)
  for (const { cni } of held)
    for (const address of cni?.addresses ?? []) draft.delete('address', address)
  // A network of the same name on another host may share the gateway.
  for (const reserved of network?.cni?.reserved ?? []) {
    const { pool, address } = draft.get('address', reserved) ?? {}
    if (pool && address) releaseAddress(draft, pool, address, network?.host)
  }
  for (const pool of network?.cni?.pools ?? []) releasePool(draft, pool)
  return links
}

interface Subnet {
  readonly subnet: string
  readonly gateway?: string | undefined
}

function ensureNetwork(draft: Draft, plan: AttachmentPlan): Network {
  const { config, request, host } = plan
  const id = networkId(host, request.network)
  const ipv4 = ipv4Subnets(plan)
  const ipv6 = ipv6Subnets(plan)
  const existing = draft.get('network', id)
  const bridge = config.bridge ?? nameOfDevice(request.network)
  const network = createNetwork(draft, {
    id,
    options: {
      router: config.router,
      provider: config.provider,
      bridge,
      mtu: config.mtu ?? limits.mtuDefault,
      gatewayMode: 'virtual',
      internal: config.internal,
      given: {
        [networkOptionNames.bridge]: bridge,
        ...(config.router !== undefined && { [networkOptionNames.router]: config.router }),
        ...(config.provider !== undefined && { [networkOptionNames.provider]: config.provider }),
        ...(config.mtu !== undefined && { [networkOptionNames.mtu]: String(config.mtu) }),
      },
    },
    subnets: ipv4.map(withGateway),
    subnets6: ipv6.map(withGateway),
    host: existing === undefined ? plan.hostSpace() : [],
    newId: () => crypto.randomUUID(),
    hostId: host,
    isCni: true,
  })
  if (existing !== undefined) return existing
  const managed = request.ipam === undefined ? [...ipv4, ...ipv6] : []
  const pools = managed.map(({ subnet }) =>
    requestPool(draft, {
      space: spaceOf(plan),
      subnet,
      range: subnet.includes(':') ? undefined : config.range,
    }),
  )
  const reserved = managed.flatMap(({ gateway }, at): string[] => {
    const pool = pools[at]?.id
    const address = gateway?.split('/')[0]
    if (pool === undefined || address === undefined) return []
    // Another host's network or a Docker network may have reserved the gateway already.
    if (draft.get('address', addressId(pool, address)) !== undefined) return []
    requestAddress(draft, pool, { address, gateway: true, host })
    return [addressId(pool, address)]
  })
  const cni = { name: request.network, pools: pools.map((pool) => pool.id), reserved }
  draft.put('network', { ...network, cni })
  return { ...network, cni }
}

function withGateway({ subnet, gateway }: Subnet): { subnet: string; gateway?: string } {
  return gateway === undefined ? { subnet } : { subnet, gateway }
}

/** Shortens a name to fit the 63-character limit of bridges and address spaces, including the `cni.` prefix. */
function nameOfDevice(name: string): string {
  return name.length > 58 ? digest([name]).slice(0, 32) : name
}

/** Returns the address space. Each network name has a separate space, so tenants can use overlapping addresses. */
function spaceOf({ config, request }: AttachmentPlan): string {
  return config.space ?? `cni.${nameOfDevice(request.network)}`
}

/** Returns the configured IPv4 subnet, or else the subnet of the other IPAM plugin's first address. */
function ipv4Subnets({ config, request }: AttachmentPlan): readonly Subnet[] {
  const given = request.ipam?.ips.find(({ address }) => !address.includes(':'))
  const subnet = parseCidr(config.subnet ?? given?.address ?? '')
  if (subnet === undefined) return []
  const network = networkOf(subnet)
  const length = subnet.prefixLength
  const isWide = length < 31
  const first = isWide ? formatIp(network + 1) : undefined
  const gateway = config.gateway?.split('/')[0] ?? given?.gateway ?? (given ? undefined : first)
  if (gateway !== undefined && parseIp(gateway) === undefined)
    throw new CniError('invalidConfig', `gateway: ${gateway} is not a valid IPv4 address`)
  return [
    {
      subnet: `${formatIp(network)}/${length}`,
      gateway: gateway === undefined ? undefined : `${gateway}/${length}`,
    },
  ]
}

function ipv6Subnets({ config, request }: AttachmentPlan): readonly Subnet[] {
  const given = request.ipam?.ips.find(({ address }) => address.includes(':'))
  const subnet = parseCidr6(config.subnet6 ?? given?.address ?? '')
  if (subnet === undefined) return []
  const network = { address: networkOf6(subnet), prefixLength: subnet.prefixLength }
  const first = formatCidr6({ ...network, address: network.address + 1n }).split('/')[0]
  const gateway = config.gateway6 ?? given?.gateway ?? (given ? undefined : first)
  return [
    {
      subnet: formatCidr6(network),
      gateway: gateway === undefined ? undefined : `${gateway}/${subnet.prefixLength}`,
    },
  ]
}

interface Allocation {
  /** The addresses in CIDR notation. */
  readonly ips: readonly string[]
  /** The ids of the address objects. */
  readonly addresses: readonly string[]
}

function allocateAddresses(draft: Draft, network: Network, plan: AttachmentPlan): Allocation {
  const { request, requested, host } = plan
  if (request.ipam !== undefined)
    return { ips: request.ipam.ips.map(({ address }) => address), addresses: [] }
  const pools = (network.cni?.pools ?? []).flatMap((id) => draft.get('pool', id) ?? [])
  const isIpv6 = (text: string) => text.includes(':')
  const addresses: string[] = []
  const ips = pools.map(({ id, subnet }) => {
    const wanted = requested.ips.filter((ip) => isIpv6(ip) === isIpv6(subnet))
    if (wanted.length > 1)
      throw new CniError(
        'invalidConfig',
        `ips: a container can have only one address in ${subnet}; make the others allowed addresses`,
      )
    const requestedIp = wanted[0]?.split('/')[0]
    const address = requestAddress(draft, id, { address: requestedIp, host })
    addresses.push(addressId(id, address))
    return `${address}/${subnet.split('/')[1]}`
  })
  // In an address family without a configured subnet, the runtime's addresses are used as given.
  const free = requested.ips.filter(
    (ip) => !pools.some(({ subnet }) => isIpv6(subnet) === isIpv6(ip)),
  )
  for (const ip of free)
    if (parseCidr(ip) === undefined && parseCidr6(ip) === undefined)
      throw new CniError('invalidConfig', `ips: ${ip.slice(0, 64)} needs a prefix length`)
  return { ips: [...ips, ...free], addresses }
}
