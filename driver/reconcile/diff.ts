/** Detection of differences between the store, the kernel's links and Docker. These functions are pure. */

import type { Link } from '../../datapath/link.ts'
import { isVethName, peerVethName } from '../../names/interface-name.ts'
import type { Address, Endpoint, Network, Pool } from '../../topology/model.ts'
import { referrers } from '../../topology/referrers.ts'
import { valueAt } from '../../values/lookup.ts'
import { type DockerNetwork, isDriver } from '../engine/docker.ts'
import { linkNames, peerOf } from '../model/endpoint/link-names.ts'
import { globalSpace } from '../plugin/ipam-driver.ts'
import { findAttachments } from './cni.ts'
import type { Finding, Snapshot } from './finding.ts'

/** Returns all differences, in an order in which they can be repaired. */
export function findDifferences(snapshot: Snapshot): readonly Finding[] {
  const docker =
    snapshot.docker === undefined
      ? []
      : [
          ...findEndpoints(snapshot, snapshot.docker),
          ...findNetworks(snapshot, snapshot.docker),
          ...findPools(snapshot, snapshot.docker),
        ].map((finding): Finding => ({ ...finding, lackedBy: 'docker' }))
  return [...docker, ...findAttachments(snapshot), ...findLinks(snapshot)]
}

function findEndpoints(snapshot: Snapshot, docker: readonly DockerNetwork[]): Finding[] {
  const managed = docker.filter((network) => isDriver(network.driver, snapshot.driver))
  const links = new Map(snapshot.links.map((link) => [link.name, link]))
  const known = new Set(managed.flatMap((network) => network.endpoints.map(({ id }) => id)))
  const unknown = new Set(docker.filter(isUninspected).map(({ id }) => id))
  return endpointsHere(snapshot)
    .filter(({ id, network, cni }) => cni === undefined && !known.has(id) && !unknown.has(network))
    .map(
      (endpoint): Finding => ({
        kind: 'endpoint',
        id: endpoint.id,
        what: `endpoint ${short(endpoint.id)} (${addressOf(endpoint)}): it no longer exists in Docker`,
        ...(isAttached(valueAt(links, endpoint.interface)) &&
          !snapshot.hasRemovedSandbox?.(endpoint) && { inUse: true }),
      }),
    )
}

/** The endpoints and addresses of such a network are unknown, so none of them may be deleted. */
function isUninspected({ failure }: DockerNetwork): boolean {
  return failure !== undefined
}

/** Returns whether a link's peer is in a container. Deleting the container's namespace would delete both ends. */
export function isAttached(link: Link | undefined): boolean {
  return link?.peerElsewhere === true
}

function findNetworks(snapshot: Snapshot, docker: readonly DockerNetwork[]): Finding[] {
  const managed = docker.filter((network) => isDriver(network.driver, snapshot.driver))
  const known = new Set(managed.map((network) => network.id))
  const links = new Map(snapshot.links.map((link) => [link.name, link]))
  const used = new Set(
    endpointsHere(snapshot)
      .filter((endpoint) => isAttached(valueAt(links, endpoint.interface)))
      .map(({ network }) => network),
  )
  const gone = snapshot.store
    .list('network')
    .filter((network) => isReconciledHere(snapshot, network) && !known.has(network.id))
    .map((network): Finding => {
      const what = `network ${short(network.id)}${subnetsOf(network)}: it no longer exists in Docker`
      // Freeing a Swarm network deletes no endpoints.
      const inUse = network.swarm !== true && used.has(network.id)
      return { kind: 'network', id: network.id, what, ...(inUse && { inUse }) }
    })
  return [...gone, ...findRestored(snapshot, managed)]
}

/**
 * Finds networks that are marked as freed but still exist in the Swarm. An engine also lists a freed network
 * while it has tasks on it, so only the listing of an engine without tasks is conclusive.
 */
