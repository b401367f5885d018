/** The names that the agent resolves in Docker's containers: those of VIPs, and those of containers on other hosts. */
import { isOfSwarm } from '../../topology/generated.ts'
import type { DeadHosts } from '../../topology/liveness.ts'
import type { Network } from '../../topology/model.ts'
import { namedVipsOn } from '../../topology/named-vip.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Attachment, Container } from '../container/record.ts'
import type { DriverState } from '../context.ts'
import type { DesiredEntries } from './hosts-file.ts'
import { type RemoteEntry, remoteContainers } from './registry.ts'
import type { NameTable } from './server.ts'
import { type Namesake, type ServedVip, servedVipsOn, vipTableOf } from './vip-names.ts'

/** The maximum number of remote addresses, and of VIPs, that a container resolves. */
export const entryLimit = 2_000

/** A container and its names on each network. */
export type NamedContainer = Pick<Container, 'networks' | 'service'>

/** The names of one container. The entries are for its hosts file, and the tables for its DNS server. */
export interface ContainerNames extends Pick<DesiredEntries, 'entries' | 'isTaken'> {
  /** The number of addresses before `entryLimit` applies. */
  readonly count: number
  readonly hasVips: boolean
  tableOf(field: 'names' | 'laterNames'): NameTable
}

type Namesakes = ReadonlyMap<string, readonly Namesake[]>

/** The names at one time. */
export class NameView {
  readonly #store: DriverState['store']
  readonly #host: string
  readonly #remote: ReturnType<typeof remoteContainers>
  readonly #running: () => readonly NamedContainer[]
  readonly #vips = new Map<string, readonly ServedVip[]>()
  /** The containers of this engine, and the others, by network id. Most hosts need neither. */
  #local: ReadonlyMap<string, Namesakes> | undefined
  readonly #others = new Map<string, Namesakes>()

  /** `running` returns the containers with the attachments that Docker's DNS server resolves. */
  constructor(
    state: Pick<DriverState, 'store' | 'host'>,
    liveness: DeadHosts,
    running: () => readonly NamedContainer[],
  ) {
    this.#store = state.store
    this.#host = state.host
    this.#remote = remoteContainers(state, liveness)
    this.#running = running
  }

  /** Returns whether a network has names that Docker does not know. */
  hasNames(network: Network): boolean {
    return this.#remoteOn(network.id).length > 0 || this.#vipsOn(network.id).length > 0
  }

