/** The one table of the names of networks, containers and Swarm services, from Docker and from the store. */
import { LRUCache } from 'lru-cache'
import { lookUpNames, type Names } from '../../names/names.ts'
import { isOfService } from '../../topology/generated.ts'
import { endpointOfMember } from '../../topology/pool-member.ts'
import type { Change, Reader } from '../../topology/store/store.ts'
import { valueAt } from '../../values/lookup.ts'
import type { DockerContainer, DockerNetwork } from './docker.ts'

/** The limits of the table. */
export const limits = {
  /** The number of names that are kept although the last listings lack them. Reports of traffic arrive late. */
  unlisted: 4_096,
  /** The same for the names that the store has deleted. */
  deleted: 4_096,
} as const

/** Collects names from listings and inspections. */
export class NameTable {
  /** The names by network id or endpoint id. Iteration omits removed objects, whose names may be in use again. */
  readonly names: Names
  /** The names of the listed networks, including those of other drivers that have a running container. */
  #networks: Names = new Map()
  #endpoints: Names = new Map()
  readonly #unlisted = new LRUCache<string, string>({ max: limits.unlisted })
  readonly #deleted = new LRUCache<string, string>({ max: limits.deleted })

  constructor(store: Reader) {
    const stored = storedNames(store)
    this.names = lookUpNames(
      (id) =>
        this.#endpoints.get(id) ??
        this.#networks.get(id) ??
        this.#unlisted.peek(id) ??
        (isOfService(id) ? serviceName(store, id, this.names) : stored.get(id)) ??
        this.#deleted.peek(id),
      () => [...stored.keys(), ...this.#networks.keys(), ...this.#endpoints.keys()],
    )
  }

  /** The names of this engine's networks. */
  get networks(): Names {
    return this.#networks
  }

  /** Replaces the listings. The containers follow Docker's events more closely, so their names win. */
  setListings(networks: readonly DockerNetwork[], containers: readonly DockerContainer[]): void {
    const ofNetworks = new Map<string, string>()
    const ofEndpoints = new Map<string, string>()
    for (const { id, name, endpoints } of networks) {
      ofNetworks.set(id, name)
      for (const endpoint of endpoints)
        if (endpoint.container !== endpoint.id) ofEndpoints.set(endpoint.id, endpoint.container)
    }
    for (const { name, endpoints } of containers)
      for (const { id, network, networkName } of endpoints) {
        ofEndpoints.set(id, name)
        ofNetworks.set(network, networkName)
      }
    for (const [id, name] of [...this.#networks, ...this.#endpoints])
      if (!ofNetworks.has(id) && !ofEndpoints.has(id)) this.#unlisted.set(id, name)
    this.#networks = ofNetworks
    this.#endpoints = ofEndpoints
  }

  /** Adds the name of an endpoint whose container may end before a listing has it. */
  add(endpoint: string, name: string): void {
    this.#unlisted.set(endpoint, name)
  }

  /** Keeps the stored names that a commit has deleted, for the events and the traffic that are yet to be recorded. */
  keepDeleted(changes: readonly Change[]): void {
    // A shared name takes precedence over that of a CNI attachment.
    for (const isShared of [false, true])
      for (const change of changes) {
        if (change.value !== undefined || (change.kind === 'dockerName') !== isShared) continue
        const name = formerName(change)
        if (name !== undefined) this.#deleted.set(change.id, name)
      }
  }
}

/** Returns the names of CNI attachments, and of other hosts' networks and containers. The table shows later changes. */
export function storedNames(store: Reader): Names {
  return lookUpNames(
    (id) => storedName(store, id),
    () =>
      (['dockerName', 'network', 'endpoint'] as const).flatMap((kind) =>
        store.list(kind).map(({ id }) => id),
      ),
  )
}

function storedName(store: Reader, id: string): string | undefined {
  const shared = store.get('dockerName', id)
  const cni = store.get('endpoint', id)?.cni?.container ?? store.get('network', id)?.cni?.name
  // The names that a CNI runtime passes for policies are not unique.
  return shared === undefined || shared.withoutDns ? cni : (shared.names[0] ?? id)
}

function formerName({ kind, before }: Change): string | undefined {
  if (kind === 'dockerName') return before?.withoutDns ? undefined : before?.names[0]
  if (kind === 'endpoint') return before?.cni?.container
  return kind === 'network' ? before?.cni?.name : undefined
}

/**
 * Returns the service of a pool or VIP, or the task of a member. These objects store no name, because names must be
 * unique, whereas a service has a VIP for each network and protocol.
 */
function serviceName(store: Reader, id: string, names: Names): string | undefined {
  const member = store.get('poolMember', id)
  if (member !== undefined)
    return valueAt(names, endpointOfMember(store, member)?.id) ?? member.address
  return store.get('balancerPool', store.get('vip', id)?.pool ?? id)?.peerNames?.[0]
}
