/** The traffic of the cluster: the flows of all hosts, combined into one line per client, server and port. */
import type { Connection, ContainerRef, Flow, Peer } from '../../api/inspect-view.ts'
import { blockHas, parseAddress, parseBlock } from '../../topology/cidr.ts'
import { groupBy } from '../../topology/group-by.ts'
import { type Inventory, ownerFinder } from './inventory.ts'

/** The flows that one host has reported. */
export interface HostFlows {
  readonly host: string
  readonly flows: readonly Flow[]
}

/**
 * The precedence of verdicts. The client's host forwards a packet that the server's host then denies, so a
 * denial is the more complete information.
 */
const precedence = ['passed', 'observed', 'refused']

/** Combines the flows of several hosts, latest first. */
export function combineFlows(inventory: Inventory, all: readonly HostFlows[]): Connection[] {
  const peerOf = peerFinder(inventory)
  const lines = new Map<string, Connection>()
  for (const { host, flows } of all)
    for (const { from, to, src, dst, protocol, port, verdict, cause, packets, last } of flows) {
      const line: Connection = {
        ...{ from, to, src, dst, protocol, port, verdict, cause, packets, last, host },
        client: peerOf(from, src, host),
        server: peerOf(to, dst, host, { protocol, port }),
      }
      // The client's name separates tenants. A line for many clients has no addresses.
      const key = (src === '' ? [from, to, cause] : [from, src, dst, protocol, port]).join('\n')
      const known = lines.get(key)
      const order = precedence.indexOf(verdict) - precedence.indexOf(known?.verdict ?? '')
      if (known === undefined || order > 0 || (order === 0 && last > known.last))
        lines.set(key, line)
    }
  return [...lines.values()].sort((a, b) => Number(a.last < b.last) - Number(a.last > b.last))
}

/** Returns a test for whether one of the containers is the client or the server of a connection. */
export function involves(containers: readonly ContainerRef[]): (one: Connection) => boolean {
  const keyOf = ({ name, host }: ContainerRef) => `${host}\n${name}`
  const keys = new Set(containers.map(keyOf))
  return ({ client, server }) =>
    [client, server].some((peer) => peer.type === 'container' && keys.has(keyOf(peer)))
}

function peerFinder({ containers, networks, balancers }: Inventory) {
  const named = groupBy(containers, ({ name }) => name)
  const ownersOf = ownerFinder(containers)
  const blocks = networks.flatMap(({ subnets }) => subnets.flatMap((one) => parseBlock(one) ?? []))
  const gateways = new Set(networks.flatMap((one) => one.gateways))
  const vips = groupBy(
    balancers.flatMap(({ id, name, pools }) =>
      pools.flatMap((pool) =>
        pool.vips.map((vip) => ({
          vip,
          id,
          name: pool.isOfSwarm ? pool.name : (name ?? pool.name),
        })),
      ),
    ),
    ({ vip }) => vip.address,
  )
  const containerOf = (name: string, address: string, reporter: string) => {
    const owners = ownersOf(address).map(({ container }) => container)
    // Flows name only the containers of Docker and CNI. A bound interface appears under its address.
    if (name === address)
      return owners.length === 1 && owners[0]?.isInterface ? owners[0] : undefined
    const all = named.get(name) ?? []
    const exact = all.filter((one) => owners.includes(one))
    // A container may have had another address before it was restarted.
    const candidates = exact.length > 0 ? exact : all
    return candidates.length === 1
      ? candidates[0]
      : candidates.find(({ host }) => host === reporter)
  }
  return (
    name: string,
    address: string,
    reporter: string,
    service?: Pick<Flow, 'protocol' | 'port'>,
  ): Peer => {
    const atAddress = (service && ownersOf(address).length === 0 && vips.get(address)) || []
    const balancer =
      atAddress.find(
        ({ vip }) => vip.protocol === service?.protocol && vip.port === service.port,
      ) ?? atAddress[0]
    const container = containerOf(name, address, reporter)
    if (container) return { type: 'container', name: container.name, host: container.host }
    if (balancer) return { type: 'balancer', name: balancer.name, id: balancer.id }
    if (gateways.has(address)) return { type: 'gateway', name }
    const parsed = parseAddress(name)
    const isOutside = parsed ? !blocks.some((one) => blockHas(one, parsed)) : name === 'outside'
    return { type: isOutside ? 'outside' : 'other', name }
  }
}