  isOnlyMember(network: Network, endpoint: string): boolean {
    return this.#vipsOn(network.id).some(
      ({ members }) => members.size === 1 && members.has(endpoint),
    )
  }

  /** Returns whether a VIP or a remote container has one of the names of an attachment. */
  sharesName({ id, names }: Attachment): boolean {
    const own = new Set(names.map((name) => name.toLowerCase()))
    const later = this.#remoteOn(id).flatMap(({ laterNames }) => laterNames)
    return [...this.#remoteOn(id), ...this.#vipsOn(id), { names: later }].some((other) =>
      other.names.some((name) => own.has(name.toLowerCase())),
    )
  }

  of(self: NamedContainer): ContainerNames {
    const remote = self.networks.flatMap(({ id }) => this.#remoteOn(id))
    const vipCount = self.networks.flatMap(({ id }) => this.#vipsOn(id)).length
    const vips: NameTable = vipCount === 0 ? new Map() : this.#vipTableOf(self)
    const isLocal = this.#resolvedByDocker(self, remote)
    const isHidden = (name: string) => vips.has(name) || isLocal(name)
    const byAddress = new Map<string, string[]>()
    for (const [name, addresses] of vips)
      for (const address of addresses) append(byAddress, address, name)
    const vipEntries = [...byAddress].map(([address, names]) => ({ address, names }))
    return {
      count: Math.max(remote.length, vipCount),
      hasVips: vips.size > 0,
      entries: [...vipEntries, ...remote.slice(0, entryLimit)],
      isTaken: (name, address) => !byAddress.has(address) && isHidden(name),
      tableOf: (field) =>
        new Map([...(field === 'names' ? vips : []), ...this.#tableOf(self, field, isHidden)]),
    }
  }

  #remoteOn(id: string): readonly RemoteEntry[] {
    const network = this.#store.get('network', id)
    const entries = (network && this.#remote.get(network.bridge)) ?? []
    return network?.subnets6.length === 0
      ? entries.filter(({ address }) => !address.includes(':'))
      : entries
  }

  #vipsOn(id: string): readonly ServedVip[] {
    const bridge = this.#store.get('network', id)?.bridge
    if (bridge === undefined) return []
    const vips =
      this.#vips.get(bridge) ?? servedVipsOn(this.#store, bridge).slice(0, entryLimit + 1)
    this.#vips.set(bridge, vips)
    return vips
  }

  #vipTableOf(self: NamedContainer): NameTable {
    const project = self.service?.project
    const networks = self.networks.map(({ id, name: domain, names, endpoint }) => ({
      domains: [domain],
      vips: this.#vipsOn(id).slice(0, entryLimit),
      namesakesOf: (name: string) => [
        ...(this.#localOn(id)?.get(name) ?? []),
        ...(this.#othersOn(id).get(name) ?? []),
        ...(names.some((own) => own.toLowerCase() === name) ? [{ project, endpoint }] : []),
      ],
    }))
    return vipTableOf(networks, project)
  }

  #localOn(network: string): Namesakes | undefined {
    if (this.#local !== undefined) return this.#local.get(network)
    const local = new Map<string, Map<string, Namesake[]>>()
    for (const { networks, service } of this.#running())
      for (const { id, endpoint, names } of networks) {
        const named = local.get(id) ?? new Map<string, Namesake[]>()
        local.set(id, named)
        for (const name of names)
          append(named, name.toLowerCase(), { project: service?.project, endpoint })
      }
    this.#local = local
    return local.get(network)
  }

  /** Returns the containers of other hosts, and the services of a Swarm. */
  #othersOn(id: string): Namesakes {
    const store = this.#store
    const network = store.get('network', id)
    const known = this.#others.get(id)
    if (known !== undefined || network === undefined) return known ?? new Map()
    const named = new Map<string, Namesake[]>()
    const add = (names: readonly string[], namesake: Namesake) => {
      for (const name of names) append(named, name.toLowerCase(), namesake)
    }
    const addContainer = (endpoint: string, names?: readonly string[]) => {
      const stored = store.get('dockerName', endpoint)
      const project = stored?.project ?? stored?.service?.project
      add(names ?? stored?.names ?? [], { project, endpoint })
    }
    for (const { endpoint, names } of this.#remoteOn(id)) addContainer(endpoint, names)
    if (network.swarm === true) {
      for (const endpoint of referrers(store, 'endpoint', 'network', id))
        if (endpoint.host !== this.#host) addContainer(endpoint.id)
      for (const { pool, names, project } of namedVipsOn(store, network))
        if (isOfSwarm(pool)) add(names, { project })
    }
    this.#others.set(id, named)
    return named
  }

  /** Returns a test for whether a lower-case name is left to Docker's DNS server in a container. */
  #resolvedByDocker(
    self: NamedContainer,
    remote: readonly RemoteEntry[],
  ): (name: string) => boolean {
    const moved = new Set(
      remote.flatMap(({ takenNames }) => takenNames.map((name) => name.toLowerCase())),
    )
    // A replaced container may listen on the address of its own name.
    const isOn = ({ id, names }: Attachment, name: string) =>
      names.some((own) => own.toLowerCase() === name) ||
      (!moved.has(name) && this.#localOn(id)?.has(name) === true)
    return (name) =>
      self.networks.some((network) => {
        const suffix = `.${network.name.toLowerCase()}`
        return (
          isOn(network, name) ||
          (name.endsWith(suffix) && isOn(network, name.slice(0, -suffix.length)))
        )
      })
  }

  /** Returns a container's remote entries by `NAME` and by `NAME.NETWORK`. The first network with a name wins. */
  #tableOf(
    { networks }: NamedContainer,
    field: 'names' | 'laterNames',
    isHidden: (name: string) => boolean,
  ): NameTable {
    const table = new Map<string, readonly string[]>()
    for (const network of networks) {
      const own = new Map<string, string[]>()
      for (const { address, [field]: names } of this.#remoteOn(network.id).slice(0, entryLimit))
        for (const name of names.flatMap((name) => [name, `${name}.${network.name}`]))
          append(own, name.toLowerCase(), address)
      for (const [name, addresses] of own)
        if (!table.has(name) && !isHidden(name)) table.set(name, addresses)
    }
    return table
  }
}

function append<T>(lists: Map<string, T[]>, key: string, value: T): void {
  const list = lists.get(key)
  if (list === undefined) lists.set(key, [value])
  else list.push(value)
}