function findRestored(snapshot: Snapshot, managed: readonly DockerNetwork[]): Finding[] {
  if (snapshot.swarm !== 'all') return []
  const used = new Set(endpointsHere(snapshot).map(({ network }) => network))
  return managed
    .filter((network) => !isUninspected(network))
    .filter(({ id, endpoints }) => {
      const isFreed = snapshot.store.get('network', id)?.freed === true
      return isFreed && endpoints.length === 0 && !used.has(id)
    })
    .map(({ id, name }) => ({
      kind: 'freed',
      id,
      what: `network ${name}: it still exists in the Swarm`,
    }))
}

/** Returns whether this host's Docker must list the network if it exists. */
export function isReconciledHere(
  { host, swarm, store }: Pick<Snapshot, 'host' | 'swarm' | 'store'>,
  network: Network,
): boolean {
  if (network.cni !== undefined) return false
  if (network.swarm !== true) return (network.host ?? host) === host
  if (network.freed === true) return false
  // If this host is not in a Swarm, the network may belong to a Swarm of other hosts.
  return swarm === 'all' || (swarm === 'none' && store.list('host').length <= 1)
}

function subnetsOf({ subnets }: Network): string {
  return subnets.length === 0 ? '' : ` (${subnets.map(({ subnet }) => subnet).join(', ')})`
}

/** Finds orphaned pools and addresses. Networks of any driver may use MidoNet's IPAM driver. */
function findPools(snapshot: Snapshot, docker: readonly DockerNetwork[]): Finding[] {
  const managed = docker.filter((network) => isDriver(network.ipamDriver, snapshot.driver))
  // A network that is neither listed nor inspected may use any pool.
  if (managed.some((network) => isUninspected(network) && network.subnets.length === 0)) return []
  const addresses = new Map<string, Address[]>()
  for (const address of snapshot.store.list('address')) {
    const others = addresses.get(address.pool)
    if (others === undefined) addresses.set(address.pool, [address])
    else others.push(address)
  }
  const attached = new Set(endpointsHere(snapshot).flatMap(({ cni }) => cni?.addresses ?? []))
  const mayBeUsed = attachedAddresses(snapshot)
  const departed = departedAddresses(snapshot)
  const cni = snapshot.store.list('network').flatMap((network) => network.cni ?? [])
  return snapshot.store.list('pool').flatMap((pool): Finding[] => {
    const isOfCni = cni.some(({ pools }) => pools.includes(pool.id))
    const users = managed.filter((network) => network.subnets.includes(pool.subnet))
    const allocated = addresses.get(pool.id) ?? []
    if (users.length === 0 && isOfCni) return []
    // This engine may currently not list the Swarm network that uses the pool.
    if (users.length === 0 && snapshot.swarm === 'own' && isOfSwarm(pool)) return []
    if (users.length === 0 && isUsedByOtherHost(snapshot, pool.subnet, allocated)) return []
    if (users.length === 0) {
      const inUse = allocated.some(({ gateway, address }) => !gateway && !departed.has(address))
      const what = `pool ${pool.subnet}: no Docker network uses it`
      return [{ kind: 'pool', id: pool.id, what, ...(inUse && { inUse }) }]
    }
    // An engine lists only the endpoints on its host.
    if (users.some((network) => network.swarm === true || isUninspected(network))) return []
    const used = new Set(
      users.flatMap((network) => [
        ...network.reserved,
        ...network.endpoints.flatMap(({ addresses }) => addresses),
      ]),
    )
    return allocated
      .filter(({ host = snapshot.host }) => host === snapshot.host)
      .filter(({ id, gateway, address }) => !gateway && !used.has(address) && !attached.has(id))
      .map(({ id, address }) => ({
        kind: 'address',
        id,
        what: `address ${address} of pool ${pool.subnet}: no Docker endpoint uses it`,
        ...(mayBeUsed(users, address) && { inUse: true }),
      }))
  })
}

/**
 * Returns the addresses whose links show that their containers are gone. Their pool then goes with its network, and
 * does not block its subnet for minutes.
 */
