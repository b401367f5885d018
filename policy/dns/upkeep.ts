/** The changes of resolved addresses that follow from those of lists, networks and the host's interfaces. */
import { LRUCache } from 'lru-cache'
import type { MonitoredLinks } from '../../datapath/link.ts'
import { idle, type Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent, onStore } from '../../runtime/trigger.ts'
import type { Endpoint } from '../../topology/model.ts'
import { dnsGroupId } from '../../topology/policy/ids.ts'
import { otherEndpointsOf } from '../../topology/policy/in-force.ts'
import { entriesOf, type Policy, referencesIn } from '../../topology/policy/list.ts'
import {
  type Locality,
  localityOf,
  mayOpen,
  patternsMatching,
} from '../../topology/policy/names.ts'
import { siblingsOf } from '../../topology/referrers.ts'
import type { Change, Store } from '../../topology/store/store.ts'
import { cachedByIdentity } from '../../values/cache.ts'
import { valueAt } from '../../values/lookup.ts'
import { type Allowed, limits as addressLimits, type ResolvedAddresses } from './addresses.ts'

const retryMs = 1_000

const cidrsOf = cachedByIdentity((list: ReturnType<MonitoredLinks['addresses']>) =>
  list.map(({ cidr }) => cidr),
)

/** The dependencies of the upkeep. */
export interface UpkeepDependencies {
  readonly store: Store
  readonly links: MonitoredLinks
  readonly addresses: ResolvedAddresses
}

/** Keeps the groups of the addresses right. */
export class AddressUpkeep {
  readonly #dependencies: UpkeepDependencies
  /** The addresses of the containers that have left a network, by sandbox. Each start of a container has a new one. */
  readonly #departed = new LRUCache<string, readonly Allowed[]>({
    maxSize: addressLimits.perEndpoint,
    sizeCalculation: ({ length }) => length,
  })
  readonly #closing: Loop

  constructor(scope: Scope, dependencies: UpkeepDependencies) {
    const { links, addresses } = dependencies
    this.#dependencies = dependencies
    const hostCidrs = () =>
      [...cidrsOf(links.addresses()), ...cidrsOf(links.addresses6())]
        .filter((cidr) => !cidr.startsWith('fe80:'))
        .join()
    let judgedCidrs = ''
    this.#closing = scope.loop({
      name: 'dns-local-addresses',
      triggers: [
        onStore(dependencies.store, ({ kind, value }: Change) => kind === 'network' && !!value),
        onEvent(links, () => addresses.endpoints().length > 0 && hostCidrs() !== judgedCidrs),
      ],
      pass: async () => {
        judgedCidrs = hostCidrs()
        return (await this.#closeForbidden()) ? idle : retryMs
      },
    })
  }

  localityOf(address: string): Locality {
    const { store, links } = this.#dependencies
    const own = address.includes(':') ? links.addresses6() : links.addresses()
    return localityOf(store, cidrsOf(own), address)
  }

  /**
   * Applies the stored lists of containers to the addresses that they have resolved. A program that has cached an
   * address can use a new entry at once, and its connections survive if an exact name replaces a wildcard.
   */
  regroup(endpoints: readonly Endpoint[]): void {
    const { store, addresses } = this.#dependencies
    for (const endpoint of endpoints) {
      const patterns = this.#changingPatternsOf(endpoint)
      if (patterns === undefined) continue
      const listed = new Set(patterns)
      const groupsOf = (name: string, address: string) =>
        patternsMatching(name)
          .filter((pattern) => listed.has(pattern))
          .filter((pattern) => mayOpen(pattern, address, this.localityOf(address)))
          .map(dnsGroupId)
      for (const { id, policy } of [endpoint, ...otherEndpointsOf(store, endpoint)])
        if (policy?.egress !== undefined) addresses.regroup(id, groupsOf)
      this.#closing.within(0)
    }
  }

  /** Returns the DNS names in a container's egress lists and in their stored lists, or undefined if it has none. */
  #changingPatternsOf(endpoint: Endpoint): readonly string[] | undefined {
    const { store } = this.#dependencies
    const all = [endpoint, ...otherEndpointsOf(store, endpoint)]
    const lists = all.flatMap(({ writtenPolicy }) => referencesIn(writtenPolicy?.egress))
    if (lists.length === 0) return undefined
    const egress = new Set([
      ...all.flatMap(({ policy }) => policy?.egress ?? []),
      ...lists.flatMap((name) => store.get('policyList', name)?.entries ?? []),
    ])
    return patternsOf({ egress: [...egress] })
  }

  /** Remembers the addresses of a container that leaves a network. */
  keepForReturn(sandbox: string, allowed: readonly Allowed[]): void {
    if (allowed.length > 0) this.#departed.set(sandbox, allowed)
  }

  /** A program keeps its addresses when its container joins a network, or leaves one and returns. */
  inherit(endpoint: Endpoint, others: readonly string[]): void {
    const { addresses } = this.#dependencies
    const earlier = [
      ...others.map((sibling) => addresses.allowedFor(sibling)),
      valueAt(this.#departed, endpoint.sandbox) ?? [],
    ].find(({ length }) => length > 0)
    if (earlier === undefined) return
    const isForbidden = this.#forbidding([endpoint])
    addresses.inherit(
      endpoint.id,
      earlier.map((grant) => ({
        ...grant,
        groups: grant.groups.filter((group) => !isForbidden(group, grant.address)),
      })),
    )
  }

  /**
   * Closes the addresses that their entries may no longer open, and those of names that a stored list has lost.
   * Returns false if the worker has yet to do so.
   */
  #closeForbidden(): Promise<boolean> {
    const { store, addresses } = this.#dependencies
    const endpoints = addresses.endpoints().flatMap((id) => store.get('endpoint', id) ?? [])
    const isForbidden = this.#forbidding(endpoints)
    const groupOf = new Map<string, string>()
    const listed = new Map(
      endpoints.map((endpoint) => {
        const patterns = this.#changingPatternsOf(endpoint)
        for (const pattern of patterns ?? [])
          if (!groupOf.has(pattern)) groupOf.set(pattern, dnsGroupId(pattern))
        return [endpoint.id, patterns && new Set(patterns.map((pattern) => groupOf.get(pattern)))]
      }),
    )
    return addresses.revoke(
      (group, address, id) => listed.get(id)?.has(group) === false || isForbidden(group, address),
    )
  }

  /** Returns a test of whether the DNS entry of a group, in the lists of some containers, must not open an address. */
  #forbidding(endpoints: readonly Endpoint[]): (group: string, address: string) => boolean {
    const names = endpoints
      .flatMap((endpoint) => [endpoint, ...siblingsOf(this.#dependencies.store, endpoint)])
      .flatMap(({ policy }) => patternsOf(policy))
    const patterns = new Map([...new Set(names)].map((pattern) => [dnsGroupId(pattern), pattern]))
    return (group, address) => {
      const pattern = patterns.get(group)
      return pattern !== undefined && !mayOpen(pattern, address, this.localityOf(address))
    }
  }
}

/** Returns the names of the DNS entries in a policy. */
function patternsOf(policy: Policy | undefined): readonly string[] {
  return entriesOf(policy, 'egress').flatMap(({ peer }) => (peer.kind === 'dns' ? peer.name : []))
}
