/** The traffic of the cluster: the flows of all hosts, combined into one line per client, server and port. */
import type {
  BalancerSummary,
  Connection,
  ContainerRef,
  Flow,
  Peer,
} from '../../api/inspect-view.ts'
import { blockHas, parseAddress, parseBlock } from '../../topology/cidr.ts'
import { groupBy } from '../../topology/group-by.ts'
import { connectionOf, isMoreDecisive } from '../../traffic/history/list.ts'
import { repeatsNames } from '../../traffic/history/server-names.ts'
import { type ClusterInventory, ownerFinder } from './inventory.ts'

/** The flows that one host has reported. */
export interface HostFlows {
  readonly host: string
  readonly flows: readonly Flow[]
}

/** Drops the fields that a report does not store, so that an unchanged report equals the stored one. */
export function reportedFlow(flow: Flow): Flow {
  const { from, to, src, dst, protocol, port, verdict, cause, packets, last } = flow
  const { dnsNames, allowedBy, allowingEntries, causeCode, deniedBy, ingressEntry } = flow
  const {
    serverName,
    connections,
    isUnattributed,
    fromContainer,
    toContainer,
    isFixed,
    isExpired,
  } = flow
  return {
    from,
    to,
    src,
    dst,
    protocol,
    port,
    verdict,
    cause,
    packets,
    last,
    ...(dnsNames !== undefined && { dnsNames }),
    ...(serverName !== undefined && { serverName }),
    ...(connections !== undefined && { connections }),
    ...(isUnattributed && { isUnattributed }),
    ...(allowedBy !== undefined && { allowedBy }),
    ...(allowingEntries !== undefined && { allowingEntries }),
    ...(causeCode !== undefined && { causeCode }),
    ...(deniedBy !== undefined && { deniedBy }),
    ...(ingressEntry !== undefined && { ingressEntry }),
    ...(fromContainer !== undefined && { fromContainer }),
    ...(toContainer !== undefined && { toContainer }),
    ...(isFixed && { isFixed }),
    ...(isExpired && { isExpired }),
  }
}

/** Combines the flows of several hosts, latest first. */
export function combineFlows(inventory: ClusterInventory, all: readonly HostFlows[]): Connection[] {
  const peerOf = peerFinder(inventory)
  const vipServerOf = vipServerFinder(inventory)
  const lines = new Map<string, Connection>()
  const isRepeated = repeatsNames(
    all.flatMap(({ host, flows }) => flows.map((flow) => ({ ...flow, host }))),
  )
  for (const { host, flows } of all)
    for (const flow of flows.filter((flow) => !isRepeated(flow, host))) {
      const { from, to, src, dst, protocol } = flow
      // A container chooses the name of a denied lookup, which must not pass for the name of another container.
      const server: Peer =
        protocol === 'dns'
          ? { type: 'outside', name: to }
          : (vipServerOf(flow, () => peerOf(dst, dst, host)) ??
            peerOf(to, dst, flow.toContainer?.host ?? host))
      const line: Connection = {
        ...reportedFlow(flow),
        host,
        client: peerOf(from, src, flow.fromContainer?.host ?? host),
        server,
      }
      const key = connectionOf(flow)
      const known = lines.get(key)
      const isNewer = known === undefined || isMoreDecisive(flow, known)
      lines.set(key, isNewer ? withDetails(line, known) : withDetails(known, line))
    }
  return [...lines.values()].sort((a, b) => Number(a.last < b.last) - Number(a.last > b.last))
}

/** Completes a line from another host's. Only the client's host knows its lookups and its egress entry. */
function withDetails(line: Connection, other: Connection | undefined): Connection {
  const { dnsNames, allowedBy, allowingEntries, deniedBy } = other ?? {}
  const isFuller = line.allowedBy !== undefined && allowedBy?.endsWith(line.allowedBy) === true
  const isAllowed = line.verdict === 'passed' && (line.allowedBy === undefined || isFuller)
  // The client's host predicts the denial that the server's host makes, and either may have the later time.
  const isPredicted =
    line.verdict !== 'passed' &&
    other?.cause === line.cause &&
    other.server.type === 'container' &&
    other.server.host === other.host
  // The server's host does not know that only observe mode has let the request leave its client.
  const isByBoth =
    line.deniedBy !== undefined && other?.verdict === 'observed' && deniedBy?.length === 2
  return {
    ...(dnsNames !== undefined && { dnsNames }),
    ...line,
    ...(isByBoth && { deniedBy }),
    ...(isPredicted && { host: other.host }),
    ...(isAllowed && allowedBy !== undefined && { allowedBy }),
    ...(isAllowed && allowingEntries !== undefined && { allowingEntries }),
  }
}