function departedAddresses(snapshot: Snapshot): ReadonlySet<string> {
  const attached = new Set<string | undefined>(
    snapshot.links.filter(isAttached).map(({ name }) => name),
  )
  const addressesOf = (isPresent: boolean) =>
    endpointsHere(snapshot)
      .filter((endpoint) => attached.has(endpoint.interface) === isPresent)
      .flatMap(({ address, address6 }) =>
        [address, address6].flatMap((cidr) => cidr?.split('/')[0] ?? []),
      )
  const present = new Set(addressesOf(true))
  return new Set(addressesOf(false).filter((address) => !present.has(address)))
}

/** Returns whether a pool is in the address space of Swarm networks. */
function isOfSwarm({ space }: Pool): boolean {
  return space.split('.')[0] === globalSpace
}

/**
 * Returns a test for whether a container may still use an address for which Docker lists no endpoint. On
 * MidoNet networks the link shows that. On networks of other drivers it is unknown.
 */
function attachedAddresses(snapshot: Snapshot) {
  const links = new Map(snapshot.links.map((link) => [link.name, link]))
  const inUse = new Set(
    endpointsHere(snapshot)
      .filter((endpoint) => isAttached(valueAt(links, endpoint.interface)))
      .flatMap(({ network, address, address6 }) =>
        [address, address6].map((cidr) => `${network} ${cidr?.split('/')[0]}`),
      ),
  )
  return (users: readonly DockerNetwork[], address: string): boolean =>
    users.some(
      ({ id, driver }) => !isDriver(driver, snapshot.driver) || inUse.has(`${id} ${address}`),
    )
}

/** Returns whether another host has a network with the subnet, or an address from its pool. */
function isUsedByOtherHost(
  { store, host }: Snapshot,
  subnet: string,
  allocated: readonly Address[],
): boolean {
  const others = [...allocated, ...store.list('network').filter((network) => has(network, subnet))]
  return others.some((other) => other.host !== undefined && other.host !== host)
}

function has({ subnets, subnets6 }: Network, subnet: string): boolean {
  return [...subnets, ...subnets6].some((range) => range.subnet === subnet)
}

/**
 * Finds links that have MidoNet's names but are missing from the store. A link whose endpoint Docker lists is
 * skipped: its container is running, and the store may recover the endpoint.
 */
function findLinks(snapshot: Snapshot): Finding[] {
  const used = new Set(
    snapshot.store
      .list('binding')
      .filter((binding) => binding.host === snapshot.host)
      .map((binding) => binding.interface),
  )
  for (const { interface: link } of endpointsHere(snapshot)) {
    if (link === undefined) continue
    used.add(link)
    used.add(peerOf(link))
  }
  for (const { endpoints } of snapshot.docker ?? [])
    for (const { id } of endpoints) used.add(linkNames(id).host)
  // The gateway removes uplinks, and has its own safeguard against a wrong store.
  for (const { name } of snapshot.links) {
    const datapathEnd = peerVethName(name, 'uplink', 'datapath')
    if (datapathEnd !== undefined) used.add(datapathEnd)
  }
  // The container of an attached link may be on a network whose endpoints are unknown.
  const isComplete = !snapshot.docker?.some(isUninspected)
  return snapshot.links
    .filter((link) => isComplete || !isAttached(link))
    .filter(({ name }) => isVethName(name, 'datapath', 'container') && !used.has(name))
    .map((link) => ({
      kind: 'link',
      id: link.name,
      what: `link ${link.name}: no endpoint uses it`,
      ...(isAttached(link) && { lackedBy: 'store', inUse: true }),
    }))
}

function endpointsHere({ store, host }: Snapshot): readonly Endpoint[] {
  return referrers(store, 'endpoint', 'host', host)
}

function addressOf({ address, address6, mac }: Endpoint): string {
  return address ?? address6 ?? mac
}

function short(id: string): string {
  return id.slice(0, 12)
}
