/** The conflicts between a joining host's topology and a cluster's, described with the names that users know. */
import { TopologyError } from '../topology/error.ts'
import { type Kind, kinds, type Network, type Pool } from '../topology/model.ts'
import { claimsOf, nameMark, staticEntryMark } from '../topology/references.ts'
import { networksOverlapping, poolsOverlapping, referrers } from '../topology/referrers.ts'
import type { Change, Draft, Entry, Reader } from '../topology/store/store.ts'
import { checkRules } from '../topology/validate/validate.ts'

/** The two topologies of a merge. */
export interface Sides {
  readonly cluster: Reader
  readonly own: Reader
  readonly hostId: string
}

const recreate = 'remove the network on this host, and create it again after the join'

/** Returns the conflicts of the host's pools. Two hosts may have the same pool only for the same network. */
export function poolConflicts(sides: Sides): readonly string[] {
  const { cluster, own } = sides
  return own.list('pool').flatMap((pool) => {
    const other = poolsOverlapping(cluster, pool.subnet).find(
      (other) =>
        other.space === pool.space && (other.id !== pool.id || !isSameNetwork(sides, other)),
    )
    if (other === undefined) return addressConflicts(sides, pool)
    const here = describePool(own, pool)
    const there = describePool(cluster, other)
    return `${here} on this host overlaps ${there} in the cluster; ${recreate}`
  })
}

/** Returns the conflicts of the host's stored lists. A join must not change what a running container may reach. */
export function listConflicts({ cluster, own }: Sides): readonly string[] {
  return own.list('policyList').flatMap(({ id, entries }) => {
    const other = cluster.get('policyList', id)?.entries
    if (other === undefined || `${other.toSorted()}` === `${entries.toSorted()}`) return []
    return (
      `this host and the cluster each have a different stored list named ${id}; give both the same entries ` +
      `with midonet policy set, or delete this host's with: midonet policy rm ${id}`
    )
  })
}

function isSameNetwork({ cluster, own, hostId }: Sides, pool: Pool): boolean {
  const bridges = new Set(networksOf(own, pool).map(({ bridge }) => bridge))
  const networks = networksOf(cluster, pool)
  if (networks.some(({ bridge }) => bridges.has(bridge))) return true
  // An interrupted merge has left the pool, or a network of another driver uses it.
  const addresses = referrers(cluster, 'address', 'pool', pool.id)
  return addresses.every(({ host = hostId }) => host === hostId)
}

function addressConflicts({ cluster, own, hostId }: Sides, pool: Pool): readonly string[] {
  return referrers(own, 'address', 'pool', pool.id).flatMap(({ id, address, gateway, host }) => {
    const other = cluster.get('address', id)
    if (other === undefined || (gateway && other.gateway) || other.host === host) return []
    if (!gateway && host !== undefined && host !== hostId) return []
    return addressTaken(own, cluster, address, networksOf(own, pool)[0]?.bridge ?? '')
  })
}

function networksOf(reader: Reader, { subnet }: Pool): readonly Network[] {
  return networksOverlapping(reader, subnet).filter(({ subnets, subnets6 }) =>
    [...subnets, ...subnets6].some((range) => range.subnet === subnet),
  )
}

function describePool(reader: Reader, pool: Pool): string {
  const [network] = networksOf(reader, pool)
  const user = network === undefined ? '' : ` of network ${label(reader, 'network', network.id)}`
  return `subnet ${pool.subnet}${user}`
}

function addressTaken(own: Reader, cluster: Reader, address: string, bridge: string): string {
  const holder = (reader: Reader) => {
    const [port] = reader.holders(staticEntryMark(bridge, address))
    const endpoint = reader.get('endpoint', port?.id)
    if (endpoint === undefined) return port === undefined ? 'a reservation' : `port ${port.id}`
    const host = label(reader, 'host', endpoint.host)
    return `container ${label(reader, 'endpoint', endpoint.id)} on host ${host}`
  }
  return (
    `${holder(own)} and ${holder(cluster)} both have the address ${address}; ` +
    'stop one of them, and start it again after the join'
  )
}

/** Returns why validation rejects a change, or undefined. `outcome` contains the change. */
export function conflictOf(sides: Sides, change: Change, outcome: Draft): string | undefined {
  try {
    checkRules([change], outcome)
    return undefined
  } catch (error) {
    if (!(error instanceof TopologyError)) throw error
    // A change with a value has all fields of an entry.
    const known = change.value === undefined ? undefined : knownConflict(sides, change as Entry)
    return known ?? `${withNames(outcome, error.message)} on this host, and join again`
  }
}

function knownConflict({ cluster, own }: Sides, entry: Entry): string | undefined {
  const isTaken = (mark: string) => [...cluster.holders(mark)].some(({ id }) => id !== entry.id)
  if (entry.kind === 'port' && entry.value.kind === 'bridge') {
    const { bridge, stations = [] } = entry.value
    const address = stations
      .flatMap(({ addresses, addresses6 = [], mac }) => [...addresses, ...addresses6, mac])
      .find((address) => isTaken(staticEntryMark(bridge, address)))
    return address && addressTaken(own, cluster, address, bridge)
  }
  const name = 'name' in entry.value ? entry.value.name : undefined
  if (name === undefined) return undefined
  const mark = nameMark(entry.kind, name)
  const isClaimed = claimsOf(entry).some((claim) => claim.mark === mark) && isTaken(mark)
  return isClaimed ? nameTaken(own, entry, name) : undefined
}

function nameTaken(own: Reader, { kind, id }: Entry, name: string): string {
  const noun = kind.replace(/[A-Z]/g, (letter) => ` ${letter.toLowerCase()}`)
  const what = `this host and the cluster each have a different ${noun} named ${name}`
  if (kind !== 'bridge' && kind !== 'router' && kind !== 'chain')
    return `${what}; rename or delete it on this host`
  const word = name.includes(' ') ? id : name
  const rename = `midonet cli -e '${kind} ${word} set name NEW-NAME'`
  if (kind === 'chain') {
    const members = own
      .list('endpoint')
      .filter((endpoint) => endpoint.securityGroups?.includes(name))
    if (members.length === 0) return `${what}; rename it on this host with: ${rename}`
    const names = members.map((member) => label(own, 'endpoint', member.id)).join(', ')
    return (
      `this host and the cluster each have a different security group named ${name}; ` +
      `stop its members on this host (${names}), and rename it with: ${rename}`
    )
  }
  const networks = referrers(own, 'network', kind, id).map((network) =>
    label(own, 'network', network.id),
  )
  const share = `; to use the cluster's ${kind} instead, remove network ${networks.join(', ')} until after the join`
  return `${what}; rename it on this host with: ${rename}${networks.length === 0 ? '' : share}`
}

/** Replaces the ids in a validation message with names. */
function withNames(reader: Reader, message: string): string {
  const pattern = new RegExp(`\\b(${kinds.join('|')}) ([\\w.:-]*\\w)`, 'g')
  return message.replace(pattern, (_, kind: Kind, id: string) =>
    reader.get(kind, id) === undefined ? `${kind} ${id}` : `${kind} ${label(reader, kind, id)}`,
  )
}

function label(reader: Reader, kind: Kind, id: string): string {
  const value = reader.get(kind, id)
  if (value !== undefined && 'name' in value && value.name !== undefined) return value.name
  const cni = kind === 'network' ? reader.get(kind, id)?.cni?.name : undefined
  return (
    reader.get('dockerName', id)?.names[0] ?? cni ?? id.replace(/^([0-9a-f]{12})[0-9a-f]{52}/, '$1')
  )
}