/** Returns a test for whether one of the containers is the client or the server of a connection. */
export function involves(containers: readonly ContainerRef[]): (connection: Connection) => boolean {
  const keyOf = ({ name, host }: ContainerRef) => `${host}\n${name}`
  const keys = new Set(containers.map(keyOf))
  return ({ client, server }) =>
    [client, server].some((peer) => peer.type === 'container' && keys.has(keyOf(peer)))
}

/**
 * Returns the published VIPs through which an outside client may have reached a server. A member on another
 * host than the published port sees the connection without its VIP.
 */
export function publishedVips(
  { pools }: BalancerSummary,
  { client, dst, protocol, port }: Connection,
) {
  if (client.type !== 'outside') return []
  return pools
    .filter(({ members }) =>
      members.some((member) => member.address === dst && [0, port].includes(member.port)),
    )
    .flatMap(({ vips }) =>
      vips.filter((vip) => vip.protocol === protocol && vip.published.length > 0),
    )
}

/**
 * Returns a function that finds the server of a connection to the address of a VIP. A container behind another
 * router does not reach the VIP, so the server is then the result of `plain`.
 */
function vipServerFinder({ containers, networks, balancers }: ClusterInventory) {
  const ownersOf = ownerFinder(containers)
  const all = balancers.flatMap((balancer) =>
    balancer.pools.flatMap((pool) => pool.vips.map((vip) => ({ balancer, pool, vip }))),
  )
  const vips = groupBy(all, ({ vip }) => vip.address)
  return (
    { from, src, dst, protocol, port }: Pick<Flow, 'from' | 'src' | 'dst' | 'protocol' | 'port'>,
    plain: () => Peer,
  ): Peer | undefined => {
    const atAddress = vips.get(dst)
    if (atAddress === undefined) return undefined
    const bridge = ownersOf(src).find(({ container }) => container.name === from)?.bridge
    const network = networks.find(({ id }) => id === bridge)
    const routers = network && [network.provider, ...network.routers.map(({ id }) => id)]
    const reached = atAddress.filter(
      ({ balancer }) => routers?.includes(balancer.router?.id ?? '') ?? true,
    )
    const found =
      reached.find(({ vip }) => vip.protocol === protocol && vip.port === port) ?? reached[0]
    if (found === undefined) return ownersOf(dst).length === 0 ? plain() : undefined
    const { balancer, pool } = found
    const name = pool.isGenerated ? pool.name : (balancer.name ?? pool.name)
    return { type: 'balancer', name, id: balancer.id, pool: pool.id }
  }
}

function peerFinder({ containers, networks }: ClusterInventory) {
  const named = groupBy(containers, ({ name }) => name)
  const ownersOf = ownerFinder(containers)
  const blocks = networks.flatMap(({ subnets }) =>
    subnets.flatMap((subnet) => parseBlock(subnet) ?? []),
  )
  const gateways = new Set(networks.flatMap((network) => network.gateways))
  const containerOf = (name: string, address: string, reporter: string) => {
    const owners = ownersOf(address).map(({ container }) => container)
    // Flows name only the containers of Docker and CNI. A bound interface appears under its address.
    if (name === address)
      return owners.length === 1 && owners[0]?.isInterface ? owners[0] : undefined
    const all = named.get(name) ?? []
    const exact = all.filter((owner) => owners.includes(owner))
    // A container may have had another address before it was restarted.
    const candidates = exact.length > 0 ? exact : all
    return candidates.length === 1
      ? candidates[0]
      : candidates.find(({ host }) => host === reporter)
  }
  return (name: string, address: string, reporter: string): Peer => {
    if (name === 'host' && ownersOf(address).length === 0) return { type: 'host', name: reporter }
    if (name === 'internet' && address === '') return { type: 'outside', name }
    const container = containerOf(name, address, reporter)
    if (container) return { type: 'container', name: container.name, host: container.host }
    if (gateways.has(address)) return { type: 'gateway', name }
    const parsed = parseAddress(name)
    const isOutside = parsed ? !blocks.some((block) => blockHas(block, parsed)) : name === 'outside'
    return { type: isOutside ? 'outside' : 'other', name }
  }
}
